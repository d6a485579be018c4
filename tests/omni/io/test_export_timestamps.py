"""Frame numbers and timestamps in exported tracks, checked against ffmpeg."""

import json
import re
import subprocess
from dataclasses import replace
from fractions import Fraction

import av
import imageio_ffmpeg
import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from omni.config import DataConfig
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_video

SIZE = (48, 64)
CODECS = {"mp4": "libx264", "mov": "mpeg4", "mkv": "libx264", "webm": "libvpx", "avi": "mjpeg"}


def encode_video(path, ticks, rate):
    """Encode one frame at each timestamp in `ticks`, in units of 1 / rate seconds."""
    with av.open(str(path), "w") as container:
        stream = container.add_stream(CODECS[path.suffix[1:]], rate=rate)
        stream.cctx.height, stream.cctx.width = SIZE
        stream.cctx.pix_fmt = "yuvj420p" if path.suffix == ".avi" else "yuv420p"
        stream.codec_context.time_base = 1 / Fraction(rate)
        for tick in ticks:
            frame = av.VideoFrame.from_ndarray(np.full((*SIZE, 3), 9 * tick % 256, np.uint8))
            frame.pts, frame.time_base = tick, 1 / Fraction(rate)
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))


def read_ffmpeg_timestamps(path):
    """Return each frame's time in seconds since the first frame, according to ffmpeg."""
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-nostdin", "-i", str(path)]
    command += ["-vf", "showinfo", "-fps_mode", "passthrough", "-f", "null", "-"]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stderr
    seconds = np.array([float(time) for time in re.findall(r"pts_time:(\S+)", text)])
    return seconds - seconds[0]


def make_static_tracks(timeline):
    """Create two static tracks on a timeline."""
    ones = np.ones((2, len(timeline.times)), np.float32)
    positions = np.full((*ones.shape, 2), 20, np.float32)
    points = np.float32([[0, 20, 20]] * 2)
    return Tracks(positions, ones > 0, ones, ones, ones, points, SIZE, timeline)


def export_and_read_times(tracks, folder):
    """Export each format and return its (frame numbers, seconds), with None where absent."""
    exported = {}
    for name in ("csv", "nuke", "equalizer", "aftereffects", "blender", "deeplabcut"):
        tracks.save(folder / name, format=name)
        text = (folder / name).read_text(encoding="utf-8")
        if name == "csv":
            rows = [row.split(",") for row in text.splitlines()[2:] if row.startswith("0,")]
            exported[name] = [float(row[1]) for row in rows], [float(row[9]) for row in rows]
        elif name == "nuke":
            keys = re.search(r'"track_0" \{curve ([^}]*)\}', text)[1].split()
            exported[name] = list(parse_nuke_frames(keys)), None
        elif name == "equalizer":
            count = int(text.splitlines()[3])
            exported[name] = [int(row.split()[0]) for row in text.splitlines()[4 : 4 + count]], None
        elif name == "aftereffects":
            rate = float(re.search(r"Units Per Second\t(\S+)", text)[1])
            block = text.split("\n\n")[2]
            frames = [float(n) for n in re.findall(r"^\t([\d.]+)\t[\d.]+\t[\d.]+$", block, re.M)]
            exported[name] = None, [frame / rate for frame in frames]
        elif name == "blender":
            data = json.loads(re.search(r'json.loads\(r"""\n(.*)\n"""\)', text, re.S)[1])
            exported[name] = data[0][1], None
        else:
            rows = enumerate(text.splitlines()[3:])
            exported[name] = [t for t, row in rows if row.split(",")[1]], None
    return exported


def parse_nuke_frames(keys):
    """Yield the frames of a Nuke curve, where `x5` sets the frame and each value advances it."""
    frame = None
    for key in keys:
        if key.startswith("x"):
            frame = int(key[1:])
        else:
            yield frame
            frame += 1


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(
    suffix=st.sampled_from(sorted(CODECS)),
    rate=st.sampled_from([Fraction(24000, 1001), Fraction(25), Fraction(60), Fraction(240)]),
    count=st.integers(12, 30),
    lost=st.sets(st.integers(1, 11), max_size=2),
    start=st.integers(0, 4),
    stride=st.integers(1, 3),
)
@example(suffix="mkv", rate=Fraction(240), count=14, lost={2, 8}, start=0, stride=1)
def test_exported_frame_numbers_and_seconds_match_the_video(
    tmp_path_factory, suffix, rate, count, lost, start, stride
):
    lost = set() if suffix == "avi" else lost  # AVI has no timestamps
    folder = tmp_path_factory.mktemp("clock")
    ticks = [tick for tick in range(count) if tick not in lost]
    encode_video(folder / f"a.{suffix}", ticks, rate)
    seconds, decoded = read_ffmpeg_timestamps(folder / f"a.{suffix}"), np.arange(len(ticks))
    timeline = open_video(folder / f"a.{suffix}", DataConfig(start=start, stride=stride)).timeline
    expected, ticks = seconds[start::stride], np.array(ticks)[start::stride]
    exported = export_and_read_times(make_static_tracks(timeline), folder)
    rounding = 1.01e-3  # containers round timestamps to milliseconds
    np.testing.assert_allclose(exported["csv"][1], expected, atol=rounding)
    np.testing.assert_allclose(exported["csv"][1], ticks / float(rate), atol=1e-5)
    np.testing.assert_allclose(exported["aftereffects"][1], ticks / float(rate), atol=1e-4)
    assert exported["csv"][0] == ticks.tolist()
    for program in ("nuke", "equalizer", "blender"):
        assert exported[program][0] == (ticks + 1).tolist(), program
    assert exported["deeplabcut"][0] == decoded[start::stride].tolist()


def test_variable_frame_rate_timestamps_are_preserved(tmp_path):
    seconds = np.array([0, 0.033, 0.066, 0.117, 0.15, 0.167, 0.2, 0.233, 0.284, 0.317])
    timeline = replace(Timeline.uniform(10, 30.0), seconds=seconds)
    exported = export_and_read_times(make_static_tracks(timeline), tmp_path)
    np.testing.assert_allclose(exported["aftereffects"][1], seconds, atol=1e-5)
    assert exported["csv"][0] == list(range(10))
    assert exported["blender"][0] == [1, 2, 3, 5, 6, 7, 8, 10, 11]


def test_unknown_frame_rate_exports_no_seconds(tmp_path, caplog):
    tracks = make_static_tracks(Timeline.from_files([1001, 1002, 1003], ["a", "b", "c"]))
    for format in ("csv", "npz"):
        tracks.save(tmp_path / format, format=format)
    metadata, _, row, *_ = (tmp_path / "csv").read_text().splitlines()
    assert json.loads(metadata[2:])["fps"] is None and row.split(",")[9] == ""
    assert np.isnan(Tracks.load(tmp_path / "npz").timeline.seconds).all()
    tracks.save(tmp_path / "t.txt", format="aftereffects")
    assert "frame rate" in caplog.text
    tracks.save(tmp_path / "known", format="csv", fps=50)
    assert [row.split(",")[9] for row in (tmp_path / "known").read_text().splitlines()[2:5]] == [
        *("0.0", "0.02", "0.04")
    ]
