"""The table of thresholds, and the cross-validation of sigma."""

import numpy as np
import pytest

from benchmarks.thresholds import Positions, cross_validate, score_thresholds


def test_a_filter_keeps_only_visible_positions():
    error = np.array([1.0, 3, 20, 0])
    clip = Positions(error, error / 2, 1 - error / 20, visible=error > 0)
    rows = {row["filter"]: list(row.values())[1:] for row in score_thresholds([clip])}
    assert rows["visible"] == [75, 3, 16.6, 33.3]
    assert rows["confidence >= 0.9"] == rows["sigma <= 1"] == [25, 1, 1, 0]


def test_a_clip_is_calibrated_without_its_own_errors():
    ones = np.ones(100)
    error = np.linspace(0, 2 / 0.9, 100)
    usual, unusual = (Positions(factor * error, ones, ones, ones > 0) for factor in (1, 1.8))
    assert cross_validate([usual] * 2)["within 2 sigma"] == pytest.approx(90, abs=1)
    assert cross_validate([usual, unusual])["within 2 sigma"] == pytest.approx(75, abs=2)
