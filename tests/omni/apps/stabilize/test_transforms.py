"""Smoothing and cropping of stabilizing transforms."""

import numpy as np
import pytest
from camera_motion import from_matrices, from_shifts, make_filler, make_roll
from footage import SIZE

from omni.apps.stabilize import Transforms


def test_smoothing_keeps_the_pan_and_removes_shake():
    t = np.arange(60)
    shaking = np.random.default_rng(2).normal(size=60) * 4
    matrices = np.tile(np.eye(3), (60, 1, 1))
    matrices[:, 0, 2] = 3 * t + shaking
    smoothed = from_matrices(matrices).smooth(12, SIZE)
    camera_path = 3 * t + shaking - smoothed.output_matrices[:, 0, 2]
    assert np.std(camera_path - 3 * t) < 0.35 * np.std(shaking)


@pytest.mark.parametrize(("degrees", "zoom"), [(4, 1.0), (-25, 1.0), (0, 1.05), (10, 0.97)])
def test_smoothing_preserves_steady_motion_despite_dropped_frames(degrees, zoom):
    times = np.delete(np.arange(34), [9, 20])
    tilt = np.array([[1.1, 0.1, 0], [0, 1, 0], [2e-4, -1e-4, 1]])
    to_center, back = from_shifts([(-320, -240), (320, 240)]).matrices
    path = from_shifts(np.outer(times, (3, -1))).matrices @ make_roll(times, degrees, zoom)
    smooth = from_matrices(path @ back @ tilt @ to_center).smooth(24, (480, 640), times=times)
    assert np.abs(smooth.output_matrices - np.eye(3)).max() < 1e-6


def test_smoothing_cropping_filling_and_interpolation_stop_at_cuts():
    parts = {0: from_shifts([(0, 0)] * 3), 1: from_shifts([(8, 0)] * 3)}
    both = Transforms.join(parts, np.repeat([0, 1], 3))
    assert np.abs(both.smooth(6, (48, 64)).output_matrices - np.eye(3)).max() < 1e-9
    np.testing.assert_allclose(
        both.crop((48, 64)).output_matrices[2:4, 0, 0], [1, 4 / 3], rtol=0.03
    )
    assert make_filler(np.ones((6, 48, 64, 3), np.uint8), both).render(3).unfilled[:, :8].all()
    assert Transforms.join({}, both.shots).apply(np.ones((6, 2))).tolist() == [[1, 1]] * 6
    assert both.apply(np.zeros((2, 2)), np.array([2.25, 2.75]))[:, 0].tolist() == [0, 8]
