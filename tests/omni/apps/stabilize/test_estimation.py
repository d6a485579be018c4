"""The choice of the model that locks a background."""

import cv2
import numpy as np
import pytest
from camera_motion import make_grid, make_roll

from omni.apps.shared.camera.alignment import ShotTracks
from omni.apps.stabilize.estimation import fit_lock
from omni.geometry.coords import inside, transform_points

SIZE = (480, 640)
TIMES = np.arange(6)


def lock(maps):
    """Lock a grid that moves by (T, 3, 3) maps."""
    xy = transform_points(maps, make_grid(50)[:, None])
    xy += np.random.default_rng(0).normal(0, 0.1, xy.shape)
    tracks = ShotTracks(xy, inside(xy, SIZE), np.full(xy.shape[:2], 0.1), np.ones(len(xy)))
    return fit_lock(tracks, 0, SIZE).matrices


def test_a_wide_pan_keeps_its_horizon_level():
    lens = np.array([[500, 0, 320], [0, 500, 240], [0, 0, 1.0]])
    down = lens @ cv2.Rodrigues(np.array([0.3, 0, 0]))[0]
    pans = np.array([cv2.Rodrigues(np.array([0, 0.1 * t, 0]))[0] for t in TIMES])
    matrices = lock(down @ pans @ np.linalg.inv(down))
    horizon = np.array([[[400, 1]], [[600, 1]]]) * (1, down[1, 2] / down[2, 2])
    np.testing.assert_allclose(
        transform_points(matrices, horizon)[..., 1], horizon[0, 0, 1], atol=1
    )


@pytest.mark.parametrize(
    "maps",
    [
        make_roll(TIMES, 2, 1.02),
        np.array([[[1, 0.2 * t, -48 * t], [0, 1, 0], [0, 0, 1]] for t in TIMES]),
    ],
    ids=["roll", "travel over the ground"],
)
def test_other_motion_does_not_distort_the_picture(maps):
    matrices = lock(maps)
    np.testing.assert_allclose(np.linalg.cond(matrices[:, :2, :2]), 1, atol=1e-6)
    np.testing.assert_allclose(matrices[:, 2, :2], 0, atol=1e-12)
