"""Rasterization of a grid with analytic motion."""

import numpy as np

from omni.geometry.coords import pixel_centers
from omni.geometry.rasterization import rasterize_mesh

NODES = pixel_centers((80, 120), 4)
PRIORITY = np.ones(NODES.shape[:2], np.float32)


def test_rasterization_inverts_the_motion_and_omits_back_faces():
    source, covered = rasterize_mesh(1.5 * NODES - 10, NODES, PRIORITY, (60, 90))
    assert covered.all()
    np.testing.assert_allclose(source, (pixel_centers((60, 90)) + 10) / 1.5, atol=1e-3)
    assert not rasterize_mesh(NODES[:, ::-1], NODES, PRIORITY, (60, 90))[1].any()
