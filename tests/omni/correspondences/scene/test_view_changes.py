"""The lines of sight of projective cameras."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from omni.correspondences.scene.calibration import measure_view_changes

SIZE = 200, 200
ANGLES = np.linspace(0, 0.2, 5)
ROTATIONS = Rotation.from_rotvec(np.outer(ANGLES, (0, 1, 0))).as_matrix()


@pytest.mark.parametrize("orbits", [False, True], ids=["pan", "orbit"])
def test_an_orbit_changes_the_view_of_a_resting_point_and_a_pan_does_not(orbits):
    # The point is the origin, at a distance of 1 from every camera.
    translations = np.tile([0, 0, 1], (5, 1)) if orbits else ROTATIONS[..., 2]
    path = 100 + 200 * translations[:, :2] / translations[:, 2:]
    ambiguity = np.eye(4)
    ambiguity[3, :3] = 0.1, -0.05, 0.1
    cameras = np.dstack([ROTATIONS, translations]) @ ambiguity

    changes = measure_view_changes(SimpleNamespace(cameras=cameras, size=SIZE), path)
    assert changes[0, :, 0] == pytest.approx(-np.sin(ANGLES) * orbits, abs=0.01)
