"""All arrays of a run are the same on any number of cores."""

import os
import subprocess
import sys

import numpy as np
import pytest
import threadpoolctl
from commands import OMNI

import omni
from benchmarks.cores.__main__ import list_differences
from omni.runtime.isolation import isolate
from scripts.synthetic.clip import make_clip

SETTINGS = """data.resolution=0 sampling.num_tracks=1200 optim.steps=3 optim.warm_start_steps=3
flow.max_gap=2 effort=full""".split()
FROM_PYTHON = f"""
import sys, omni
options = dict(config="cpu", overrides={SETTINGS}, dense=True, previews=False)
omni.optimize("clip.npy", sys.argv[1], **options)
"""
COUNTS = "PYTHON_CPU_COUNT", "OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"


def optimize(folder, cores, from_python):
    """Run omni in a process that believes in a number of cores, and return its run."""
    name = f"{cores}-{from_python}"
    options = [f"--set={setting}" for setting in SETTINGS]
    command = [
        *OMNI,
        "optimize",
        "clip.npy",
        "-o",
        name,
        "--config=cpu",
        "--dense",
        "--no-previews",
    ]
    command = [sys.executable, "-c", FROM_PYTHON, name] if from_python else [*command, *options]
    variables = os.environ | dict.fromkeys(COUNTS, str(cores)) | {"MKL_DYNAMIC": "FALSE"}
    subprocess.run(command, cwd=folder, env=variables, check=True)
    return folder / name


@pytest.fixture(scope="module")
def on_one_core(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cores")
    np.save(folder / "clip.npy", make_clip("demo", 8, (96, 128)).video)
    return optimize(folder, 1, from_python=False)


@pytest.mark.parametrize(
    "cores, from_python",
    [
        (2, False),
        (8, True),
        pytest.param(8, False, marks=pytest.mark.slow),
        pytest.param(2, True, marks=pytest.mark.slow),
    ],
)
def test_all_arrays_are_identical(on_one_core, cores, from_python):
    run = optimize(on_one_core.parent, cores, from_python)
    assert omni.Tracks.load(run / "dense.npz").visible.mean() > 0.5
    assert list_differences(on_one_core, run) == []


def test_a_public_call_has_one_thread_of_blas_and_gives_the_others_back():
    def count_threads():
        libraries = threadpoolctl.ThreadpoolController().select(user_api="blas")
        return {library["num_threads"] for library in libraries.info()}

    isolate(count_threads)()  # loads all of them
    with threadpoolctl.threadpool_limits(2, "blas"):
        before = count_threads()
        assert isolate(count_threads)() == {1} and count_threads() == before >= {2}
