"""Stated times are kept, and the videos that omni writes can be watched at any rate."""

import io
from fractions import Fraction

import av
import numpy as np
import pytest
import tifffile
from PIL import Image, ImageSequence

import omni
from omni.apps.shared.output import EditOutput
from omni.config import DataConfig
from omni.io.video.previews import write_preview
from omni.io.video.source import open_video
from omni.viz.animation import encode_animation
from tests.commands import FAST_OPTIONS, run_cli
from tests.footage import ffmpeg, pan

FRAMES = pan(5).astype(np.uint8)


def write_stack(path, **metadata):
    is_ome = path.name.endswith(".ome.tif")
    tifffile.imwrite(path, FRAMES, imagej=not is_ome, metadata={"axes": "TYX", **metadata})
    return path


def read_rate(path):
    with av.open(path) as file:
        times = [frame.time for frame in file.decode(video=0)]
    return (len(times) - 1) / (times[-1] - times[0])


@pytest.mark.parametrize(
    "unit, seconds",
    [
        *((unit, 1e-6) for unit in ("us", "usec", r"\u00B5s", r"\u03BCsec", "microseconds")),
        *(("ns", 1e-9), ("msec", 1e-3), ("MS", 1e-3), ("sec", 1), ("Seconds", 1), ("minutes", 60)),
        *(("hr", 3600), ("hours", 3600), ("day", 86_400), ("d", 86_400), ("weeks", 604_800)),
    ],
)
def test_units_of_imagej(tmp_path, caplog, unit, seconds):
    timeline = open_video(
        write_stack(tmp_path / "a.tif", finterval=250, tunit=unit, fps=7)
    ).timeline
    assert timeline.seconds[2] == pytest.approx(500 * seconds) and not caplog.records


@pytest.mark.parametrize(
    "unit, seconds",
    [("\N{MICRO SIGN}s", 1e-6), ("\N{GREEK SMALL LETTER MU}s", 1e-6), ("ds", 0.1), ("Ms", 1e6)],
)
def test_units_of_ome(tmp_path, unit, seconds):
    path = write_stack(tmp_path / "a.ome.tif", TimeIncrement=2.0, TimeIncrementUnit=unit)
    assert open_video(path).timeline.fps == pytest.approx(0.5 / seconds)


@pytest.mark.parametrize("unit", ["month", "m", "frames", "cycles"])
def test_an_unknown_unit_leaves_the_times_unknown(tmp_path, caplog, unit):
    path = write_stack(tmp_path / "a.tif", finterval=2, tunit=unit, fps=7)
    assert open_video(path, DataConfig(fps=4)).timeline.seconds[1] == 0.25 and not caplog.records
    assert np.isnan(open_video(path).timeline.seconds).all()
    assert f"'{unit}'" in caplog.text and "data.fps" in caplog.text


@pytest.mark.parametrize(
    "increment, times, expected",
    [
        ({}, [5, 15, 25, 35, 45], [0, 10, 20, 30, 40]),
        ({}, [0, 10, 20, 70, 80], [0, 10, 20, 70, 80]),
        ({"TimeIncrement": 0.01}, [0, 11, 20, 29, 40], [0, 10, 20, 30, 40]),
        ({"TimeIncrement": 0.001}, [0, 10, 20, 30, 40], [0, 10, 20, 30, 40]),
        ({"TimeIncrement": 0.01}, [0, 0, 0, 0, 0], [0, 10, 20, 30, 40]),
    ],
)
def test_the_times_of_ome_planes_overrule_a_missed_interval(tmp_path, increment, times, expected):
    planes = {"DeltaT": times, "DeltaTUnit": ["ms"] * 5}
    timeline = open_video(write_stack(tmp_path / "a.ome.tif", Plane=planes, **increment)).timeline
    assert 1000 * timeline.seconds == pytest.approx(expected) and timeline.fps == pytest.approx(100)


def test_single_tiff_images_state_their_interval(tmp_path):
    for t, frame in enumerate(FRAMES):
        metadata = {"finterval": 2, "tunit": "min"}
        tifffile.imwrite(tmp_path / f"{t}.tif", frame, imagej=True, metadata=metadata)
    assert open_video(tmp_path).timeline.seconds[1] == pytest.approx(120)


def test_stacks_of_different_rates_have_none(tmp_path, caplog):
    for number in 1, 2:
        write_stack(tmp_path / f"{number}.tif", finterval=number)
    assert np.isnan(open_video(tmp_path).timeline.fps) and "different frame rates" in caplog.text


@pytest.mark.parametrize("rate", ["90", "24000/1001", "1/2", "4000"])
@pytest.mark.parametrize("suffix", ["h264", "hevc"])
def test_a_raw_stream_has_its_own_rate(tmp_path, caplog, suffix, rate):
    path = tmp_path / f"a.{suffix}"
    ffmpeg("-f", "lavfi", "-i", f"testsrc2=s=64x48:r={rate}", "-frames:v", 4, path)
    expected = np.arange(4) / float(Fraction(rate))
    assert open_video(path).timeline.seconds == pytest.approx(expected) and not caplog.records


@pytest.mark.parametrize(
    "name, options", [("a.mjpeg", ""), ("a.hevc", "-x265-params vui-timing-info=0")]
)
def test_a_raw_stream_without_a_rate_has_none(tmp_path, name, options):
    path = tmp_path / name
    ffmpeg("-f", "lavfi", "-i", "testsrc2=s=64x48:r=90", "-frames:v", 4, *options.split(), path)
    video = open_video(path, DataConfig(frames="1-3"))
    assert len(list(video)) == 3 and np.isnan(video.timeline.seconds).all()
    EditOutput(tmp_path / "out.mp4", video).write(video.native_frames())
    assert read_rate(tmp_path / "out.mp4") == pytest.approx(24)


@pytest.mark.parametrize(
    "interval, rate", [(2 * 86_400, 5), pytest.param(1 / 4000, 24, marks=pytest.mark.slow)]
)
def test_previews_can_be_watched_and_tracks_keep_their_times(tmp_path, interval, rate):
    path, run = write_stack(tmp_path / "a.tif", finterval=interval), tmp_path / "run"
    assert run_cli("track", path, "-o", run, *FAST_OPTIONS, "--points", "0,30,40") == 0
    assert [read_rate(run / name) for name in ("overlay.mp4", "plate.mp4")] == pytest.approx(
        [rate] * 2
    )
    assert omni.Tracks.load(run / "chains.npz").timeline.seconds[1] == pytest.approx(interval)


def test_animations_are_neither_too_fast_for_browsers_nor_too_slow(tmp_path):
    def list_durations(file):
        return {frame.info["duration"] for frame in ImageSequence.Iterator(Image.open(file))}

    frames = [np.full((8, 8, 3), t % 256, np.uint8) for t in range(900)]
    write_preview(tmp_path / "a.gif", frames[:6], 60, np.arange(6))
    assert list_durations(tmp_path / "a.gif") == {20}
    assert list_durations(io.BytesIO(encode_animation(frames[:6], 6, 60))) == {20}
    assert list_durations(io.BytesIO(encode_animation(frames, 900, 5))) == {1000}


@pytest.mark.parametrize("suffix", ["mp4", "mov", "mkv", "webm"])
@pytest.mark.parametrize("fps, rate", [(1 / 86_400, 5), (2, 2), (125, 125), (1e6, 24)])
def test_edited_stacks_play_at_a_useful_rate(tmp_path, caplog, suffix, fps, rate):
    video = open_video(write_stack(tmp_path / "a.tif"), DataConfig(fps=fps))
    EditOutput(tmp_path / f"out.{suffix}", video).write(video.native_frames())
    assert read_rate(tmp_path / f"out.{suffix}") == pytest.approx(rate, rel=0.01)
    assert ("plays at" in caplog.text) == (rate != fps)


@pytest.mark.parametrize(
    "fps, suffix, rate",
    [("4000", "mp4", 4000), ("4000", "mkv", 24), ("1/600", "mp4", 1 / 600), ("1/86400", "mp4", 5)],
)
def test_edited_videos_keep_any_rate_that_their_format_holds(tmp_path, fps, suffix, rate):
    path = tmp_path / "a.y4m"
    ffmpeg(
        "-f", "lavfi", "-i", f"testsrc=s=64x48:r={fps}", "-frames:v", 9, "-pix_fmt", "gray", path
    )
    video = open_video(path)
    EditOutput(tmp_path / f"out.{suffix}", video, codec="h264").write(video.native_frames())
    assert read_rate(tmp_path / f"out.{suffix}") == pytest.approx(rate, rel=0.01)


@pytest.mark.parametrize(
    "numbers, is_whole",
    [((0, 2), False), ((1, 2, 4), False), ((0, 2, 4), False), ((1, 2), True), ((0, 5, 10), True)],
)
def test_times_do_not_run_on_across_a_missing_stack(tmp_path, caplog, numbers, is_whole):
    for number in numbers:
        write_stack(tmp_path / f"r_{number}.tif", finterval=1)
    seconds = open_video(tmp_path).timeline.seconds
    np.testing.assert_array_equal(seconds, np.arange(len(seconds)) if is_whole else np.nan)
    for words in "may lack a stack between", "data.fps":
        assert (words in caplog.text) != is_whole


@pytest.mark.parametrize("interval", [{}, {"TimeIncrement": 1}], ids=str)
@pytest.mark.parametrize(
    "starts, expected",
    [((3, 13, 23), (0, 10, 20)), ((0, 5, 10),) * 2, ((0, 0, 0), (0, 5, 10)), ((0, 20, 10), None)],
)
def test_joined_stacks_keep_their_stated_times(tmp_path, caplog, starts, expected, interval):
    for number, start in enumerate(starts):
        planes = {"DeltaT": list(range(start, start + 5))}
        write_stack(tmp_path / f"r_{number}.ome.tif", Plane=planes, **interval)
    seconds = np.add.outer(expected, range(5)).ravel() if expected else np.nan
    np.testing.assert_array_equal(open_video(tmp_path).timeline.seconds, seconds)
    assert ("times are unknown" in caplog.text) == (expected is None)


@pytest.mark.parametrize("suffix", ["m1v", "mpg"])
def test_mpeg1_has_even_times(tmp_path, caplog, suffix):
    path = tmp_path / f"a.{suffix}"
    ffmpeg("-f", "lavfi", "-i", "testsrc2=s=64x48:r=25", "-frames:v", 6, "-c:v", "mpeg1video", path)
    timeline = open_video(path).timeline
    np.testing.assert_allclose(timeline.seconds, np.arange(6) / 25)
    assert timeline.numbers.tolist() == list(range(6)) and not caplog.records
