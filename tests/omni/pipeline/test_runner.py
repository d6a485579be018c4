"""The declarations drive the stages, and the recipe of `docs/architecture.md` adds one."""

import re
import sys
import threading
from contextvars import ContextVar
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.pipeline import preprocess_video
from omni.pipeline.arrays import StoreArray
from omni.pipeline.plan import Plan
from omni.pipeline.task import Task
from omni.storage import stage as declarations
from omni.storage.partial import PartialStage
from omni.storage.recipe import Stage
from omni.storage.stage import list_stages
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


def optimize(overrides=(), **options):
    steps = "optim.steps=2", "optim.warm_start_steps=2", "output.render_side=16"
    overrides = [*(overrides or SETTINGS), *steps]
    return omni.optimize("clip.npy", "run", config="draft", overrides=overrides, **options)


def test_every_stage_has_a_plan_and_follows_its_inputs():
    stages = list_stages()
    for index, stage in enumerate(stages):
        assert set(stage.prepared_after) <= set(stage.sources) <= set(stages[:index])
        assert callable(resolve_name(stage.plan))


def test_a_stage_reads_no_array_that_it_has_not_declared(monkeypatch):
    reading, reads = ContextVar("reading", default=None), set()
    fill, read_array = Plan.complete, Store.read_array

    def complete(plan, stage, **options):
        token = reading.set(stage)
        fill(plan, stage, **options)
        reading.reset(token)

    monkeypatch.setattr(Plan, "complete", complete)
    monkeypatch.setattr(Store, "check", lambda store: None)
    monkeypatch.setattr(
        Store, "read_array", lambda s, name: reads.add((reading.get(), name)) or read_array(s, name)
    )
    optimize(
        dense=True, overrides=["data.resolution=24", "flow.chain=true", "flow.pairs=exhaustive"]
    )
    undeclared = {
        (stage.name, name)
        for stage, name in reads
        if stage and name not in {each.name for each in (stage, *stage.sources)}
    }
    assert len(reads) > 20 and not undeclared


def test_the_shape_of_a_stage_may_follow_from_an_input(monkeypatch):
    def plan(job, keys):
        def write(stage, bar):
            for k, (source, target) in enumerate(job.store.pairs):
                stage.arrays["gaps"][k] = target - source
                stage.mark_done(k)

        count = len(job.store.pairs) if job.store.has("flow") else 0
        return Task(StoreArray((count,), np.int8), write)

    monkeypatch.setattr(declarations, "plan_gaps", plan, raising=False)
    stage = Stage("gaps", (declarations.FLOW,), plan="omni.storage.stage:plan_gaps")
    monkeypatch.setattr(declarations, "GAPS", stage, raising=False)
    for max_gap, count in (1, 6), (4, 10):
        assert "gaps" in preprocess(f"flow.max_gap={max_gap}", "flow.key_frame_motion=0")
        gaps = Store("run").read_array("gaps")
        assert len(gaps) == count and np.array_equal(gaps, np.diff(Store("run").pairs)[:, 0])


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


def test_an_added_output_follows_the_queries_and_the_corrections(add_stage, caplog):
    add_stage("REACH")
    preprocess()
    assert not Path("run/reach.txt").exists()
    optimize(queries=[(0, 10, 20)], previews=False)
    assert np.loadtxt("run/reach.txt", ndmin=1).shape == (1,)
    written = Path("run/reach.txt").stat().st_mtime_ns
    omni.optimize("run")
    assert Path("run/reach.txt").stat().st_mtime_ns == written
    assert run_cli("edit", "run", "--pin", "0,20,30:2,20,28") == 0
    omni.fit("run")
    assert "reach.txt is out of date" in caplog.text
    omni.optimize("run")
    assert np.loadtxt("run/reach.txt").shape == (2,)


@pytest.fixture
def add_probe(monkeypatch):
    """Return a function that declares a stage on the frames, whose `write` only calls `work`."""
    monkeypatch.setitem(sys.modules, "probes", module := ModuleType("probes"))

    def add(name, work):
        setattr(module, name, lambda job, keys: Task(StoreArray((1,)), lambda *_: work()))
        stage = Stage(name, (declarations.FRAMES,), plan=f"probes:{name}")
        monkeypatch.setattr(declarations, name.upper(), stage, raising=False)

    return add


def test_stages_that_are_ready_run_at_once(add_probe):
    barrier = threading.Barrier(2, timeout=30)
    add_probe("first", barrier.wait)
    add_probe("second", barrier.wait)
    assert {"first", "second"} <= preprocess("threads=3")


@pytest.mark.parametrize("threads", [1, 3])
def test_the_error_of_an_early_stage_comes_in_its_turn(add_probe, threads):
    def fail():
        raise omni.OmniError("broken")

    add_probe("broken", fail)
    with pytest.raises(omni.OmniError, match="broken"):
        preprocess_video(
            "clip.npy", "run", config="draft", overrides=[*SETTINGS, f"threads={threads}"]
        )
    assert Store("run").pending == {"broken"}
