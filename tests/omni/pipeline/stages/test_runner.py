"""A stage that is only declared is stored, skipped, resumed and reported."""

import os
import shutil
import subprocess
import sys
from subprocess import PIPE

import numpy as np
import pytest
from sliding_square import make_video

import omni
from omni.pipeline.stages.runner import run_stage
from omni.storage.report import read_report, record_stage
from omni.storage.stage import FIT, FRAMES, Stage
from omni.storage.store import Store

BRIGHTNESS = Stage("brightness", inputs=(FRAMES,), settings=("seed",))


def measure_brightness(window, config, device):
    return {"mean": window.frames.mean((1, 2, 3)), "nonce": np.frombuffer(os.urandom(8), np.uint8)}


@pytest.fixture
def store(write_store, tmp_path):
    return write_store(tmp_path / "run", *make_video(6))


def run(store, *settings, stage=BRIGHTNESS):
    """Return the results of the windows 0-3 and 2-5."""
    config = omni.load_config("cpu", ["model.window=4", "threads=1", "device=cpu", *settings])
    results = run_stage(stage, measure_brightness, store, config)
    return [results.read(index) for index in range(len(results.windows))]


def list_recomputed(before, after):
    return [k for k in range(2) if (before[k]["nonce"] != after[k]["nonce"]).any()]


def test_results_are_stored_and_reported(store):
    np.testing.assert_allclose(run(store)[1]["mean"], make_video(6)[0][2:].mean((1, 2, 3)))
    assert read_report(store.run)["stages"]["brightness"]["windows"] == [[0, 3], [2, 5]]


def test_only_declared_inputs_and_settings_outdate_a_result(store, tmp_path):
    first = run(store)
    moved = Store.open(shutil.copytree(store.run, tmp_path / "moved", copy_function=shutil.copy))
    moved.manifest["stages"]["flow"]["key"] = "other"
    assert list_recomputed(first, run(moved, "optim.steps=7")) == []
    assert list_recomputed(first, run(store, "seed=1")) == [0, 1]
    moved.manifest["stages"]["frames"]["key"] = "other"
    assert list_recomputed(first, run(moved)) == [0, 1]


def test_a_change_reaches_every_later_stage(store):
    stage = Stage("after_fit", inputs=(FIT,))
    first = run(store, stage=stage)
    assert list_recomputed(first, run(store, "optim.checkpoint_seconds=1", stage=stage)) == []
    assert list_recomputed(first, second := run(store, "sampling.tracker=chains", stage=stage))
    (store.run / "matches.npz").write_bytes(b"other tracks")
    assert list_recomputed(second, run(store, "sampling.tracker=chains", stage=stage))


def test_only_the_missing_window_is_computed(store):
    first = run(store)
    (store.run / "brightness" / "0001.npz").unlink()
    assert list_recomputed(first, run(store)) == [1]


@pytest.mark.parametrize("arrays", [{"times": np.ones(4)}, {"names": np.array(["a"])}])
def test_arrays_that_would_not_be_read_back_are_refused(store, arrays):
    with pytest.raises(ValueError, match=next(iter(arrays))):
        run_stage(BRIGHTNESS, lambda *_: arrays, store, omni.load_config("cpu"))


def test_cpu_time_includes_other_processes(tmp_path):
    busy = "import time\nwhile time.process_time() < 0.5: pass\nprint(flush=True)\ninput()"
    with subprocess.Popen(
        [sys.executable, "-c", "input()\n" + busy], stdin=PIPE, stdout=PIPE
    ) as job:
        with record_stage(tmp_path, "work"):
            job.stdin.write(b"\n")
            job.stdin.flush()
            job.stdout.readline()
        job.communicate(b"\n")
    assert read_report(tmp_path)["stages"]["work"]["cpu_seconds"] > 0.3
