"""Run the benchmark scripts on tiny inputs."""

import json
import runpy
import sys
from pathlib import Path

import pytest

from omni.evaluation.synthetic.clip import make_clip

pytestmark = pytest.mark.slow

BENCHMARKS = Path(__file__).resolve().parents[2] / "benchmarks"
TINY_SETTINGS = [
    f"--set={setting}"
    for setting in (
        "optim.steps=3 optim.evaluate_every=3 sampling.pairs=4 threads=1 "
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


def test_ablation_scores_every_variant(run_script, capsys):
    rows = {row["method"]: row for row in run_script("ablation.py --data tiny.npz")}
    assert len(rows) == 10 and all(0 < row["AJ"] <= 1 for row in rows.values())
    assert "| mean | frozen opacity |" in capsys.readouterr().out
    assert 0 < rows["full"]["field AJ"] <= 1 and rows["full"]["psnr"] > 15
    for variant in "frozen opacity", "no photometric", "no flow", "no mining":
        assert rows[variant]["psnr"] != rows["full"]["psnr"], "each variant is fitted anew"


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
    assert [row["quantity"] for row in rows] == ["position", "speed", "distance", "angle"]
    assert all(0 < row["within 1"] <= row["within 2"] <= 1 for row in rows)


def test_measurement_finds_no_strain_in_a_static_sheet(run_script):
    (row,) = run_script("measurement.py --only static", settings=[])
    assert row["valid %"] == 100 and row["deviation 1e-4"] < 5


def test_gpu_check_agrees_with_itself_on_the_cpu(run_script):
    first, second = run_script("gpu.py --device cpu --frames 4 --size 48 64")
    assert first["held-out error px"] == second["held-out error px"] > 0


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_memory_benchmark_completes_an_export(run_script):
    (row,) = run_script("memory.py --frames 4 --size 48 64 --grid 8")
    assert row["exit_code"] == 0 and 0 < row["anonymous_gb"] <= row["peak_gb"]
