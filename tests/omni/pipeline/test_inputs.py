"""Inputs are checked before anything is written, and no run takes another one's place."""

import subprocess
import sys

import numpy as np
import pytest

from omni.cli import main
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video
from omni.pipeline.inputs import default_folder

OMNI = [sys.executable, "-m", "omni.cli"]
QUICK = ["--config", "cpu", "--set", "flow.max_gap=1", "--set", "data.resolution=32"]


def write_clip(path, seed=0, count=4):
    path.parent.mkdir(parents=True, exist_ok=True)
    noise = np.random.default_rng(seed).integers(0, 255, (4, 6, 3), np.uint8)
    frame = np.kron(noise, np.ones((12, 12, 1), np.uint8))
    write_video(path, (np.roll(frame, 2 * t, axis=1) for t in range(count)), 24.0)
    return path


def omni(*arguments, folder):
    command = [*OMNI, *map(str, arguments)]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True)


def test_a_run_folder_is_named_after_the_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for video, name in {
        "clip.mp4": "clip",
        "a/clip.mov": "a-clip",
        "b/clip.mov": "b-clip",
        "shots/010/plate.####.exr": "shots-010-plate",
        "/data/films/one.mkv": "films-one",
        "a/*.mov": "a",
    }.items():
        assert default_folder(video, None).as_posix() == f"runs/{name}"


@pytest.mark.parametrize(
    "arguments, told",
    [
        (["nothere.mp4"], "nothere.mp4 does not exist"),
        (["a/*.mov"], "does not exist"),
        (["clip.mp4", "--masks", "none"], "none does not exist"),
        (["clip.mp4", "--queries", "q.npz"], "lies outside the time"),
        (["clip.mp4", "--points", "0,5,5", "--region", "8,8,16,16"], "outside the region"),
        (["clip.mp4", "--frames", "90-99"], "has frames 0 to 3"),
        (["clip.mp4", "--set", "data.nothing=1"], "nothing"),
    ],
)
def test_what_fails_before_it_began_leaves_nothing_behind(
    tmp_path, arguments, told, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    write_clip(tmp_path / "clip.mp4")
    np.savez(tmp_path / "q.npz", query_points=np.array([[99.0, 5, 5]]))
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(SystemExit, match="2"):
        main(["track", *arguments, *QUICK])
    assert told in capsys.readouterr().err
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.slow
def test_a_run_of_another_video_is_refused_and_an_edited_video_is_tracked_anew(tmp_path):
    first = write_clip(tmp_path / "a" / "clip.mp4", 1)
    second = write_clip(tmp_path / "b" / "clip.mp4", 2)
    run = ["-o", "run", *QUICK]
    assert omni("track", first, *run, folder=tmp_path).returncode == 0
    before = (tmp_path / "run" / "chains.npz").read_bytes()
    refused = omni("track", second, *run, folder=tmp_path)
    assert refused.returncode == 2 and "holds the run of another video" in refused.stderr
    assert (tmp_path / "run" / "chains.npz").read_bytes() == before
    first.write_bytes(second.read_bytes())
    assert omni("track", first, *run, folder=tmp_path).returncode == 0
    assert omni("track", second, "-o", "other", *QUICK, folder=tmp_path).returncode == 0
    again = [(tmp_path / name / "chains.npz").read_bytes() for name in ("run", "other")]
    assert again[0] == again[1] != before


@pytest.mark.slow
def test_results_carry_the_numbers_names_and_times_of_their_frames(tmp_path):
    from PIL import Image

    (tmp_path / "plate").mkdir()
    rng = np.random.default_rng(0)
    picture = np.kron(rng.integers(0, 255, (4, 9, 3), np.uint8), np.ones((12, 12, 1), np.uint8))
    for t in range(6):
        frame = picture[:, 2 * t : 2 * t + 64]
        Image.fromarray(frame).save(tmp_path / "plate" / f"shot.{1001 + t}.png")
    selected = ["--frames", "1002-1006x2", "-o", "run", "--set", "data.fps=24"]
    result = omni("track", "plate", *selected, *QUICK, folder=tmp_path)
    assert result.returncode == 0, result.stderr
    timeline = Tracks.load(tmp_path / "run" / "chains.npz").timeline
    assert timeline.numbers.tolist() == [1002, 1004, 1006] and timeline.times.tolist() == [0, 1, 2]
    assert timeline.names.tolist() == [f"shot.{n}.png" for n in (1002, 1004, 1006)]
    np.testing.assert_allclose(timeline.seconds, np.array([1, 3, 5]) / 24)
