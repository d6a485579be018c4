"""The nearest points, against sorted distances."""

from contextlib import nullcontext

import numpy as np
import pytest
import torch
from simulated.devices import simulated

from omni.geometry.nearest import NearestPoints


@pytest.mark.parametrize("device", ["cpu", pytest.param("cuda", marks=pytest.mark.simulated)])
@pytest.mark.parametrize("size, axes, count", [(300, 2, 8), (40, 3, 24), (5, 2, 5), (1, 2, 1)])
def test_ties_go_to_the_lower_index(device, size, axes, count):
    rng = np.random.default_rng(0)
    points, queries = rng.integers(0, 12, (3, size, axes)), rng.integers(-9, 20, (200, axes))
    sets = rng.integers(3, size=200)
    expected = np.square(points[sets] - queries[:, None]).sum(2).argsort(kind="stable")[:, :count]
    with nullcontext() if device == "cpu" else simulated():
        points, sets, queries = (torch.from_numpy(v).to(device) for v in (points, sets, queries))
        found = NearestPoints(points.float()).find(sets, queries.float(), count).cpu()
    np.testing.assert_array_equal(found, expected)
