"""Steadying the shape of a mesh that is suddenly stretched in one of nine frames."""

import numpy as np
import pytest

from omni.apps.paint.mesh import steady_shape
from omni.geometry.coords import pixel_centers

NODES = pixel_centers((24, 40), 4)


@pytest.mark.parametrize("scatter", [0, 2])
def test_a_jump_is_removed_and_reported_only_if_the_tracks_scatter(scatter):
    mesh = NODES + np.float32([(5 * t, t**2) for t in range(9)])[:, None, None]
    calm = mesh.copy()
    mesh[4, ..., 1] += 0.5 * (NODES[..., 1] - 12)
    tracks = mesh + scatter * np.random.default_rng(0).normal(size=mesh.shape)
    steady, jumps = steady_shape(mesh, NODES, tracks, np.ones(mesh.shape[:3]), 0)
    np.testing.assert_allclose(steady, calm if scatter else mesh, atol=1 if scatter else 1e-4)
    np.testing.assert_allclose(steady[0], NODES, atol=1e-4)
    assert np.flatnonzero(jumps).tolist() == ([3, 4, 5] if scatter else [])
