"""The names in a file of queries reach the tracks of every command, and its errors."""

import shutil
from contextlib import chdir
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.io.tracks.queries import read_queries
from omni.tracking.edits.edit import Edit

SETTINGS = """threads=1 flow.workers=1 data.resolution=32 sampling.num_tracks=100
optim.steps=2 optim.warm_start_steps=2""".split()
TABLE = "name,t,y,x\n#1,0,16,30\n,0,10,10\n"


@pytest.fixture(scope="module")
def tracked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    with chdir(folder):
        np.save("clip.npy", pan(4)[:, :32, :48].astype(np.uint8))
        Path("q.csv").write_text(TABLE)
        options = {"config": "draft", "overrides": SETTINGS, "previews": False}
        omni.track("clip.npy", "run", queries="q.csv", **options)
    return folder


@pytest.fixture(autouse=True)
def project(tracked, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(tracked, tmp_path / "project"))


def read_names(path):
    return read_queries(path)[1]


def test_the_tracks_of_a_run_have_the_names():
    omni.optimize("run")
    assert read_names("run/chains.npz") == read_names("run/tracks.npz") == ["#1", ""]


@pytest.mark.parametrize(("name", "expected"), [("nose", ["nose", ""]), ("", None)])
def test_renaming_a_point_changes_only_its_name(name, expected):
    before = omni.Tracks.load("run/chains.npz")
    Path("q.csv").write_text(TABLE.replace("#1", name))
    Path("clip.npy").unlink()  # new tracks would not be refined
    omni.track("run")
    assert read_names("run/chains.npz") == expected
    assert omni.Tracks.load("run/chains.npz").to_bytes() == before.with_names(expected).to_bytes()
    written = Path("run/chains.npz").stat().st_mtime_ns
    omni.track("run")
    assert Path("run/chains.npz").stat().st_mtime_ns == written


def test_names_survive_an_export_and_a_conversion():
    assert run_cli("export", "run", "--queries", "q.csv", "-o", "e.npz") == 0
    assert run_cli("convert", "e.npz", "-o", "e.csv") == 0
    assert read_names("e.csv") == ["#1"] * 4 + ["track_1"] * 4


def test_corrections_name_the_points_that_the_file_does_not():
    edits = omni.load("run").edits
    edits.add(Edit("name", (0, 16, 30), text="nose"), Edit("name", (0, 10, 10), text="ear"))
    assert run_cli("export", "run", "--queries", "q.csv", "-o", "e.npz") == 0
    assert read_names("e.npz") == ["#1", "ear"]


@pytest.mark.parametrize(
    "command", ["track run", "export run -o e.csv", "measure run -o m.csv", "baseline run -o b.npz"]
)
def test_a_point_outside_the_frame_is_named_with_its_row(command, capsys):
    Path("out.csv").write_text(f"{TABLE}\ntail,0,2500,30\n")
    assert run_cli(*command.split(), "--queries", "out.csv") == 2
    error = capsys.readouterr().err
    assert "out.csv, row 5" in error and "'tail'" in error and "outside the frame" in error


def test_a_point_of_an_npz_file_is_named_with_its_index():
    np.savez("q.npz", query_points=[[0, 5, 5], [9, 5, 5]], point_names=["nose", "tail"])
    with pytest.raises(omni.OmniError, match=r"q\.npz: query 1 'tail' .* time range"):
        omni.load("run").queries("q.npz")
