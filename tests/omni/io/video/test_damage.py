"""Detection of the frames that a damaged video file shows wrongly."""

import av
import numpy as np
import pytest

from omni.config import DataConfig, load_config
from omni.io.video.source import open_video
from omni.pipeline.preprocessing import prepare
from omni.storage.store import Store
from omni.storage.window import select_window
from tests.footage import pan

H264 = "libx264", {"x264-params": "slices=4:bframes=0:scenecut=0"}
H264_REORDERED = "libx264", {"x264-params": "bframes=2:b-adapt=0:scenecut=0"}
HEVC = "libx265", {"x265-params": "log-level=none:info=0:bframes=0:scenecut=0:open-gop=0"}
MPEG4_OPEN_GOP = "mpeg4", {"bf": "2", "sc_threshold": "1000000000"}


def write_clips(folder, suffix, encoder, number, garbage=bytes(8)):
    """Write 18 frames with a key frame every 6, and a copy with `garbage` in frame `number`."""
    intact, damaged = folder / f"intact.{suffix}", folder / f"damaged.{suffix}"
    frames = np.uint8(pan(18))
    with av.open(intact, "w") as container:
        stream = container.add_stream(encoder[0], 24, {"g": "6", **encoder[1]})
        stream.cctx.height, stream.cctx.width = frames.shape[1:]
        stream.cctx.pix_fmt = "yuvj420p" if encoder[0] == "mjpeg" else "yuv420p"
        stream.codec_context.thread_count = 1
        for frame in frames:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "gray")))
        container.mux(stream.encode())
    with av.open(intact) as container:
        packets = sorted((p for p in container.demux() if p.size), key=lambda p: p.pts)
    data, packet = bytearray(intact.read_bytes()), packets[number]
    start = data.index(bytes(packet)[int(0.6 * packet.size) :][:12], packet.pos)
    data[start : start + len(garbage)] = garbage
    damaged.write_bytes(data)
    return intact, damaged


@pytest.mark.parametrize(
    "suffix, encoder, number, garbage, first, last",
    [
        ("mp4", H264, 6, bytes(8), 6, 11),
        ("mp4", H264, 0, bytes(8), 0, 5),
        ("mkv", H264, 6, b"\xff" * 16, 6, 11),  # only the decoder notices this
        ("mp4", H264_REORDERED, 9, bytes(4), 7, 11),  # 7 and 8 refer to the later frame
        ("mp4", HEVC, 6, bytes(8), 6, 11),
        ("ts", HEVC, 6, bytes(8), 6, 11),
        ("mp4", MPEG4_OPEN_GOP, 6, bytes(8), 4, 11),
        ("mov", ("mjpeg", {}), 6, b"\xff\0" * 8, 6, 6),
    ],
)
def test_damaged_frames_are_named(tmp_path, caplog, suffix, encoder, number, garbage, first, last):
    intact, damaged = write_clips(tmp_path, suffix, encoder, number, garbage)
    original = open_video(intact)
    assert not original.damaged_frames.any() and not caplog.records
    source = open_video(damaged)
    differs = [not np.array_equal(a, b) for a, b in zip(original, source, strict=True)]
    assert np.flatnonzero(differs).tolist() == list(range(first, last + 1))
    assert source.damaged_frames.tolist() == differs
    (message,) = caplog.messages
    names = f"{first}-{last}" if last > first else first
    assert f"frames {names} may show wrong content" in message and "intact copy" in message


def test_transport_streams_are_damaged_by_a_loss_but_not_by_a_join(tmp_path, caplog):
    intact, changed = write_clips(tmp_path, "ts", HEVC, 6)
    data = intact.read_bytes()
    changed.write_bytes(2 * data)
    assert open_video(changed).damaged_frames.tolist() == [False] * 36 and not caplog.records
    with av.open(intact) as container:
        start = [packet.pos for packet in container.demux() if packet.is_keyframe][1]
    changed.write_bytes(data[: start + 188] + data[start + 2 * 188 :])
    assert np.flatnonzero(open_video(changed).damaged_frames).tolist() == list(range(6, 12))


def test_damage_after_the_selection_counts_only_if_it_is_inherited(tmp_path, caplog):
    _, damaged = write_clips(tmp_path, "mp4", MPEG4_OPEN_GOP, 6)
    assert not open_video(damaged, DataConfig(stop=4)).damaged_frames.any() and not caplog.records
    assert open_video(damaged, DataConfig(stop=5)).damaged_frames.tolist() == [False] * 4 + [True]


@pytest.mark.slow
def test_store_records_the_damage_among_the_processed_frames(tmp_path):
    intact, damaged = write_clips(tmp_path, "mp4", H264, 6)
    settings = ["data.start=1", "data.stride=3", "descriptors.provider=none", "flow.workers=1"]
    config, run = load_config("draft", [*settings, "objects.provider=none"]), tmp_path / "run"
    expected = [6 <= number <= 11 for number in range(1, 18, 3)]
    for _ in range(2):  # the second call resumes
        prepare(damaged, run, config, progress=False)
        assert Store.open(run).damaged_frames.tolist() == expected
    window = select_window(Store.open(run), range(1, 5))
    assert window.damaged_frames.tolist() == expected[1:5]
    assert select_window(window, range(2, 4)).damaged_frames.tolist() == expected[3:5]
    assert prepare(intact, run, config, progress=False).damaged_frames.tolist() == [False] * 6
