"""Anchor caching and dense tracking."""

import gc

import numpy as np
import pytest

from omni.geometry.coords import grid_queries
from omni.runtime.threads import torch_threads
from omni.tracking.dense import open_anchor_stage, track_anchors
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.nodes import make_node_grid

TIMES = np.arange(6)
FRAME = 2


@pytest.fixture
def predictor(fitted, monkeypatch):
    """Track anchors row by row on one thread, because thread counts change the rounding."""
    monkeypatch.setattr("omni.tracking.dense.ANCHORS_PER_BATCH", 1)
    gc.collect()  # generators left by earlier tests could otherwise reset the thread count
    with torch_threads(1):
        yield TrackPredictor(fitted.trainer.store, fitted.field, chunk=4096)


def test_anchors_resume_after_interruption_and_are_cached(predictor, tmp_path, monkeypatch):
    def open_stage(key="key", folder=tmp_path):
        return open_anchor_stage(folder, key, predictor.size, predictor.num_frames)

    (tmp_path / "whole").mkdir()
    whole = track_anchors(predictor, 1, open_stage(folder=tmp_path / "whole"))
    rows, calls, select = len(make_node_grid(predictor.size)[0]), [], predictor.select
    assert rows >= 4

    def interrupted(queries, progress):
        calls.append(queries)
        if len(calls) == 3:
            raise KeyboardInterrupt
        return select(queries, progress)

    monkeypatch.setattr(predictor, "select", interrupted)
    with pytest.raises(KeyboardInterrupt):
        track_anchors(predictor, 1, open_stage())
    assert open_stage().done.tolist() == [True] * 2 + [False] * (rows - 2)
    finished = []
    resumed = track_anchors(predictor, 1, open_stage(), finished.append)
    assert len(calls) == 3 + rows - 2 and sum(finished) == len(whole.selected.xy)
    cached = track_anchors(predictor, 1, open_stage())
    assert len(calls) == 3 + rows - 2, "all anchors are cached"
    for anchors in (resumed, cached):
        for name, value in vars(whole.selected).items():
            np.testing.assert_array_equal(getattr(anchors.selected, name), value)
    assert not open_stage("another key").done.any()


def test_corrupted_anchors_are_recomputed(predictor, tmp_path):
    def open_stage():
        return open_anchor_stage(tmp_path, "key", predictor.size, predictor.num_frames)

    first = track_anchors(predictor, 1, open_stage())
    (file,) = tmp_path.glob("*.npy")
    data = bytearray(file.read_bytes())
    data[-3] ^= 255
    file.write_bytes(data)
    assert open_stage().done.tolist() == [True] * (len(open_stage().done) - 1) + [False]
    second = track_anchors(predictor, 1, open_stage())
    np.testing.assert_array_equal(second.selected.source, first.selected.source)


@pytest.fixture(scope="module")
def dense(fitted, tmp_path_factory):
    """Return a predictor with anchors in FRAME."""
    store, field = fitted.trainer.store, fitted.field
    stage = open_anchor_stage(
        tmp_path_factory.mktemp("anchors"), "key", store.size, store.num_frames
    )
    anchors = track_anchors(TrackPredictor(store, field, chunk=4096), FRAME, stage)
    return TrackPredictor(store, field, 4096).with_anchors(anchors)


@pytest.fixture(scope="module")
def pixels(dense):
    """Track all pixels of the original video, which is twice the processing size."""
    return dense.tracks(grid_queries(dense.video_size, FRAME, 1))


def test_pixels_move_with_their_layer(dense, pixels, scene):
    xy = pixels.query_points[:, :0:-1] / 2
    expected = 2 * np.stack([scene.track(xy, FRAME, t) for t in TIMES], 1)
    square = scene.on_square(xy, FRAME)
    occluded = ~square[:, None] & np.stack(
        [scene.on_square(expected[:, t] / 2, t) for t in TIMES], 1
    )
    height, width = dense.video_size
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


def test_queries_in_one_processing_pixel_move_together(dense, pixels):
    height, width = dense.video_size
    moved = (pixels.tracks - pixels.tracks[:, [FRAME]]).reshape(height, width, 6, 2)
    blocks = moved.reshape(height // 2, 2, width // 2, 2, 6, 2)
    assert np.abs(blocks - blocks[:, :1, :, :1]).max() < 0.15, "up to the camera's rotation"
    assert np.abs(np.diff(moved, axis=1)).max() > 3, "motion boundaries stay sharp"


@pytest.mark.parametrize("time", [0.0, 3.5, 5.0])
def test_result_is_independent_of_other_requested_times(dense, pixels, time):
    queries = pixels.query_points[::3]
    one = dense.tracks(queries, np.array([time]))
    all_times = dense.tracks(queries, np.sort(np.append(TIMES, time)))
    column = int(np.searchsorted(TIMES, time))
    np.testing.assert_allclose(one.tracks[:, 0], all_times.tracks[:, column], atol=1e-3)
    np.testing.assert_array_equal(one.visible[:, 0], all_times.visible[:, column])


def test_chunks_and_threads_do_not_change_results(dense, pixels, fitted, monkeypatch):
    monkeypatch.setattr("omni.tracking.predictor.MAX_CANDIDATE_POSITIONS", 600)
    chunked = TrackPredictor(fitted.trainer.store, fitted.field, 700)
    monkeypatch.setattr("omni.runtime.threads.MIN_ITEMS_PER_THREAD", 1)
    with torch_threads(3):
        parts = chunked.with_anchors(dense.anchors).tracks(pixels.query_points)
    np.testing.assert_allclose(parts.tracks, pixels.tracks, atol=1e-3)
    np.testing.assert_allclose(parts.visibility, pixels.visibility, atol=1e-4)


def test_queries_in_other_frames_ignore_anchors(dense, fitted, pixels):
    others = np.array([[3, 10.5, 20.5], [FRAME + 0.5, 30, 40], [0, 40, 9]], np.float32)
    mixed = np.concatenate([pixels.query_points[:2], others, pixels.query_points[2:3]])
    result = dense.tracks(mixed)
    alone = TrackPredictor(fitted.trainer.store, fitted.field, 4096).tracks(others)
    np.testing.assert_allclose(result.tracks[2:5], alone.tracks, atol=1e-3)
    np.testing.assert_allclose(result.tracks[[0, 1, 5]], pixels.tracks[:3], atol=1e-3)
