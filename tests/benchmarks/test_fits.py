"""Benchmarks of the fit from a clip to a table, on one that takes seconds."""

import json
import runpy
import sys
from pathlib import Path

import pytest

from omni.evaluation.synthetic.clip import make_clip

FOLDER = Path(__file__).resolve().parents[2] / "benchmarks"
SETTINGS = "optim.steps=3 optim.evaluate_every=3 model.hidden=8 sampling.pairs=4 threads=1"
TINY = [
    f"--set={setting}"
    for setting in f"{SETTINGS} data.resolution=0 flow.workers=1 device=cpu".split()
]

CLIP = object()
"""The clip's path among arguments."""


@pytest.fixture
def record_of(tmp_path, monkeypatch):
    """Runs a script on a tiny clip that stands where CLIP does; returns its JSON."""

    def call(script, num_frames, size, points, *arguments):
        clip = tmp_path / "tiny.npz"
        make_clip("demo", num_frames, size).save_clip(clip, points=points)
        monkeypatch.syspath_prepend(str(FOLDER))
        out = tmp_path / "record.json"
        command = [script, *(str(clip) if a is CLIP else a for a in arguments)]
        command += ["--runs", str(tmp_path / "runs"), "-o", str(out)]
        monkeypatch.setattr(sys, "argv", command)
        runpy.run_path(str(FOLDER / script), run_name="__main__")
        return json.loads(out.read_text())

    return call


@pytest.mark.slow
def test_every_variant_is_fitted_and_scored(record_of, capsys):
    record = record_of("ablation.py", 6, (48, 64), 24, "--data", CLIP, *TINY)
    rows = {row["method"]: row for row in record["results"]}
    assert len(rows) == 10 and all(0 < row["delta_avg"] <= 1 for row in rows.values())
    assert "| mean | free-form |" in capsys.readouterr().out
    full = rows["full"]
    assert 0 < full["field delta_avg"] <= 1 and full["field delta_avg"] != full["delta_avg"]
    assert full["hidden"] > 0 and full["psnr"] > 5


@pytest.mark.slow
@pytest.mark.parametrize("script, rows", [("pins.py", 2), ("oracle.py", 4), ("dense.py", 3)])
def test_every_benchmark_scores_a_clip(record_of, capsys, script, rows):
    record = record_of(script, 9, (48, 64), 24, "--data", CLIP, *TINY)
    assert len(record["results"]) == rows and "| mean |" in capsys.readouterr().out
