"""Run the benchmark scripts on tiny inputs."""

import json
import runpy
import sys
from pathlib import Path

import pytest

from omni.preprocess.flow.raft import GPU_BATCH_PAIRS
from scripts.synthetic.clip import make_clip

pytestmark = pytest.mark.slow

BENCHMARKS = Path(__file__).resolve().parents[2] / "benchmarks"
TINY_SETTINGS = [
    f"--set={setting}"
    for setting in (
        "optim.warm_start_steps=3 optim.steps=3 optim.evaluate_every=3 threads=1 "
        "data.resolution=0 flow.workers=1 device=cpu"
    ).split()
]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Working directory with a tiny clip, in which the scripts share their cached runs."""
    folder = tmp_path_factory.mktemp("benchmarks")
    make_clip("demo", 6, (48, 64)).save_clip(folder / "tiny.npz", points=24)
    return folder


@pytest.fixture
def run_script(folder, tmp_path, monkeypatch):
    """Return a function that runs a benchmark in this process and returns its result rows."""
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(str(BENCHMARKS))
    monkeypatch.setattr("runner.SCENE_FRAMES", 8)
    monkeypatch.setattr("runner.SCENE_SIZE", (48, 64))

    def run(command, settings=TINY_SETTINGS):
        out = tmp_path / "record.json"
        monkeypatch.setattr(sys, "argv", [*command.split(), *settings, "-o", str(out)])
        runpy.run_path(str(BENCHMARKS / sys.argv[0]), run_name="__main__")
        return json.loads(out.read_text())["results"]

    return run


def test_trained_tracker_scores_each_stand_in(run_script):
    rows = run_script("trained_tracker.py --scenes shake")
    scores = {(row["tracker"], row["source"]): row.get("AJ") for row in rows}
    assert 0 < scores["none", "fused"] != scores["noisy", "fused"]
    assert any(tracker == "random" for tracker, _ in scores)


def test_kernel_benchmark_compares_both_versions(run_script):
    rows = run_script("field_kernels.py --frames 2 --points 64 --repeats 1", settings=[])
    assert len(rows) == 6 and all(row["speedup"] > 0 for row in rows)


def test_removal_scores_both_occluders(run_script):
    rows = [row for row in run_script("removal.py --data tiny.npz") if row["method"] == "omni"]
    assert {row["occluder"] for row in rows} == {"moving", "stationary"}
    assert all(row["psnr"] > 12 and row["changed outside"] == 0 for row in rows)


def test_painting_scores_paint(run_script):
    rows = run_script("painting.py --scenes cloth")
    baseline = [
        row for row in rows if (row["surface"], row["method"]) == ("object", "adjacent flow")
    ]
    assert len(baseline) == 3 and all(row["iou"] > 0.9 for row in baseline)


def test_error_bars_scores_every_quantity(run_script):
    rows = run_script("error_bars.py --scenes cloth")
    assert len({(row["filter"], row["quantity"]) for row in rows}) == 2 * 6
    assert all(0 < row["within 1"] <= row["within 2"] <= row["within 2, net"] for row in rows)


def test_measurement_finds_no_strain_in_a_static_sheet(run_script):
    (row,) = run_script("measurement.py --only static", settings=[])
    assert row["valid %"] == 100 and row["deviation 1e-4"] < 5


def test_gpu_memory_counts_the_correlation_pyramids(run_script):
    settings = ["--set=descriptors.provider=none", "--set=objects.provider=none"]
    (row,) = run_script(
        "gpu_memory.py --set flow.provider=raft --config default --frames 2 --size 480 640",
        settings,
    )
    pyramid_gb = 4 * (60 * 80) ** 2 * (1 + 1 / 4 + 1 / 16 + 1 / 64) / 1e9
    assert GPU_BATCH_PAIRS * pyramid_gb < row["RAFT"] < 4 * GPU_BATCH_PAIRS * pyramid_gb
    assert row["fit"] > 0 and row["SAM 2"] == 0


def test_both_commands_matte_blurred_legs_better_than_their_masks(run_script):
    for row in run_script("mattes.py generated gallop --work mattes", settings=[]):
        assert max(row["propagate"], row["layers"]) < 0.5 * row["hard mask"]
