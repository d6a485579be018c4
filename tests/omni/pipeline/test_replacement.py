"""An interrupted command never leaves a run worse than it was."""

import os
import shutil
from contextlib import chdir
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.pipeline.plan import Plan
from omni.storage.stage import DENSE, EVIDENCE, FIT, FLOW, TRACKS

SETTINGS = """data.resolution=32 sampling.num_tracks=100 model.window=4 optim.steps=2
optim.warm_start_steps=2""".split()
OPTIONS = {"config": "draft", "overrides": SETTINGS, "dense": True, "grid": 8, "previews": False}
POINT = [[0, 16, 30]]
PREVIOUS = Path("run/.previous")


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    with chdir(folder):
        np.save("clip.npy", pan(6)[:, :32, :48].astype(np.uint8))
        tracks = omni.optimize("clip.npy", "run", **OPTIONS).tracks(POINT)
    return folder, tracks


@pytest.fixture
def before(finished, tmp_path, monkeypatch):
    """Enter a copy of a finished run of two windows, and return its tracks."""
    monkeypatch.chdir(shutil.copytree(finished[0], tmp_path / "project"))
    return finished[1]


def interrupt(stage, *options):
    """Run `omni optimize run`, and stop it when a stage is about to begin."""
    complete = Plan.complete

    def stop(plan, each, **more):
        if each is stage:
            raise KeyboardInterrupt
        complete(plan, each, **more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Plan, "complete", stop)
        assert run_cli("optimize", "run", *options) == 130


@pytest.mark.parametrize(
    "stage, options",
    [
        (FLOW, ["--frames", "1-5"]),
        (EVIDENCE, ["--set", "flow.max_gap=1"]),
        (FIT, ["--set", "seed=1"]),
        (FIT, ["--set", "optim.steps=3", "--no-dense"]),
    ],
)
def test_the_finished_results_serve_until_the_new_ones_are_complete(before, stage, options, caplog):
    interrupt(stage, *options)
    after = omni.load("run").tracks(POINT)
    np.testing.assert_equal(after.arrays, before.arrays)
    assert after.refined and "was interrupted" in caplog.text and Path("run/dense.npz").exists()
    assert run_cli("export", "run", "-o", "out.npz", "--points", "0,16,30") == 0
    np.testing.assert_equal(omni.Tracks.load("out.npz").tracks, before.tracks)

    resumed = omni.optimize("run")
    assert not PREVIOUS.exists() and Path("run/dense.npz").exists() != ("--no-dense" in options)
    fresh = omni.optimize("clip.npy", "fresh", config=resumed.config, previews=False)
    np.testing.assert_equal(resumed.tracks(POINT).arrays, fresh.tracks(POINT).arrays)


def test_the_new_results_serve_before_their_outputs_are_written(before):
    interrupt(TRACKS, "--frames", "1-5")
    assert not PREVIOUS.exists() and omni.load("run").tracks(POINT).visible.shape == (1, 5)


def test_a_second_interruption_keeps_the_last_finished_results(before):
    interrupt(FIT, "--set", "seed=1")
    interrupt(EVIDENCE, "--set", "flow.max_gap=1")
    np.testing.assert_equal(omni.load("run").tracks(POINT).arrays, before.arrays)


def test_an_open_run_and_an_application_survive_the_interruption(before):
    run = omni.load("run")
    interrupt(EVIDENCE, "--frames", "2-5")
    run.reload()
    np.testing.assert_equal(run.tracks(POINT).arrays, before.arrays)
    assert run_cli("stabilize", "run", "-o", "stable.mp4") == 0
    assert omni.load("run").store.num_frames == 6


def test_a_disk_without_links_gets_copies(before, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError

    monkeypatch.setattr(os, "link", refuse)
    interrupt(EVIDENCE, "--set", "flow.max_gap=1")
    np.testing.assert_equal(omni.load("run").tracks(POINT).arrays, before.arrays)


def test_nothing_is_set_aside_unless_a_finished_result_is_replaced(before):
    interrupt(DENSE, "--grid", "4")
    assert not PREVIOUS.exists()
    shutil.rmtree("run/long_tracks")
    interrupt(FIT)
    assert not PREVIOUS.exists()
    Path("bad.npz").write_bytes(Path("run/tracks.npz").read_bytes())
    interrupt(FLOW, "--matches", "bad.npz")
    assert not PREVIOUS.exists()


@pytest.mark.parametrize("link", ["run/store/other", "run/windows"])
def test_no_file_is_copied_from_behind_a_link(before, link):
    Path("private").mkdir()
    Path("private/secret.txt").touch()
    shutil.rmtree(link, ignore_errors=True)
    Path(link).symlink_to(Path("private").absolute())
    interrupt(EVIDENCE, "--set", "flow.max_gap=1")
    assert (
        not list(PREVIOUS.rglob("secret.txt")) and Path("private/secret.txt").stat().st_nlink == 1
    )
