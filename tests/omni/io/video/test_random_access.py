"""Seeking and caching give the frames of a plain pass through the video."""

import pickle
from dataclasses import replace

import av
import numpy as np
import pytest

from omni.config import DataConfig
from omni.io.video import decoding
from omni.io.video.cache import cache_frames
from omni.io.video.source import open_video

ENCODINGS = {
    "closed.mp4": ("libx264", {}),
    "open.mp4": ("libx264", {"x264-params": "open-gop=1:b-adapt=0"}),
    "open.mkv": ("libx265", {"x265-params": "log-level=none:b-adapt=0"}),
    "stream.ts": ("libx264", {}),
    "clip.webm": ("libvpx-vp9", {}),
    "refresh.mp4": ("libx264", {"x264-params": "intra-refresh=1"}),
    "shuffled.avi": ("mpeg4", {"bf": "2"}),
    "program.mpg": ("mpeg2video", {"bf": "2"}),
    "raw.h264": ("libx264", {}),
}


def encode(folder, name="closed.mp4"):
    codec, options = ENCODINGS[name]
    texture = (
        np.random.default_rng(0).integers(0, 256, (16, 32, 3), np.uint8).repeat(4, 0).repeat(4, 1)
    )
    with av.open(folder / name, "w") as container:
        stream = container.add_stream(codec, 25, {"g": "10", **options})
        stream.cctx.width = stream.cctx.height = 64
        for t in range(45):
            container.mux(stream.encode(av.VideoFrame.from_ndarray(texture[:, t : t + 64].copy())))
        container.mux(stream.encode())
    return folder / name


@pytest.mark.parametrize("name", ENCODINGS)
def test_any_range_equals_that_of_a_whole_pass(tmp_path, monkeypatch, name):
    video = open_video(encode(tmp_path, name))
    frames = list(video)
    if name in list(ENCODINGS)[:5]:
        monkeypatch.delattr(decoding, "decode_stream")  # which starts at the first frame
    for start in range(12, 45):
        part = replace(video, frames=video.frames[start : start + 7 : 3])
        np.testing.assert_array_equal(list(part), frames[start : start + 7 : 3])


def test_a_wrong_table_only_costs_time(tmp_path):
    video = open_video(path := encode(tmp_path))
    table = video.media.info.seek_table
    del table.timestamps[24]
    found = decoding.decode_images(path, range(22, 28), video.media.info)
    np.testing.assert_array_equal(list(found), list(video)[22:28])


@pytest.mark.parametrize("stop", [0, 13, 45])
@pytest.mark.parametrize("name", ["open.mp4", "open.mkv", "stream.ts", "shuffled.avi"])
def test_reopening_from_the_packets_gives_the_same_video(tmp_path, name, stop):
    first = open_video(encode(tmp_path, name), DataConfig(start=3, stop=stop))
    second = open_video(first.path, DataConfig(start=3, stop=stop), is_seekable=first.is_seekable)
    assert second.fingerprint == first.fingerprint and not second.damaged_frames.any()
    np.testing.assert_equal(vars(second.timeline), vars(first.timeline))


@pytest.mark.parametrize("capacity, passes", [(100, 1), (5, 3), (0, 3)])
def test_the_cache_decodes_again_only_what_does_not_fit(tmp_path, monkeypatch, capacity, passes):
    video, calls = open_video(encode(tmp_path), DataConfig(start=4, stride=2)), []
    frames, decode = list(video), decoding.decode_images
    monkeypatch.setattr(decoding, "decode_images", lambda *a: calls.append(a) or decode(*a))
    monkeypatch.setattr("omni.io.video.cache.MAX_BYTES", capacity * frames[0].nbytes)
    with cache_frames(video) as cached:
        np.testing.assert_array_equal(list(cached.read(np.array([3, 9]))), frames[3:10:6])
        np.testing.assert_array_equal(list(cached), frames)
        assert len(calls) == passes
        np.testing.assert_array_equal(list(pickle.loads(pickle.dumps(cached))), frames)
    np.testing.assert_array_equal(list(cached), frames)


def test_a_long_video_is_not_cached(tmp_path, monkeypatch):
    video = open_video(encode(tmp_path))
    monkeypatch.setattr("omni.io.video.cache.MAX_FRAMES", len(video) - 1)
    with cache_frames(video) as cached:
        assert cached is video


def test_a_palette_that_only_the_first_packet_holds_is_not_lost(tmp_path):
    palette = np.c_[np.full(256, 255), np.arange(256)[:, None] * (1, 3, 5)].astype(np.uint8)
    with av.open(tmp_path / "indexed.avi", "w") as container:
        stream = container.add_stream("rawvideo", 25, width=16, height=16, pix_fmt="pal8")
        for t in range(6):
            image = np.full((16, 16), 10 * t, np.uint8), palette
            container.mux(stream.encode(av.VideoFrame.from_ndarray(image, "pal8")))
    assert next(iter(open_video(tmp_path / "indexed.avi", DataConfig(start=4))))[0, 0].tolist() == [
        40,
        120,
        200,
    ]
