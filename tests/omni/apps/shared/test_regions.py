"""Operations on the regions of masks."""

import numpy as np
import pytest

from omni.apps.shared.regions import keep_connected, measure_distance


def test_a_component_needs_enough_seeds_of_its_own():
    region = np.array([[1, 1, 0, 1, 1, 1, 1, 1, 0, 1]], bool)
    seeds = np.array([[1, 0, 1, 1, 1, 0, 0, 0, 1, 0]], bool)
    assert np.flatnonzero(keep_connected(region, seeds)).tolist() == [0, 1, 3, 4, 5, 6, 7]
    assert np.flatnonzero(keep_connected(region, seeds, min_area=1)).tolist() == [3, 4, 5, 6, 7]
    assert np.flatnonzero(keep_connected(region, seeds, min_fraction=0.45)).tolist() == [0, 1]


@pytest.mark.parametrize(("exact", "tolerance"), [(True, 1e-5), (False, 0.05)])
def test_distances_are_euclidean_and_infinite_without_a_mask(exact, tolerance):
    mask = np.zeros((30, 40), bool)
    assert np.isinf(measure_distance(mask, exact)).all()
    mask[0, 0] = True
    expected = np.hypot(*np.indices(mask.shape))
    assert measure_distance(mask, exact) == pytest.approx(expected, rel=tolerance)
