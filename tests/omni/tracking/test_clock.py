"""Frame numbers and seconds of generated footage in every format, against ffmpeg's own account."""

import json
import re
from dataclasses import replace
from fractions import Fraction

import av
import imageio_ffmpeg
import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from omni.core.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_video

SIZE = (48, 64)
CODECS = {"mp4": "libx264", "mov": "mpeg4", "mkv": "libx264", "webm": "libvpx", "avi": "mjpeg"}


def film(path, ticks, rate):
    """Encode a frame at each of some `ticks`, counted at a constant rate."""
    with av.open(str(path), "w") as container:
        stream = container.add_stream(CODECS[path.suffix[1:]], rate=rate)
        stream.height, stream.width = SIZE
        stream.pix_fmt = "yuvj420p" if path.suffix == ".avi" else "yuv420p"
        stream.codec_context.time_base = 1 / Fraction(rate)
        for tick in ticks:
            frame = av.VideoFrame.from_ndarray(np.full((*SIZE, 3), 9 * tick % 256, np.uint8))
            frame.pts, frame.time_base = tick, 1 / Fraction(rate)
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))


def told_by_ffmpeg(path):
    """Seconds of each frame from the first, as ffmpeg decodes them."""
    import subprocess

    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-nostdin", "-i", str(path)]
    command += ["-vf", "showinfo", "-fps_mode", "passthrough", "-f", "null", "-"]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stderr
    seconds = np.array([float(time) for time in re.findall(r"pts_time:(\S+)", text)])
    return seconds - seconds[0]


def still(timeline):
    """Two points that do not move, at the times of a timeline."""
    ones = np.ones((2, len(timeline.times)), np.float32)
    places = np.full((*ones.shape, 2), 20, np.float32)
    points = np.float32([[0, 20, 20]] * 2)
    return Tracks(places, ones > 0, ones, ones, ones, points, SIZE, timeline)


def numbers_and_seconds(tracks, folder):
    """What the files of each format say: frames as their program counts them, seconds or None."""
    found = {}
    for name in ("csv", "nuke", "equalizer", "aftereffects", "blender", "deeplabcut"):
        tracks.save(folder / name, format=name)
        text = (folder / name).read_text(encoding="utf-8")
        if name == "csv":
            rows = [row.split(",") for row in text.splitlines()[2:] if row.startswith("0,")]
            found[name] = [float(row[1]) for row in rows], [float(row[9]) for row in rows]
        elif name == "nuke":
            keys = re.search(r'"track_0" \{curve ([^}]*)\}', text)[1].split()
            found[name] = list(runs(keys)), None
        elif name == "equalizer":
            count = int(text.splitlines()[3])
            found[name] = [int(row.split()[0]) for row in text.splitlines()[4 : 4 + count]], None
        elif name == "aftereffects":
            rate = float(re.search(r"Units Per Second\t(\S+)", text)[1])
            block = text.split("\n\n")[2]
            frames = [float(n) for n in re.findall(r"^\t([\d.]+)\t[\d.]+\t[\d.]+$", block, re.M)]
            found[name] = None, [frame / rate for frame in frames]
        elif name == "blender":
            data = json.loads(re.search(r'json.loads\(r"""\n(.*)\n"""\)', text, re.S)[1])
            found[name] = data[0][1], None
        else:
            found[name] = [int(row.split(",")[0]) for row in text.splitlines()[3:]], None
    return found


def runs(keys):
    """Frames of a Nuke curve, where `x5` sets the frame and every value moves on by one."""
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
def test_numbers_and_seconds_in_every_format_are_those_of_the_footage(
    tmp_path_factory, suffix, rate, count, lost, start, stride
):
    lost = set() if suffix == "avi" else lost  # which has no time stamps, but empty frames
    folder = tmp_path_factory.mktemp("clock")
    ticks = [tick for tick in range(count) if tick not in lost]
    film(folder / f"a.{suffix}", ticks, rate)
    seconds, decoded = told_by_ffmpeg(folder / f"a.{suffix}"), np.arange(len(ticks))
    timeline = open_video(folder / f"a.{suffix}", start, 0, stride).timeline
    expected, ticks = seconds[start::stride], np.array(ticks)[start::stride]
    found = numbers_and_seconds(still(timeline), folder)
    rounding = 1.01e-3  # of the containers, which omni undoes
    np.testing.assert_allclose(found["csv"][1], expected, atol=rounding)
    np.testing.assert_allclose(found["csv"][1], ticks / float(rate), atol=1e-5)
    np.testing.assert_allclose(found["aftereffects"][1], ticks / float(rate), atol=1e-4)
    assert found["csv"][0] == found["nuke"][0] == ticks.tolist()
    assert found["equalizer"][0] == found["blender"][0] == (ticks + 1).tolist()
    assert found["deeplabcut"][0] == decoded[start::stride].tolist()


def test_a_phone_s_frames_keep_their_own_times(tmp_path):
    seconds = np.array([0, 0.033, 0.066, 0.117, 0.15, 0.167, 0.2, 0.233, 0.284, 0.317])
    timeline = replace(Timeline.uniform(10, 30.0), seconds=seconds)
    found = numbers_and_seconds(still(timeline), tmp_path)
    np.testing.assert_allclose(found["aftereffects"][1], seconds, atol=1e-5)
    assert found["csv"][0] == list(range(10)) and found["blender"][0] == [
        1,
        2,
        3,
        5,
        6,
        7,
        8,
        10,
        11,
    ]


def test_where_the_rate_is_unknown_no_file_invents_seconds(tmp_path, caplog):
    tracks = still(Timeline.from_files([1001, 1002, 1003], ["a", "b", "c"]))
    for format in ("csv", "npz"):
        tracks.save(tmp_path / format, format=format)
    facts, _, row, *_ = (tmp_path / "csv").read_text().splitlines()
    assert json.loads(facts[2:])["fps"] is None and row.split(",")[9] == ""
    assert np.isnan(Tracks.load(tmp_path / "npz").timeline.seconds).all()
    tracks.save(tmp_path / "t.txt", format="aftereffects")
    assert "does not say its frame rate" in caplog.text
    tracks.save(tmp_path / "known", format="csv", fps=50)
    assert [row.split(",")[9] for row in (tmp_path / "known").read_text().splitlines()[2:5]] == [
        *("0.0", "0.02", "0.04")
    ]
