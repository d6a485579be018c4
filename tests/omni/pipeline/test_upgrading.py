"""An upgrade repeats stages only when a run is processed, and never makes a result worse."""

import logging
import os
import shutil
from contextlib import chdir
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.storage.releases import list_earlier_long_track_keys
from omni.storage.stage import FIT, LONG_TRACKS

SETTINGS = """threads=1 flow.workers=1 data.resolution=32 sampling.num_tracks=100 model.window=4
optim.steps=2 optim.warm_start_steps=2 output.render_side=16""".split()
POINT = [[0, 16, 30]]


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """A run of two windows, with all outputs."""
    folder = tmp_path_factory.mktemp("project")
    with chdir(folder):
        np.save("clip.npy", pan(6)[:, :32, :48].astype(np.uint8))
        omni.optimize("clip.npy", "run", config="draft", overrides=SETTINGS, dense=True, grid=8)
    return folder


@pytest.fixture(autouse=True)
def project(finished, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(shutil.copytree(finished, tmp_path / "project"))
    caplog.set_level(logging.INFO, "omni")


@pytest.fixture
def upgrade(monkeypatch):
    """Return a function that installs a release in which some stages have changed."""

    def install(*stages):
        monkeypatch.setattr(omni, "__version__", "99.0")
        for stage in stages:
            monkeypatch.setitem(vars(stage), "version", stage.version + 1)

    return install


def list_times():
    patterns = "*.npz", "*.mp4", "*.safetensors", "long_tracks/*", "tensorboard/events*"
    paths = (path for pattern in patterns for path in Path("run").glob(pattern))
    return {path.name: path.stat().st_mtime_ns for path in paths}


def list_changed(before):
    return {name for name, _ in list_times().items() ^ before.items()}


def is_refined(name="tracks.npz"):
    return omni.Tracks.load(Path("run", name)).refined


@pytest.mark.parametrize("stage", [LONG_TRACKS, FIT], ids=lambda stage: stage.name)
def test_reading_gives_the_same_tracks_and_names_the_release(stage, upgrade, caplog):
    expected = omni.load("run").tracks(POINT)
    before, old = list_times(), omni.__version__
    upgrade(stage)
    np.testing.assert_equal(omni.load("run").tracks(POINT).arrays, expected.arrays)
    assert not list_changed(before)
    assert f"version {old}" in caplog.text and "out of date" not in caplog.text


def test_processing_names_the_upgrade_once_and_repeats_only_what_has_changed(upgrade, caplog):
    before = list_times()
    upgrade(FIT)
    omni.optimize("run")
    changed = list_changed(before)
    assert {"checkpoint.safetensors", "tracks.npz", "dense.npz"} <= changed
    assert "0000.npz" not in changed and "because of the upgrade" in caplog.text
    caplog.clear()
    omni.load(omni.optimize("run"))
    assert "version" not in caplog.text


def test_a_fit_that_outlives_its_long_tracks_blames_the_upgrade(upgrade, caplog):
    upgrade(LONG_TRACKS)
    omni.track("run", previews=False)
    caplog.clear()
    omni.load("run")
    assert "out of date because of the upgrade" in caplog.text


@pytest.mark.parametrize("setting", ["seed=1", "data.resolution=24"])
def test_earlier_long_tracks_of_other_inputs_or_settings_are_not_read(setting, upgrade):
    assert run_cli("preprocess", "run", "--set", setting) == 0
    upgrade(LONG_TRACKS)
    assert not omni.load("run").long_tracks.exist()


def test_an_earlier_fit_with_other_settings_blames_these(upgrade, caplog):
    assert run_cli("preprocess", "run", "--set", "optim.steps=3") == 0
    upgrade(LONG_TRACKS)
    assert omni.load("run").long_tracks.are_earlier
    assert "inputs or settings changed" in caplog.text


@pytest.mark.parametrize("index", [0, 1, 2])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"PK")])
def test_incomplete_earlier_long_tracks_are_not_read(index, damage, upgrade):
    damage(Path(f"run/long_tracks/000{index}.npz"))
    upgrade(LONG_TRACKS)
    assert not omni.load("run").long_tracks.exist()


def test_the_current_key_is_no_earlier_one():
    run = omni.load("run")
    earlier = list_earlier_long_track_keys(run.store.keys, run.config)
    assert LONG_TRACKS.key(run.store.keys, run.config) not in earlier
    assert not run.long_tracks.are_earlier


def test_without_the_video_results_stay_until_it_returns(upgrade):
    before = list_times()
    upgrade(LONG_TRACKS)
    os.rename("clip.npy", "away.npy")
    for command in ("fit", "optimize"):
        assert run_cli(command, "run") == 0 and not list_changed(before)
    os.rename("away.npy", "clip.npy")
    omni.optimize("run")
    assert before.keys() <= list_changed(before) and is_refined() and is_refined("dense.npz")


def test_without_the_video_other_outputs_come_from_the_stored_results(upgrade):
    before = list_times()
    upgrade(LONG_TRACKS)
    os.remove("clip.npy")
    omni.optimize("run", grid=16, previews=False)
    assert list_changed(before) == {"dense.npz"} and not is_refined("dense.npz")


@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize("setting", ["optim.steps=3", "tracking.color_check=false"])
def test_refined_tracks_become_unrefined_only_with_overwrite(setting, is_upgraded, upgrade, capsys):
    before, config = list_times(), Path("run/config.yaml").read_bytes()
    if is_upgraded:
        upgrade(LONG_TRACKS)
    os.remove("clip.npy")
    command = "optimize", "run", "--set", setting, "--no-previews"
    assert run_cli(*command) == 2 and "--overwrite" in capsys.readouterr().err
    assert not list_changed(before) and Path("run/config.yaml").read_bytes() == config
    assert run_cli(*command, "--overwrite") == 0
    assert not is_refined() and not is_refined("dense.npz")


def test_unrefined_tracks_that_are_asked_for_need_no_overwrite():
    os.remove("clip.npy")
    omni.optimize("run", overrides=["tracking.refinement=false"], previews=False)
    assert not is_refined()


def test_refined_tracks_stay_if_the_frames_of_the_video_cannot_be_read(upgrade, monkeypatch):
    upgrade()
    monkeypatch.setattr("omni.tracking.original_frames.OriginalFrames.load", lambda self: False)
    with pytest.raises(omni.OmniError, match="refined"):
        omni.optimize("run")
    assert is_refined()


def test_an_export_does_not_hide_the_upgrade(upgrade, caplog):
    before, outputs = list_times(), omni.load("run").report["outputs"]
    upgrade()
    omni.export("run", "out.npz", queries=POINT)
    assert omni.load("run").report["outputs"] == outputs and not list_changed(before)
    omni.optimize("run")
    assert "tracks.npz" in list_changed(before) and "because of the upgrade" in caplog.text


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_the_advice_on_a_moved_video_works_and_tells_its_cost(is_upgraded, upgrade, caplog):
    before = list_times()
    if is_upgraded:
        upgrade()
    os.rename("clip.npy", "moved.npy")
    assert not omni.load("run").tracks(POINT).refined
    assert "omni optimize NEW_PATH" in caplog.text
    assert ("upgrades the run" in caplog.text) == is_upgraded
    omni.optimize("moved.npy", "run", config="draft", overrides=SETTINGS, dense=True, grid=8)
    assert omni.load("run").tracks(POINT).refined
    assert bool(list_changed(before)) == is_upgraded
