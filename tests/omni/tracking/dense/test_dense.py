"""Dense tracks: interpolated where the motion is smooth, and sparse queries elsewhere."""

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from fits import make_factory, make_query_config

from omni.geometry.coords import grid_queries, length
from omni.tracking.dense.node_motion import NodeMotion
from omni.tracking.edits.corrections import Corrections
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.predictor import CorrectedPredictor
from omni.tracking.interface import Located, TrackEstimate

TIMES = np.arange(6)
FRAME = 2


@pytest.fixture(scope="module")
def factory(fitted):
    return make_factory(fitted.trainer.store)


@pytest.fixture(scope="module")
def field(fitted):
    return fitted.field


@pytest.fixture(scope="module")
def build(factory, field):
    return partial(factory.build, make_query_config(), field)


@pytest.fixture(scope="module")
def tracker(factory, field):
    return factory.get_tracker(make_query_config(), field)


@pytest.fixture(scope="module")
def predictor(build):
    return build()


@pytest.fixture(scope="module")
def pixels(predictor, build):
    """Track all pixels of the original video, which is twice the processing size."""
    return build(grid_stride=1).tracks(grid_queries(predictor.store.video_size, FRAME, 1))


def test_pixels_move_with_their_layer(pixels, scene):
    xy = pixels.query_points[:, :0:-1] / 2
    expected = 2 * np.stack([scene.track(xy, FRAME, t) for t in TIMES], 1)
    square = scene.on_square(xy, FRAME)
    occluded = ~square[:, None] & np.stack(
        [scene.on_square(expected[:, t] / 2, t) for t in TIMES], 1
    )
    height, width = pixels.size
    visible = ~occluded & ((expected >= 0) & (expected <= (width, height))).all(-1)
    error = np.linalg.norm(pixels.tracks - expected, axis=-1)
    for layer in (square, ~square):
        scored = visible & layer[:, None]
        assert np.median(error[scored]) < 0.3 and np.quantile(error[scored], 0.9) < 2
    moved = np.linalg.norm(expected[:, 5] - expected[:, 0], axis=-1)
    assert np.median(moved) > 4, "there is motion"


def test_tracks_pass_through_their_queries(pixels):
    np.testing.assert_allclose(pixels.tracks[:, FRAME], pixels.query_points[:, :0:-1], atol=1e-3)
    assert pixels.visible[:, FRAME].all() and (pixels.visibility[:, FRAME] == 1).all()


def test_dense_tracks_are_those_of_sparse_queries(predictor, pixels, scene):
    dense = pixels.subset(slice(None, None, 3))
    sparse = predictor.tracks(dense.query_points)
    square = scene.on_square(dense.query_points[:, :0:-1] / 2, FRAME)
    xy = dense.query_points[:, :0:-1] / 2
    truth = 2 * np.stack([scene.track(xy, FRAME, t) for t in TIMES], 1)
    # At an outline, a pixel may choose its surface better than a query does.
    close = (length(dense.tracks - [sparse.tracks, truth]) < 1).any(0)
    for surface in (square, ~square):
        assert close[sparse.visible & surface[:, None]].mean() > 0.97
    assert (dense.visible == sparse.visible).mean() > 0.97
    assert 0.5 < dense.sigma.mean() / sparse.sigma.mean() < 2


def test_bands_give_the_same_tracks_from_few_queries(build, tracker, pixels, monkeypatch):
    monkeypatch.setattr("omni.tracking.dense.runner.MAX_STRIP_POSITIONS", 600)
    dense, asked = build(grid_stride=1), []
    start = tracker.start
    monkeypatch.setattr(tracker, "start", lambda *a: asked.append(len(a[1])) or start(*a))
    assert len(dense.plan(pixels.query_points, TIMES)) > 1
    bands = [dense.tracks(band) for band in np.array_split(pixels.query_points, 5)]
    np.testing.assert_allclose(np.vstack([b.tracks for b in bands]), pixels.tracks, atol=1e-3)
    assert sum(asked) < len(pixels.tracks) / 2


def test_a_coarser_grid_starts_no_more_points(predictor, build, tracker, monkeypatch):
    counts, start = [], tracker.start
    monkeypatch.setattr(tracker, "start", lambda *a: counts[-1].append(len(a[1])) or start(*a))
    for stride in 1, 2, 3, 4, 6, 8, 16:
        counts.append([])
        build(grid_stride=stride).tracks(grid_queries(predictor.store.video_size, FRAME, stride))
    totals = list(map(sum, counts))
    assert totals == sorted(totals, reverse=True) and totals[0] > 2 * totals[-1] > 0


@pytest.mark.parametrize("frame, stride", [(FRAME, 3), (0.5, 2), (5, 100)])
def test_any_grid_and_time_is_supported(predictor, build, frame, stride):
    queries, times = grid_queries(predictor.store.video_size, frame, stride), np.array([3.5])
    dense = build(grid_stride=stride).tracks(queries, times)
    sparse = predictor.tracks(queries, times)
    assert np.quantile(length(dense.tracks - sparse.tracks), 0.95) < 1


def test_a_labeled_pixel_between_the_corners_is_tracked_itself(predictor, build, monkeypatch):
    store, query = predictor.store, np.array([[FRAME, 2.5, 2.5]])
    labels = np.zeros((store.num_frames, *store.size), np.uint8)
    labels[FRAME, 1, 1] = 1
    predictor.tracks(query)  # loads the long tracks without the labels
    monkeypatch.setattr(type(store), "tracked_labels", labels)
    dense = build(grid_stride=1).tracks(query)
    np.testing.assert_allclose(dense.sigma, build().tracks(query).sigma, rtol=1e-4)


@pytest.mark.parametrize("lost", [False, True], ids=["occluded", "lost"])
def test_pixels_share_neither_visibility_nor_sigma_across_an_edge(
    factory, field, monkeypatch, lost
):
    monkeypatch.setattr("omni.tracking.steps.judge_tracks", lambda _, found, size: found.tracks)
    config = make_query_config()
    build = partial(factory.build, config, field)
    tracker = factory.get_tracker(config, field)
    locate = tracker.track

    def track(state, window, frames):
        """Leave the points in place, and hide or lose those to the right of an edge."""
        xy = state.neighbors.xy[:, None].repeat(1, len(frames), 1)
        beyond = xy[..., 0] >= edge / 2
        visibility = 0.9 - 0.8 * (beyond & (not lost))
        tracks = TrackEstimate.from_positions(xy, visibility, xy.new_full(beyond.shape, 0.1))
        evidence = locate(state, window, frames).evidence
        return Located(replace(tracks, lost=beyond & lost), evidence)

    monkeypatch.setattr(tracker, "track", track)
    queries = np.array([(FRAME, 20.5, x + 0.5) for x in range(40)])
    for edge in range(17, 25):
        tracks = build(grid_stride=1).tracks(queries, np.array([0]))
        assert abs(tracks.visible.sum() - edge) <= 1 and tracks.sigma[tracks.visible].max() < 0.3
        assert (tracks.lost[~tracks.visible] == lost).all()


def test_corrections_apply_to_interpolated_pixels(predictor, build):
    query = (float(FRAME), 21.5, 45.5)
    corrections = Corrections([Edit("hide", query, 3, 4)])
    corrected = CorrectedPredictor(predictor, corrections, build(grid_stride=1))
    visible = corrected.tracks(np.array([query]), np.array([1, 3])).visible
    assert visible.tolist() == [[True, False]]


@pytest.mark.parametrize("is_visible", [True, False])
def test_a_node_that_jumps_leaves_its_surface_only_if_it_is_seen(is_visible):
    xy = torch.tensor([(10.0, 10), (14, 10)])
    paths = xy[:, None].repeat(1, 6, 1)
    paths[1, -1] += 20
    visibility = torch.ones(2, 6)
    visibility[1, -1] = is_visible
    tracks = TrackEstimate.from_positions(paths, visibility, sigma=torch.ones(2, 6))
    is_joined = NodeMotion(xy, tracks, (64, 64)).find_joined(torch.tensor([0]), torch.tensor([[1]]))
    assert is_joined.item() != is_visible
