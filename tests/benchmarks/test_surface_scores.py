"""The scores of `benchmarks/surfaces.py`, on tracks that are made from the ground truth."""

from dataclasses import replace
from importlib import import_module

import numpy as np
import pytest

from benchmarks.record import REPO
from omni import Tracks


@pytest.fixture
def surfaces(monkeypatch):
    monkeypatch.syspath_prepend(REPO / "benchmarks")
    module = import_module("surfaces")
    monkeypatch.setattr(module, "CLIPS", dict.fromkeys(module.CLIPS, (10, (32, 40))))
    return module


def test_errors_on_the_table_are_measured_at_256_rows(surfaces, tmp_path):
    path = surfaces.render_clip("tabletop", tmp_path)
    exact = Tracks.load(path)
    assert surfaces.score_clip(path, replace(exact, sigma=np.full_like(exact.sigma, 0.1))) == {
        "cups right": 1,
        "cups within 2 sigma": 1,
        "cups with sigma below 4 px": 1,
        "right": 1,
        "confidently wrong": 0,
        "visible while covered": 0,
        "AJ": 1,
    }

    shifted = replace(exact, tracks=exact.tracks + 0.25, visible=np.ones_like(exact.visible))
    for sigma, wrong in ((0.08, 1), (0.1, 0)):
        scores = surfaces.score_clip(path, replace(shifted, sigma=np.full_like(exact.sigma, sigma)))
        assert scores["right"] == 0
        assert scores["confidently wrong"] == wrong
        assert scores["visible while covered"] == 1


def test_half_of_the_motion_is_reported_and_the_clip_is_cached(surfaces, tmp_path, monkeypatch):
    path = surfaces.render_clip("creep", tmp_path)
    exact = Tracks.load(path)
    halved = replace(exact, tracks=(exact.tracks + exact.tracks[:, :1]) / 2)
    assert surfaces.score_clip(path, halved)["motion kept"] == pytest.approx(0.5, abs=1e-4)

    monkeypatch.setattr(surfaces, "make_clip", None)
    assert surfaces.render_clip("creep", tmp_path) == path
