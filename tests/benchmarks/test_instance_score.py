"""Test the instance score of the segmentation benchmark."""

import runpy
from pathlib import Path

import numpy as np
import pytest

from scripts.synthetic.clip import make_clip

BENCHMARKS = Path(__file__).resolve().parents[2] / "benchmarks"


@pytest.fixture
def script(monkeypatch):
    monkeypatch.syspath_prepend(str(BENCHMARKS))
    return runpy.run_path(str(BENCHMARKS / "segmentation.py"))


def test_everything_but_the_pillar_moves_in_the_demo(script):
    clip = make_clip("demo", 3, (96, 128))
    assert script["find_moving_objects"](clip.segmentation, clip.flow_fwd) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("labels", "limit", "expected"),
    [
        ([0, 7, 8, 9, 0], 4, (3, 3, 0)),
        ([0, 7, 7, 9, 0], 4, (3, 1, 0)),
        ([0, 7, 7, 7, 7], 4, (3, 0, 1)),
        ([0, 7, 8, 9, 0], 2, (2, 2, 0)),
        ([0, 0, 0, 0, 0], 4, (3, 0, 0)),
    ],
    ids=["separate", "pair", "all in one", "limited", "none"],
)
def test_only_a_label_of_its_own_counts(script, labels, limit, expected):
    truth = np.repeat(np.arange(6), [100, 50, 50, 50, 50, 1]).reshape(1, 1, -1)
    score = script["score_instances"](np.array([*labels, 0])[truth], truth, [1, 2, 3, 5], limit)
    assert (score["moving"], score["own label"], score["static labeled"]) == expected
