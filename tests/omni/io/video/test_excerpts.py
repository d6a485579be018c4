"""Frames after the selected ones are not decoded, and the selected ones are the same for it."""

import logging
from fractions import Fraction

import av
import numpy as np
import pytest
import tifffile
from PIL import Image

import omni
from omni.cli.main import main
from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.masks import load_masks
from omni.io.video import decoding
from omni.io.video.source import open_video, select_frames
from omni.pipeline.locating import locate_run

TEXTURE = np.random.default_rng(0).integers(0, 256, (16, 16, 3), np.uint8).repeat(4, 0).repeat(4, 1)
FRAMES = [np.roll(TEXTURE, t, axis=1) for t in range(60)]
STEADY_MS = range(0, 2400, 40)
DROPPED_MS = [0, 40, *range(120, 2440, 40)]
VARIABLE_LATER_MS = [*DROPPED_MS[:30], *range(1300, 3100, 60)]


def record(path, times_ms=STEADY_MS, b_frames=0, frames=FRAMES):
    with av.open(path, "w") as container:
        options = {"g": "10", "bf": str(b_frames), "x264-params": "b-adapt=0:scenecut=0"}
        stream = container.add_stream("libx264", 25, options)
        stream.cctx.height, stream.cctx.width = frames[0].shape[:2]
        stream.codec_context.time_base = Fraction(1, 50)
        for image, time_ms in zip(frames, times_ms, strict=True):
            frame = av.VideoFrame.from_ndarray(image)
            frame.pts = time_ms // 20
            container.mux(stream.encode(frame))
        container.mux(stream.encode())
    return path


@pytest.fixture
def decoded(monkeypatch):
    """The number of frames that each decoder has produced."""
    counts = []
    choose_decoder = decoding._choose_decoder

    class CountingDecoder:
        def __init__(self, stream):
            self.decoder = choose_decoder(stream)
            self.index = len(counts)
            counts.append(0)

        def decode(self, packet):
            frames = self.decoder.decode(packet)
            counts[self.index] += len(frames)
            return frames

    monkeypatch.setattr(decoding, "_choose_decoder", CountingDecoder)
    return counts


@pytest.mark.slow
def test_start_of_long_recording(tmp_path, decoded):
    video = record(tmp_path / "long.mp4")
    run = tmp_path / "run"
    options = "--config draft --no-previews --set data.resolution=64 --frames 0-3".split()
    main(["track", str(video), "-o", str(run), *options])
    main(["track", str(run), "--no-previews"])
    assert omni.load(run).tracks(np.float32([[0, 30, 30]])).refined
    _, source = locate_run(run, None)
    assert len(list(source)) == 4
    assert max(decoded) == 4


@pytest.mark.parametrize("b_frames", [0, 2])
@pytest.mark.parametrize("times_ms", [STEADY_MS, DROPPED_MS, VARIABLE_LATER_MS])
@pytest.mark.parametrize("suffix", ["mp4", "mkv", "ts", "avi", "h264"])
def test_an_excerpt_equals_that_of_the_whole_video(tmp_path, decoded, suffix, times_ms, b_frames):
    path = record(tmp_path / f"clip.{suffix}", times_ms, b_frames)
    whole = open_video(path)
    expected = select_frames(whole.media, range(4, 14))
    numbers = f"{expected.timeline.numbers[0]:g}-{expected.timeline.numbers[-1]:g}"
    decoded.clear()

    first = open_video(path, DataConfig(frames=numbers))
    reopened = open_video(path, DataConfig(frames=numbers), is_seekable=first.is_seekable)
    for excerpt in first, reopened:
        assert excerpt.fingerprint == expected.fingerprint
        np.testing.assert_equal(vars(excerpt.media.timeline), vars(whole.media.timeline))
        np.testing.assert_array_equal(list(excerpt), list(expected))
    assert max(decoded) <= 14 + b_frames


def test_a_stop_within_the_range_ends_the_decoding(tmp_path, decoded):
    assert open_video(
        record(tmp_path / "clip.mp4"), DataConfig(stop=3, frames="2-50")
    ).frames == range(2, 5)
    assert max(decoded) == 5


@pytest.mark.parametrize("b_frames", [0, 2])
def test_a_later_change_of_size_is_ignored(tmp_path, caplog, b_frames):
    path = record(tmp_path / "joined.ts", b_frames=b_frames)
    smaller = record(tmp_path / "smaller.ts", frames=[frame[:32] for frame in FRAMES])
    path.write_bytes(path.read_bytes() + smaller.read_bytes())
    assert len(list(open_video(path, DataConfig(frames="50-59")))) == 10
    assert "damaged" not in caplog.text
    with pytest.raises(OmniError, match="changes its size at frame 60"):
        open_video(path, DataConfig(frames="50-60"))


@pytest.mark.parametrize("selection", [{"frames": "2-5"}, {"start": 2, "stop": 6}])
def test_later_masks_are_not_decoded(tmp_path, decoded, selection):
    mattes = np.zeros((60, 64, 64, 3), np.uint8)
    mattes[3, :32] = 255
    source = open_video(record(tmp_path / "clip.mp4"), DataConfig(**selection))
    masks = load_masks(record(tmp_path / "masks.mp4", frames=mattes), source)
    assert [mask.mean() for mask in masks.values()] == [0, 0.5, 0, 0]
    assert max(decoded) == 6


@pytest.mark.parametrize("suffix", ["png", "webp", "avif"])
def test_animations_are_timed_without_decoding(tmp_path, monkeypatch, suffix):
    path = tmp_path / f"clip.{suffix}"
    first, *others = map(Image.fromarray, FRAMES[:5])
    first.save(path, save_all=True, append_images=others, duration=[40, 70, 40, 350, 40])
    with Image.open(path) as image:
        plugin = type(image)
    seek = plugin.seek
    visited = []

    def record_seek(image, position):
        visited.append(position)
        seek(image, position)

    monkeypatch.setattr(plugin, "seek", record_seek)
    source = open_video(path, DataConfig(frames="1-2"))
    assert len(list(source)) == 2
    assert max(visited) == 2
    np.testing.assert_allclose(source.media.timeline.seconds, [0, 0.04, 0.11, 0.15, 0.5])


def test_later_images_and_pages_may_be_unreadable(tmp_path):
    for t in range(4):
        Image.fromarray(FRAMES[t]).save(tmp_path / f"{t}.png")
    (tmp_path / "4.png").write_bytes(b"no image")
    stack = tmp_path / "stack.tif"
    tifffile.imwrite(stack, np.stack(FRAMES[:5]), compression="zlib")
    stack.write_bytes(stack.read_bytes()[:-100])
    for path in tmp_path / "#.png", stack:
        np.testing.assert_array_equal(list(open_video(path, DataConfig(frames="0-3"))), FRAMES[:4])


def test_a_long_way_to_the_first_frame_shows_progress(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("omni.runtime.progress.QUIET_DECODING_SECONDS", 0)
    monkeypatch.setattr("omni.runtime.progress.FIRST_LOG_INTERVAL_SECONDS", 0)
    caplog.set_level(logging.INFO, "omni")
    source = open_video(record(tmp_path / "unseekable.h264"), DataConfig(frames="50-53"))
    assert "of 53 frames" in caplog.text
    list(source)
    assert "of 50 frames" in caplog.text
