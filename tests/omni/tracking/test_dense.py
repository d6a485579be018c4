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
    """Answers its anchors row by row, on one thread: two round differently, by 1e-5 pixels."""
    monkeypatch.setattr("omni.tracking.dense.ANCHORS_PER_BATCH", 1)
    gc.collect()  # what earlier tests left open would else give its threads back in between
    with torch_threads(1):
        yield TrackPredictor(fitted.trainer.store, fitted.trainer.field.eval(), chunk=4096)


def test_interrupted_anchors_are_continued_and_finished_ones_read(predictor, tmp_path, monkeypatch):
    def stage(key="key", folder=tmp_path):
        return open_anchor_stage(folder, key, predictor.size, predictor.num_frames)

    (tmp_path / "whole").mkdir()
    whole = track_anchors(predictor, 1, stage(folder=tmp_path / "whole"))
    rows, calls, select = len(make_node_grid(predictor.size)[0]), [], predictor.select
    assert rows >= 4

    def interrupted(queries, progress):
        calls.append(queries)
        if len(calls) == 3:
            raise KeyboardInterrupt
        return select(queries, progress)

    monkeypatch.setattr(predictor, "select", interrupted)
    with pytest.raises(KeyboardInterrupt):
        track_anchors(predictor, 1, stage())
    assert stage().done.tolist() == [True] * 2 + [False] * (rows - 2)
    finished = []
    continued = track_anchors(predictor, 1, stage(), finished.append)
    assert len(calls) == 3 + rows - 2 and sum(finished) == len(whole.selected.xy)
    again = track_anchors(predictor, 1, stage())
    assert len(calls) == 3 + rows - 2, "nothing is left to answer"
    for anchors in (continued, again):
        for name, value in vars(whole.selected).items():
            np.testing.assert_array_equal(getattr(anchors.selected, name), value)
    assert not stage("another key").done.any()


def test_anchors_damaged_on_disk_are_answered_again(predictor, tmp_path):
    def stage():
        return open_anchor_stage(tmp_path, "key", predictor.size, predictor.num_frames)

    first = track_anchors(predictor, 1, stage())
    (file,) = tmp_path.glob("*.npy")
    data = bytearray(file.read_bytes())
    data[-3] ^= 255
    file.write_bytes(data)
    assert stage().done.tolist() == [True] * (len(stage().done) - 1) + [False]
    second = track_anchors(predictor, 1, stage())
    np.testing.assert_array_equal(second.selected.source, first.selected.source)


@pytest.fixture(scope="module")
def dense(fitted, tmp_path_factory):
    """Answers pixels of FRAME from its anchors."""
    store, field = fitted.trainer.store, fitted.trainer.field.eval()
    stage = open_anchor_stage(
        tmp_path_factory.mktemp("anchors"), "key", store.size, store.num_frames
    )
    anchors = track_anchors(TrackPredictor(store, field, chunk=4096), FRAME, stage)
    return TrackPredictor(store, field, 4096, anchors=anchors)


@pytest.fixture(scope="module")
def pixels(dense):
    """Tracks of all pixels of the original video, which is twice the processing size."""
    return dense.tracks(grid_queries(dense.video_size, FRAME, 1))


def test_pixels_of_both_layers_follow_their_own(dense, pixels, scene):
    xy = pixels.query_points[:, :0:-1] / 2
    expected = 2 * np.stack([scene.track(xy, FRAME, t) for t in TIMES], 1)
    square = scene.on_square(xy, FRAME)
    hidden = ~square[:, None] & np.stack([scene.on_square(expected[:, t] / 2, t) for t in TIMES], 1)
    height, width = dense.video_size
    visible = ~hidden & ((expected >= 0) & (expected <= (width, height))).all(-1)
    error = np.linalg.norm(pixels.tracks - expected, axis=-1)
    for layer in (square, ~square):
        seen = visible & layer[:, None]
        assert np.median(error[seen]) < 0.3 and np.quantile(error[seen], 0.9) < 2
    moved = np.linalg.norm(expected[:, 5] - expected[:, 0], axis=-1)
    assert np.median(moved) > 4, "there is motion"


def test_a_query_is_exactly_where_it_was_asked_for(pixels):
    np.testing.assert_allclose(pixels.tracks[:, FRAME], pixels.query_points[:, :0:-1], atol=1e-3)
    assert pixels.visible[:, FRAME].all() and (pixels.visibility[:, FRAME] == 1).all()


def test_the_pixels_within_a_processing_pixel_move_together(dense, pixels):
    height, width = dense.video_size
    moved = (pixels.tracks - pixels.tracks[:, [FRAME]]).reshape(height, width, 6, 2)
    blocks = moved.reshape(height // 2, 2, width // 2, 2, 6, 2)
    assert np.abs(blocks - blocks[:, :1, :, :1]).max() < 0.15, "but for the camera's turn"
    assert np.abs(np.diff(moved, axis=1)).max() > 3, "unlike those across a motion border"


@pytest.mark.parametrize("time", [0.0, 3.5, 5.0])
def test_one_time_is_answered_as_among_all(dense, pixels, time):
    queries = pixels.query_points[::3]
    one = dense.tracks(queries, np.array([time]))
    all_times = dense.tracks(queries, np.sort(np.append(TIMES, time)))
    column = int(np.searchsorted(TIMES, time))
    np.testing.assert_allclose(one.tracks[:, 0], all_times.tracks[:, column], atol=1e-3)
    np.testing.assert_array_equal(one.visible[:, 0], all_times.visible[:, column])


def test_chunks_and_threads_do_not_change_results(dense, pixels, monkeypatch):
    monkeypatch.setattr("omni.tracking.predictor.MAX_CANDIDATE_POSITIONS", 600)
    monkeypatch.setattr(dense, "chunk", 700)
    monkeypatch.setattr("omni.runtime.threads.MIN_ITEMS_PER_THREAD", 1)
    with torch_threads(3):
        parts = dense.tracks(pixels.query_points)
    np.testing.assert_allclose(parts.tracks, pixels.tracks, atol=1e-3)
    np.testing.assert_allclose(parts.visibility, pixels.visibility, atol=1e-4)


def test_points_of_other_frames_are_answered_without_anchors(dense, fitted, pixels):
    others = np.array([[3, 10.5, 20.5], [FRAME + 0.5, 30, 40], [0, 40, 9]], np.float32)
    mixed = np.concatenate([pixels.query_points[:2], others, pixels.query_points[2:3]])
    found = dense.tracks(mixed)
    alone = TrackPredictor(fitted.trainer.store, dense.field, 4096).tracks(others)
    np.testing.assert_allclose(found.tracks[2:5], alone.tracks, atol=1e-3)
    np.testing.assert_allclose(found.tracks[[0, 1, 5]], pixels.tracks[:3], atol=1e-3)
