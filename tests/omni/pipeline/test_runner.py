"""The declarations drive the stages, and the recipe of `docs/architecture.md` adds one."""

import logging
import re
import sys
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.storage import stage as declarations
from omni.storage.partial import PartialStage
from omni.storage.results import ArrayFile
from omni.storage.stage import LONG_TRACKS, Stage, list_stages
from omni.storage.store import Store

ARCHITECTURE = Path(__file__).parents[3] / "docs" / "architecture.md"
SETTINGS = "data.resolution=24", "flow.max_gap=1", "sampling.num_tracks=50"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    frames = pan(4)[:, :32, :48].astype(np.uint8)
    frames[2] //= 2
    np.save("clip.npy", frames)


@pytest.fixture
def add_stage(monkeypatch):
    """Return a function that installs the two code blocks of a recipe, and returns its stage."""
    recipe = ARCHITECTURE.read_text(encoding="utf-8").split("## Add a stage")[1]
    blocks = re.findall(r"```python\n(.*?)```", recipe, re.DOTALL)

    def install(name):
        code, declaration = (block for block in blocks if name.lower() in block)
        names = dict(vars(declarations))
        exec(declaration, names)
        monkeypatch.setattr(declarations, name, names[name], raising=False)
        module = ModuleType(re.match(r"# (\S+)\.py", code)[1].replace("/", "."))
        exec(code, vars(module))
        monkeypatch.setitem(sys.modules, module.__name__, module)
        return names[name]

    return install


def preprocess(*settings):
    """Run the command, and return the stages whose arrays it has written."""

    def list_times():
        return {(path.stem, path.stat().st_mtime_ns) for path in Path("run/store").glob("*.npy")}

    before = list_times()
    options = [part for setting in (*SETTINGS, *settings) for part in ("--set", setting)]
    assert run_cli("preprocess", "clip.npy", "-o", "run", "--config", "draft", *options) == 0
    return {name for name, _ in list_times() - before}


def test_every_function_exists_and_follows_its_inputs():
    stages = list_stages()
    for index, stage in enumerate(stages):
        assert not set(stage.inputs) - set(stages[:index])
        assert not (stage.plan and (stage.run or any(other.run for other in stage.inputs)))
        if function := stage.plan or stage.run:
            assert callable(resolve_name(function))


def test_an_added_stage_runs_only_when_it_is_out_of_date(add_stage, monkeypatch):
    assert preprocess() == {"frames", "flow", "evidence", "effort"}
    tracks_key = declarations.TRACKS.key(Store("run").keys, omni.Config())
    stage = add_stage("SHARPNESS")
    assert preprocess() == {"sharpness"}
    run = omni.load("run")
    sharpness = run.store.read_array("sharpness")
    assert sharpness[2] == pytest.approx(sharpness[1] / 4, rel=0.3) and sharpness.all()
    assert "sharpness" in run.report["preprocessing"]
    assert declarations.TRACKS.key(run.store.keys, omni.Config()) == tracks_key

    assert preprocess() == set()
    assert preprocess("flow.cycle_threshold=1") == {"evidence", "effort"}
    assert "sharpness" in preprocess("flow.cycle_threshold=1", "data.resolution=16")
    monkeypatch.setitem(vars(stage), "version", 2)
    assert preprocess("flow.cycle_threshold=1", "data.resolution=16") == {"sharpness"}


def test_an_added_stage_resumes(add_stage, monkeypatch):
    preprocess()
    add_stage("SHARPNESS")
    mark_done = PartialStage.mark_done
    marked = []

    def interrupt_once(stage, item):
        marked.append(item)
        if len(marked) == 3:
            raise omni.OmniError("interrupted")
        mark_done(stage, item)

    monkeypatch.setattr(PartialStage, "mark_done", interrupt_once)
    assert run_cli("preprocess", "run") == 2 and Store("run").pending == {"sharpness"}
    assert preprocess() == {"sharpness"} and marked == [0, 1, 2, 2, 3]


def test_an_added_later_stage_receives_the_results_of_earlier_ones(monkeypatch, caplog):
    def count_tracks(inputs, run, results):
        file = ArrayFile(run.folder / "count.npz", stage.key(run.store.keys, run.config))
        file.save({"count": np.array(len(results[LONG_TRACKS].read(run.store.span).xy))})

    stage = Stage("count", (LONG_TRACKS,), run="counting:count_tracks", title="counting")
    monkeypatch.setitem(sys.modules, "counting", module := ModuleType("counting"))
    module.count_tracks = count_tracks
    monkeypatch.setattr(declarations, "COUNT", stage, raising=False)
    preprocess()
    assert not Path("run/count.npz").exists()
    caplog.set_level(logging.INFO, "omni")
    run = omni.track("run", previews=False)
    assert np.load("run/count.npz")["count"] == len(run.long_tracks.read(run.store.span).xy) > 0
    assert "5/5 counting" in caplog.text


def test_an_added_stage_follows_the_queries_and_the_corrections(add_stage):
    add_stage("REACH")
    preprocess()
    omni.track("run", previews=False)
    omni.track("run", queries=[(0, 10, 20)], previews=False)
    assert np.load("run/store/reach.npz")["reach"].shape == (1,)
    assert run_cli("edit", "run", "--pin", "0,20,30:2,20,28") == 0
    omni.track("run", previews=False)
    assert np.load("run/store/reach.npz")["reach"].shape == (2,)
