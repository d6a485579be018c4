"""A bounded number of frames is kept, and every reader gets the right ones."""

import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import av
import numpy as np
import pytest

from omni.io.video.source import open_video
from omni.tracking.frame_cache import FrameCache
from omni.tracking.original_frames import OriginalFrames

NUM_FRAMES = 200
NUM_SLOTS = 40


@pytest.fixture(autouse=True)
def few_slots(monkeypatch):
    monkeypatch.setattr("omni.tracking.frame_cache.MAX_SLOTS", NUM_SLOTS)


def open_counted(path):
    """Write a video, and return it with its flat frames and the first frames of its passes."""
    images = np.random.default_rng(0).integers(0, 256, (NUM_FRAMES, 16, 16, 3), np.uint8)
    if path.suffix == ".npy":
        np.save(path, images)
    else:
        with av.open(path, "w") as container:
            stream = container.add_stream("libx264", 25, {"g": "10"}, width=16, height=16)
            for image in images:
                container.mux(stream.encode(av.VideoFrame.from_ndarray(image)))
            container.mux(stream.encode())
    video, passes = open_video(path), []
    media = replace(video.media, read=lambda t: passes.append(t[0]) or video.media.read(t))
    return replace(video, media=media), np.array(list(video)).reshape(NUM_FRAMES, -1), passes


def make_cache(video):
    return FrameCache(video, np.ravel, 16 * 16 * 3, np.dtype(np.uint8))


def read(cache, frames):
    with cache.hold(frames) as rows:
        return cache.slots[rows]


@pytest.mark.parametrize("name", ["clip.mp4", "unseekable.h264"])
def test_a_sweep_decodes_a_file_once_and_keeps_the_frame_of_its_query(tmp_path, name):
    video, truth, passes = open_counted(tmp_path / name)
    cache = make_cache(video)
    for start in range(0, NUM_FRAMES - 20, 20):
        cache.prefetch(range(start, start + 25))
        frames = sorted({3, start + 5, start + 24})
        np.testing.assert_array_equal(read(cache, frames), truth[frames])
    assert passes == [0] and len(cache.slots) == NUM_SLOTS


def test_reading_backward_frame_by_frame_seeks_rarely(tmp_path):
    video, truth, passes = open_counted(tmp_path / "clip.mp4")
    cache = make_cache(video)
    found = [read(cache, [t])[0] for t in reversed(range(NUM_FRAMES))]
    np.testing.assert_array_equal(found, truth[::-1])
    assert len(passes) == 16


def test_threads_that_want_more_than_fits_never_see_a_replaced_frame(tmp_path):
    video, truth, _ = open_counted(tmp_path / "clip.npy")
    cache = make_cache(video)

    def check(seed):
        rng = np.random.default_rng(seed)
        frames = np.sort(rng.choice(NUM_FRAMES, rng.integers(1, NUM_SLOTS + 1), False)).tolist()
        with cache.hold(frames) as rows:
            return all((cache.slots[rows] == truth[frames]).all() for _ in range(20))

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(check, range(80)))


def test_colors_come_from_more_frames_than_fit(tmp_path, monkeypatch):
    source, *_ = open_counted(tmp_path / "clip.npy")
    rng = np.random.default_rng(0)
    request = rng.integers(0, NUM_FRAMES, 300), 0, rng.uniform(0, 16, (300, 2)), np.eye(2)
    found = []
    for slots in NUM_SLOTS, NUM_FRAMES:
        monkeypatch.setattr("omni.tracking.frame_cache.MAX_SLOTS", slots)
        video = OriginalFrames(lambda: source, source.region(0))
        video.preload()
        assert video.settled and video.max_held == slots
        found.append(video.sample_colors(*request))
    np.testing.assert_array_equal(*found)


@pytest.mark.skipif("fork" not in multiprocessing.get_all_start_methods(), reason="cannot fork")
def test_a_forked_process_leaves_the_frames_of_its_parent_alone(tmp_path):
    source, *_ = open_counted(tmp_path / "clip.mp4")
    video = OriginalFrames(lambda: source, source.region(0))
    assert video.load()
    expected = video.read_colors(0)
    fork = multiprocessing.get_context("fork")
    child = fork.Process(target=video.prefetch, args=[range(1, 1 + NUM_SLOTS)])
    child.start()
    child.join(60)
    assert child.exitcode == 0
    np.testing.assert_array_equal(video.read_colors(0), expected)
