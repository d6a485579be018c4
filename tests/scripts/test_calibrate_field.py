"""Calibration of the sigma of the field."""

import ast
import runpy
import sys
from pathlib import Path

import numpy as np
import pytest

import omni
from omni.geometry.coords import inside

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"


@pytest.fixture
def load_script(monkeypatch):
    monkeypatch.syspath_prepend(str(SCRIPTS))
    return lambda: runpy.run_path(str(SCRIPTS / "calibrate_field.py"))


def test_coefficients_of_gaussian_errors_are_recovered(load_script):
    script, rng, expected = load_script(), np.random.default_rng(0), (0.3, 0.7, 0.5, 1.8)
    terms = rng.uniform((-1, 0, 0), (1, 3, 1), (20000, 3))
    sigma = script["compute_sigma"](expected, terms)
    errors = np.abs(rng.normal(0, sigma[:, None], (len(terms), 2)))
    assert script["fit_coefficients"](terms, errors) == pytest.approx(expected, rel=0.05)


@pytest.mark.slow
def test_printed_coefficients_calibrate_the_field(load_script, tmp_path, monkeypatch, capsys):
    from calibration_clips import Recipe, read_truth

    recipe = Recipe("blocks", 6, 4, degraded=False)
    monkeypatch.setattr("calibration_clips.FIELD_CLIPS", [recipe])
    settings = "data.resolution=64", "optim.warm_start_steps=4", "optim.steps=4"
    options = ["--workers=1", f"--work={tmp_path}", *(f"--set={text}" for text in settings)]
    monkeypatch.setattr(sys, "argv", ["", *options])
    load_script()["main"]()
    printed = capsys.readouterr().out.split("omni.field.motion: ")[1]
    coefficients = ast.literal_eval(printed.splitlines()[0])
    monkeypatch.setattr("omni.field.motion.SIGMA_COEFFICIENTS", coefficients)
    run = omni.load(tmp_path / recipe.name / "run", device="cpu")
    queries, truth, _ = read_truth(tmp_path / recipe.name)
    tracks = run.field.track(queries)
    scored = inside(truth, run.store.video_size) & (np.arange(4) != queries[:, :1])
    covered = np.abs(tracks.xy - truth) < tracks.sigma[..., None]
    assert covered[scored].mean() == pytest.approx(0.683, abs=0.01)
