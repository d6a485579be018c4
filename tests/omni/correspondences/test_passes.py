"""Long tracks that continue from window to window, past an occluder."""

import numpy as np
import pytest
from footage import pan
from sliding_square import compute_truth, make_video

from omni.config import load_config
from omni.correspondences.scene import reconstruction
from omni.geometry.coords import length
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.preprocess.flow.pairs import schedule_pairs

SETTINGS = "threads=1 device=cpu sampling.num_tracks=300 model.window=8".split()


def compute(store, *settings, margin=8):
    """Compute the long tracks, by default with a margin that suits a short video."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.pipeline.motion.correspondences.MARGIN_FRAMES", margin)
        return compute_long_tracks(store, load_config("default", [*SETTINGS, *settings]))


def write_pan(write_store, folder, count, speed):
    frames = np.uint8(pan(count, speed, 0))[:, :32, :48, None].repeat(3, -1)
    pairs = [tuple(pair) for pair in schedule_pairs(count, "log", 2).tolist()]
    flows = {(i, j): np.full((32, 48, 2), (speed * (i - j), 0), np.float32) for i, j in pairs}
    return write_store(folder, frames, pairs, flows)


@pytest.fixture(scope="module")
def square(write_store, tmp_path_factory):
    """The tracks of 16 frames in three windows. The square hides a point for five frames."""
    files = compute(write_store(tmp_path_factory.mktemp("square"), *make_video(16)))
    assert [window.direction for window in files.passes.values()] == [1, 1, 1, -1, -1]
    return files


@pytest.mark.parametrize("frame", [0, 15])
def test_tracks_keep_their_point_through_all_windows_even_if_it_is_hidden(square, frame):
    tracks, times = square.read(range(16)), np.arange(16)
    tracks = tracks.subset(tracks.confidence[:, frame] > 0.8)
    queries = np.insert(2 * tracks.xy[:, frame].numpy()[:, ::-1], 0, frame, axis=1)
    truth, visible = compute_truth(queries, times)
    right = (length(tracks.xy.numpy() - truth) < 1) & tracks.is_confident.numpy()
    end, boundaries = (
        15 - frame,
        [window.own.start for window in map(square.passes.get, (1, 2))],
    )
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


def test_the_tracks_that_have_been_gone_for_longest_make_room(write_store, tmp_path):
    store = write_pan(write_store, tmp_path, 40, 6)
    files = compute(store, "sampling.tracker=chains", "sampling.num_tracks=60")
    first, last = (files.files.read(k).tracks for k in (0, len(files.passes) // 2))
    assert not np.isin(first.ids, last.ids).any() and last.is_confident.sum() > 20
    assert np.isin(last.ids, files.files.read(len(files.passes) // 2 - 1).tracks.ids).sum() == 60


def test_every_track_is_certain_at_its_seed_and_nowhere_else(square):
    whole = square.read(range(16))
    assert ((whole.confidence == 1).sum(1) == 1).all()
    seeds = whole.xy[np.arange(len(whole)), whole.starts]
    np.testing.assert_allclose(seeds % 1, 0.5, atol=1e-4)  # they are centers of pixels


@pytest.mark.parametrize("step", [1, -1])
def test_a_doubtful_track_stays_doubtful_across_a_boundary(
    write_store, tmp_path, monkeypatch, step
):
    """The flow of a still image is inconsistent by one pixel in one pair of frames."""
    frames, times = np.uint8(pan(56, 0, 0))[:, :32, :48, None].repeat(3, -1), np.arange(56)[::step]
    pairs = [tuple(pair) for pair in schedule_pairs(56, "log", 1).tolist()]
    flows = {p: np.full((32, 48, 2), (p == (times[4], times[3]), 0), np.float32) for p in pairs}
    # Keep all seeds, so that the backward pass has tracks to continue.
    monkeypatch.setattr("omni.correspondences.passes.find_uncovered", lambda t, *_: t >= 0)
    store = write_store(tmp_path, frames, pairs, flows)
    tracks = compute(store, "sampling.tracker=chains", "model.window=32", margin=20).read(range(56))
    tracks = tracks.select_frames(times.copy())
    tracks = tracks.subset(tracks.starts < 4).select_frames(slice(4, None))
    assert len(tracks) and 0.5 < tracks.confidence.min() <= tracks.confidence.max() < 0.6
    assert (tracks.sigma[:, 1:] > 0.9 * tracks.sigma[:, :-1]).all()


@pytest.mark.parametrize("step", [1, -1])
def test_an_error_at_a_boundary_does_not_stay_with_a_track(write_store, tmp_path, step):
    """Flow into some frames of a still image is off, as in a blur. Longer flows pass over them."""
    frames, times = np.uint8(pan(40, 0, 0))[:, :32, :48, None].repeat(3, -1), np.arange(40)[::step]
    offset = np.zeros(40)
    offset[times[14:20]] = 0.3, 0.6, 0.9, 0.9, 0.6, 0.3
    pairs = [tuple(pair) for pair in schedule_pairs(40, "log", 16).tolist()]
    errors = {(i, j): (offset[j] - offset[i]) * (abs(j - times[0]) < 20) for i, j in pairs}
    flows = {pair: np.full((32, 48, 2), (errors[pair], 0), np.float32) for pair in pairs}
    store = write_store(tmp_path, frames, pairs, flows)
    settings = "tracking.static_scene=false", "model.window=23"
    tracks = compute(store, *settings, margin=20).read(range(40)).select_frames(times.copy())
    xy = tracks.xy[tracks.starts < 12].numpy()
    assert len(xy) > 50 and np.median(length(xy[:, -1] - xy[:, 0])) < 0.1


def test_a_shot_with_room_for_all_its_seeds_keeps_them(write_store, tmp_path):
    store = write_pan(write_store, tmp_path, 20, 0)
    files = compute(store, "sampling.tracker=chains", "sampling.num_tracks=6000")
    seeds = np.bincount(files.read(range(20)).ids >> 32)
    assert len(seeds) > 2 and seeds.min() >= seeds[0] / 2


def test_each_window_is_reconstructed_once_and_threads_change_nothing(
    write_store, tmp_path, monkeypatch
):
    solve, calls, results = reconstruction.estimate_structure, [], []
    monkeypatch.setattr(
        reconstruction, "estimate_structure", lambda *a: calls.append(1) or solve(*a)
    )
    monkeypatch.setattr("omni.runtime.threads.MIN_ITEMS_PER_THREAD", 8)
    monkeypatch.setattr("omni.runtime.threads.available_memory", lambda: 2**40)
    for threads in (1, 3):
        files = compute(write_store(tmp_path / str(threads), *make_video(16)), f"threads={threads}")
        results.append(
            [files.files.read(window.index).to_arrays() for window in files.passes.values()]
        )
        assert len(calls) == 3 * len(results)
    np.testing.assert_equal(*results)
