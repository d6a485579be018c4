"""Inputs are validated before anything is written, and runs never overwrite each other."""

import numpy as np
import pytest
from commands import FAST_OPTIONS, run_cli, write_clip
from PIL import Image

from omni.cli import main
from omni.io.tracks.api import Tracks
from omni.pipeline.videos import default_folder


@pytest.fixture(autouse=True)
def work_in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_run_folder_is_named_after_the_path():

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
    "arguments, message",
    [
        (["nothere.mp4"], "nothere.mp4 does not exist"),
        (["a/*.mov"], "does not exist"),
        (["clip.mp4", "--masks", "missing"], "missing does not exist"),
        (["clip.mp4", "--queries", "q.npz"], "lies outside the time"),
        (["clip.mp4", "--points", "0,5,5", "--region", "8,8,16,16"], "outside the region"),
        (["clip.mp4", "--frames", "90-99"], "has frames 0 to 3"),
        (["clip.mp4", "--set", "data.nothing=1"], "nothing"),
    ],
)
def test_invalid_input_creates_no_files(tmp_path, arguments, message, capsys):

    write_clip(tmp_path / "clip.mp4")
    np.savez(tmp_path / "q.npz", query_points=np.array([[99.0, 5, 5]]))
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(SystemExit, match="2"):
        main(["track", *arguments, *FAST_OPTIONS])
    assert message in capsys.readouterr().err
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.slow
def test_other_video_is_rejected_and_modified_video_is_tracked_again(tmp_path, capsys):
    first = write_clip(tmp_path / "a" / "clip.mp4", 1)
    second = write_clip(tmp_path / "b" / "clip.mp4", 2)
    run = ["-o", "run", *FAST_OPTIONS]
    assert run_cli("track", first, *run) == 0
    before = (tmp_path / "run" / "chains.npz").read_bytes()
    assert run_cli("track", second, *run) == 2
    assert "holds the run of another video" in capsys.readouterr().err
    assert (tmp_path / "run" / "chains.npz").read_bytes() == before
    first.write_bytes(second.read_bytes())
    assert run_cli("track", first, *run) == 0
    assert run_cli("track", second, "-o", "other", *FAST_OPTIONS) == 0
    results = [(tmp_path / name / "chains.npz").read_bytes() for name in ("run", "other")]
    assert results[0] == results[1] != before


def test_tracks_record_frame_numbers_names_and_times(tmp_path):

    (tmp_path / "plate").mkdir()
    rng = np.random.default_rng(0)
    texture = np.kron(rng.integers(0, 255, (4, 9, 3), np.uint8), np.ones((12, 12, 1), np.uint8))
    for t in range(6):
        frame = texture[:, 2 * t : 2 * t + 64]
        Image.fromarray(frame).save(tmp_path / "plate" / f"shot.{1001 + t}.png")
    selected = ["--frames", "1002-1006x2", "-o", "run", "--set", "data.fps=24"]
    assert run_cli("track", "plate", *selected, *FAST_OPTIONS) == 0
    timeline = Tracks.load(tmp_path / "run" / "chains.npz").timeline
    assert timeline.numbers.tolist() == [1002, 1004, 1006] and timeline.times.tolist() == [0, 1, 2]
    assert timeline.names.tolist() == [f"shot.{n}.png" for n in (1002, 1004, 1006)]
    np.testing.assert_allclose(timeline.seconds, np.array([1, 3, 5]) / 24)
