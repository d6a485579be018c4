"""Long tracks that continue from segment to segment, past an occluder."""

import numpy as np
import pytest
from footage import pan
from sliding_square import compute_truth, make_video

from omni.config import load_config
from omni.geometry.coords import length
from omni.pipeline.stages.correspondences import compute_long_tracks
from omni.preprocess.flow.pairs import schedule_pairs

SETTINGS = "threads=1 device=cpu sampling.num_tracks=300 sampling.segment=8".split()


def compute(store, *settings):
    return compute_long_tracks(store, load_config("default", [*SETTINGS, *settings]))


def write_pan(write_store, folder, count, speed):
    frames = np.uint8(pan(count, speed, 0))[:, :32, :48, None].repeat(3, -1)
    pairs = [tuple(pair) for pair in schedule_pairs(count, "log", 2).tolist()]
    flows = {(i, j): np.full((32, 48, 2), (speed * (i - j), 0), np.float32) for i, j in pairs}
    return write_store(folder, frames, pairs, flows)


@pytest.fixture(scope="module")
def square(write_store, tmp_path_factory):
    """The tracks of 16 frames in three segments. The square hides a point for five frames."""
    files = compute(write_store(tmp_path_factory.mktemp("square"), *make_video(16)))
    assert [segment.direction for segment in files.plan] == [1, 1, 1, -1, -1]
    return files


@pytest.mark.parametrize("frame", [0, 15])
def test_tracks_keep_their_point_through_all_segments_even_if_it_is_hidden(square, frame):
    tracks, times = square.read(range(16)), np.arange(16)
    tracks = tracks.subset(tracks.confidence[:, frame] > 0.8)
    queries = np.insert(2 * tracks.xy[:, frame].numpy()[:, ::-1], 0, frame, axis=1)
    truth, visible = compute_truth(queries, times)
    right = (length(tracks.xy.numpy() - truth) < 1) & tracks.is_confident.numpy()
    end, boundaries = 15 - frame, [segment.own.start for segment in square.plan[1:3]]
    hidden = visible[:, end] & ~visible[:, boundaries].all(1)
    assert right[visible[:, end], end].mean() > 0.8
    assert hidden.sum() >= 5 and right[hidden, end].mean() > 0.6


def test_a_part_of_the_video_has_the_same_tracks_under_the_same_ids(square):
    whole, part = square.read(range(16)), square.read(range(4, 9))
    assert len(whole.ids.unique()) == len(whole)
    whole = whole.subset(np.isin(whole.ids, part.ids)).select_frames(slice(4, 9))
    for name, values in vars(part).items():
        np.testing.assert_array_equal(values, getattr(whole, name))


def test_tracks_start_only_where_the_view_reveals_something(write_store, tmp_path):
    for speed in (0, 3):
        files = compute(
            write_pan(write_store, tmp_path / str(speed), 20, speed), "sampling.tracker=chains"
        )
        first, whole = files.files.read(0).tracks, files.read(range(20))
        later = whole.subset(~np.isin(whole.ids, first.ids))
        x = later.xy[np.arange(len(later)), later.starts, 0] + speed * later.starts
        assert (x < 48).sum() < 0.1 * len(first) and ((x > 48).sum() > 20) == (speed > 0)


def test_tracks_that_have_been_gone_for_long_are_retired(write_store, tmp_path, monkeypatch):
    monkeypatch.setattr("omni.correspondences.segments.MAX_UNSEEN_FRAMES", 6)
    files = compute(write_pan(write_store, tmp_path, 40, 6), "sampling.tracker=chains")
    first, middle, last = (files.read(range(t, t + 1)) for t in (0, 20, 39))
    assert not np.isin(first.ids, last.ids).any() and last.is_confident.sum() > 20
    assert len(middle) < 0.75 * len(files.read(range(40)))
