"""`TrackPredictor` and its field on a scene of two surfaces with known motion."""

import shutil

import numpy as np
import pytest
import torch
from fits import make_predictor

from omni.config import Config
from omni.errors import OmniError
from omni.geometry.coords import grid_queries, pixel_centers
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.explanation import explain_track
from omni.tracking.edits.predictor import CorrectedPredictor

TIMES = np.arange(6)


@pytest.fixture(scope="module")
def predictor(fitted):
    return make_predictor(fitted.trainer.store, fitted.field)


@pytest.fixture(scope="module")
def unfitted(small_store):
    return make_predictor(small_store)


def make_queries(scene, frame, square):
    """Create queries (t, y, x) on one surface, in original pixels (twice the processing size)."""
    x, y = np.meshgrid(np.arange(2.5, 30, 3), np.arange(2.5, 22, 3))
    xy = np.stack([x, y], -1).reshape(-1, 2)
    near = scene.on_square(xy, frame)
    margin = [
        scene.on_square(xy + offset, frame) == near
        for offset in np.array([[1.5, 0], [-1.5, 0], [0, 1.5], [0, -1.5]])
    ]
    xy = xy[np.all(margin, axis=0) & (near == square)]
    return np.concatenate([np.full((len(xy), 1), frame), 2 * xy[:, ::-1]], axis=1)


def compute_truth(scene, queries):
    """Return the true tracks (N, T, 2) in original pixels and their visibility (N, T)."""
    xy = queries[:, :0:-1] / 2
    tracks = np.stack([scene.track(xy, queries[0, 0], t) for t in TIMES], 1)
    square = scene.on_square(xy, queries[0, 0])[:, None]
    occluded = ~square & np.stack([scene.on_square(tracks[:, t], t) for t in TIMES], 1)
    height, width = scene.size
    inside = ((tracks >= 0) & (tracks <= (width, height))).all(-1)
    return 2 * tracks, inside & ~occluded


@pytest.mark.parametrize("frame", [0, 3, 5])
@pytest.mark.parametrize("square", [True, False])
def test_both_surfaces_are_tracked_forward_and_backward(predictor, scene, frame, square):
    queries = make_queries(scene, frame, square)
    assert len(queries) >= 4
    expected, visible = compute_truth(scene, queries)
    result = predictor.tracks(queries)
    assert result.tracks.shape == (len(queries), 6, 2)
    distance = np.linalg.norm(result.tracks - expected, axis=-1)
    assert np.median(distance[visible]) < 0.2 and np.quantile(distance[visible], 0.95) < 1.5
    assert np.linalg.norm(expected[:, 5] - expected[:, 0], axis=-1).min() > 4, "there is motion"


def test_field_tracks_the_square(fitted, scene):
    queries = make_queries(scene, 0, True)
    expected, visible = compute_truth(scene, queries)
    estimate = fitted.field.track(queries.astype(np.float32), TIMES)
    distance = np.linalg.norm(estimate.xy - expected, axis=-1)
    assert np.median(distance[visible]) < 0.5


def test_field_is_the_identity_at_the_query_time(fitted, scene):
    queries = make_queries(scene, 2, False).astype(np.float32)
    queries[:, 0] = 2.5
    estimate = fitted.field.track(queries, np.array([2.5]))
    np.testing.assert_allclose(estimate.xy[:, 0], queries[:, :0:-1], atol=1e-3)


@pytest.mark.parametrize("time, tolerance", [(0, 0.05), (2, 0.05), (5, 0.05), (1.5, 0.3)])
def test_tracks_pass_through_their_queries(predictor, scene, time, tolerance):
    queries = np.concatenate([make_queries(scene, 2, square) for square in (True, False)])
    queries[:, 0] = time
    result = predictor.tracks(queries, times=np.array([time]))
    np.testing.assert_allclose(result.tracks[:, 0], queries[:, :0:-1], atol=tolerance)
    assert result.visible.all()


def test_a_query_between_frames_is_certain_only_at_its_own_time(predictor, scene):
    queries = make_queries(scene, 2, True)
    queries[:, 0] = 2.4
    sigma = np.median(predictor.tracks(queries, np.array([2, 2.3, 2.4, 2.5, 3])).sigma, 0)
    assert sigma[0] > sigma[1] > sigma[2] < sigma[3] < sigma[4]


def test_tracks_between_frames_lie_on_the_true_path(predictor, scene):
    queries = make_queries(scene, 0, True)
    between = np.array([0.5, 1.25, 2.5])
    result = predictor.tracks(queries, times=between)
    expected = np.stack([scene.track(queries[:, :0:-1] / 2, 0, t) for t in between], 1)
    assert np.median(np.linalg.norm(result.tracks - 2 * expected, axis=-1)) < 0.2


def test_points_that_leave_the_frame_are_not_visible(predictor, scene):
    queries = np.concatenate([make_queries(scene, 0, square) for square in (True, False)])
    result = predictor.tracks(queries)
    _, visible = compute_truth(scene, queries)
    x, y = np.moveaxis(result.tracks, -1, 0)
    outside = (x < 0) | (y < 0) | (x > 64) | (y > 48)
    assert outside.any() and not result.visible[outside].any()
    assert (result.visible == visible).mean() > 0.9


def test_chunking_does_not_change_results(predictor, fitted, scene):
    chunk = 16  # the smallest that the settings allow; the last one holds a single query
    queries = np.concatenate([make_queries(scene, frame, True) for frame in (0, 2, 3)])[:17]
    assert len(queries) == chunk + 1
    whole = predictor.tracks(queries)
    parts, done = make_predictor(fitted.trainer.store, fitted.field, chunk), []
    result = parts.tracks(queries, progress=done.append)
    # On some CPUs the field's rounding depends on the batch size, which can change a sampled color
    # by one gray level.
    np.testing.assert_allclose(result.tracks, whole.tracks, atol=0.01)
    np.testing.assert_allclose(result.visibility, whole.visibility, atol=1e-4)
    assert sum(done) == len(queries) and max(done) <= chunk


def test_threads_do_not_change_results(predictor, scene, monkeypatch):
    queries = np.concatenate([make_queries(scene, frame, True)[:6] for frame in (0, 3)])
    monkeypatch.setattr("omni.runtime.threads.MIN_ITEMS_PER_THREAD", 1)
    threads, results = torch.get_num_threads(), []
    try:
        for count in (1, 5):
            torch.set_num_threads(count)
            results.append(predictor.tracks(queries))
    finally:
        torch.set_num_threads(threads)
    one, five = results
    np.testing.assert_allclose(five.tracks, one.tracks, atol=1e-3)
    np.testing.assert_allclose(five.visibility, one.visibility, atol=1e-4)


def test_query_order_is_preserved(predictor, scene):
    queries = np.concatenate([make_queries(scene, frame, True)[:3] for frame in (3, 0, 5)])
    mixed = queries[[4, 0, 8, 2, 6, 1, 3, 5, 7]]
    result = predictor.tracks(mixed)
    for n, query in enumerate(mixed):
        alone = predictor.tracks(query[None])
        np.testing.assert_allclose(result.tracks[n], alone.tracks[0], atol=1e-3)
    np.testing.assert_array_equal(result.query_points, mixed.astype(np.float32))


@pytest.mark.parametrize("time", [1.45, 3.6])
def test_a_query_between_frames_moves_along_its_path(unfitted, scene, time):
    xy = make_queries(scene, 0, True)[:, :0:-1] / 2
    queries = unfitted.store.region.make_queries(time, scene.track(xy, 0, time))
    result = unfitted.tracks(queries)
    expected = 2 * np.stack([scene.track(xy, 0, t) for t in TIMES], 1)
    assert np.median(np.linalg.norm(result.tracks - expected, axis=-1)) < 0.2
    assert np.linalg.norm(expected[:, 2] - expected[:, 1], axis=-1).min() > 2, "there is motion"


def test_corrections_leave_the_wrapped_predictor_unchanged(predictor):
    query = (0.0, 20.0, 44.0)
    view = CorrectedPredictor(predictor).with_corrections([Edit("hide", query, 2, 3)])
    assert view.tracks([query]).visible[0].tolist() == [True, True, False, False, True, True]
    assert explain_track(view, None, query).invisible_reason[2] == "hidden manually"
    assert view.with_corrections([]).tracks([query]).visible.all()
    assert predictor.tracks([query]).visible.all()


def test_no_queries_give_no_tracks(predictor):
    assert predictor.tracks(np.zeros((0, 3))).tracks.shape == (0, 6, 2)


def test_grid_tracks_are_in_row_major_order(predictor):
    result = predictor.tracks(grid_queries(predictor.store.video_size, 0, 16))
    assert result.tracks.shape == (12, 6, 2)
    np.testing.assert_allclose(result.tracks[:5, 0, 0], [8, 24, 40, 56, 8], atol=0.05)


@pytest.mark.parametrize(
    "query, message",
    [
        ([-0.1, 5, 5], "0 to 5"),
        ([5.5, 5, 5], "0 to 5"),
        ([0, -0.5, 5], "64x48"),
        ([0, 48.5, 5], "64x48"),
        ([0, 5, 64.5], "64x48"),
        ([0, 5, np.nan], "finite"),
        ([0, 5], "finite numbers \\(N, 3\\)"),
    ],
)
def test_invalid_query_is_reported_with_its_index(predictor, query, message):
    good = [1, 5, 5][: len(query)]
    with pytest.raises(OmniError, match=message) as caught:
        predictor.tracks(np.array([good, query]))
    assert "query 1" in str(caught.value) or "finite" in message


def test_rendered_frame_resembles_the_input(fitted):
    color, depth = (image.detach().numpy() for image in fitted.field.render(3, size=(24, 32)))
    observed = fitted.trainer.store.frames[3] / 255
    assert color.shape == (24, 32, 3) and depth.shape == (24, 32)
    assert np.abs(color - observed).mean() < 0.9 * np.abs(observed - observed.mean((0, 1))).mean()
    assert fitted.field.render(3)[0].shape == (48, 64, 3)


def test_the_square_lies_in_front_of_the_background(fitted, scene):
    depth = fitted.field.render(2, size=scene.size)[1].detach().numpy()
    square = scene.on_square(pixel_centers(scene.size).astype(np.float64), 2)
    assert depth[square].mean() < depth[~square].mean() - 0.1


def test_tracking_works_without_a_field(unfitted, scene):
    queries = make_queries(scene, 0, True)
    expected, visible = compute_truth(scene, queries)
    result = unfitted.tracks(queries)
    distance = np.linalg.norm(result.tracks - expected, axis=-1)
    assert np.median(distance[visible]) < 0.2


def test_velocity_matches_the_true_motion(small_store, scene, tmp_path):
    queries = make_queries(scene, 2, False).astype(np.float32)
    times = np.array([0.0, 1.5, 5.0])
    folder = shutil.copytree(small_store.run, tmp_path / "run")
    velocity = Run(folder, Config(device="cpu")).velocity(queries, times)
    xy = queries[:, :0:-1] / 2
    for m, (time, low, high) in enumerate(zip(times, (0, 1, 4.9), (0.1, 2, 5), strict=True)):
        ends = [2 * scene.move(xy, 2, t, False) for t in (low, high)]
        true = (ends[1] - ends[0]) / (high - low)
        position = 2 * scene.move(xy, 2, time, False)
        clear = ((position > 6) & (position < 2 * np.array(scene.size)[::-1] - 6)).all(1)
        clear &= ~scene.on_square(position / 2, time) & ~scene.on_square(position / 2 + 3, time)
        clear &= ~scene.on_square(position / 2 - 3, time)
        assert clear.sum() > 10
        assert np.median(np.linalg.norm(velocity[:, m] - true, axis=1)[clear]) < 0.3


def test_points_under_a_static_overlay_are_not_visible(tmp_path, write_store):
    """They are invisible even though the flow gives their exact position."""
    background = np.random.default_rng(0).integers(60, 250, (16, 40, 3), np.uint8)
    background = np.kron(background, np.ones((4, 4, 1), np.uint8))
    frames = np.stack([background[:, 4 * t : 4 * t + 96] for t in range(8)])
    frames[:, :, :20] = 5
    pairs = [(t, t + step) for t in range(8) for step in (1, -1) if 0 <= t + step < 8]
    flows = {(i, j): np.full((64, 96, 2), (4 * (i - j), 0), np.float32) for i, j in pairs}
    predictor = make_predictor(write_store(tmp_path / "run", frames, pairs, flows))
    tracks = predictor.tracks(np.array([[0, 64.0, 84.0]]))  # original pixels
    np.testing.assert_allclose(tracks.tracks[0, :, 0], 84 - 8 * np.arange(8), atol=1)
    assert tracks.visible[0].tolist() == [True] * 6 + [False] * 2


def test_ellipses_round_trip_and_default_to_circles(unfitted, tmp_path):
    tracks = unfitted.tracks(np.array([[0, 12.0, 9.0], [2.5, 9.0, 20.0]]))
    assert (np.linalg.eigvalsh(tracks.covariance) > 0).all() and tracks.correlation.any()
    tracks.save(tmp_path / "full.npz")
    np.testing.assert_array_equal(Tracks.load(tmp_path / "full.npz").covariance, tracks.covariance)
    isotropic = {k: v for k, v in tracks.to_arrays().items() if k not in ("aspect", "correlation")}
    np.savez(tmp_path / "isotropic.npz", **isotropic)
    circles = tracks.sigma[..., None, None] ** 2 * np.eye(2)
    np.testing.assert_allclose(Tracks.load(tmp_path / "isotropic.npz").covariance, circles)
