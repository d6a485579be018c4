"""The motion of a rigid object, from its masks."""

import numpy as np
import pytest

from omni.geometry.registration import register_masks

Y, X = np.indices((96, 160)) + 0.5
TIMES = np.arange(12)
FACTORS = 1.02**TIMES * np.exp(0.07j * TIMES)
CENTERS = 40 + 45j + (7 + 0.5j) * TIMES
ON_OBJECT = (X + 1j * Y - CENTERS[:, None, None]) / FACTORS[:, None, None]
"""(T, h, w) complex coordinates on an object that moves, turns and approaches."""


def locate(*points):
    """Return the true paths (N, T, 2) of complex points on the object."""
    paths = np.outer(points, FACTORS) + CENTERS
    return np.stack([paths.real, paths.imag], -1)


def draw_cup(z):
    return (abs(z.imag) < 20) & (abs(z.real) < 14 + z.imag / 4)


def measure_error(motion):
    truth = locate(0, 10 + 12j, -8 - 10j)
    return np.linalg.norm(motion.move(np.zeros(3, int), truth[:, 0]) - truth, axis=-1).max()


def test_the_edge_of_an_occluder_does_not_move_the_object():
    masks = draw_cup(ON_OBJECT)
    masks[3:6, :38] = False
    assert measure_error(register_masks(masks)) < 1.5


def test_a_hidden_pose_is_interpolated_and_marked():
    masks = draw_cup(ON_OBJECT)
    masks[4:6] = False
    motion = register_masks(masks)
    assert np.flatnonzero(~motion.is_measured).tolist() == [4, 5]
    assert measure_error(motion) < 1.5


def test_tracks_give_the_rotation_of_a_disk():
    masks = abs(ON_OBJECT) < 20
    assert measure_error(register_masks(masks)) > 8
    assert measure_error(register_masks(masks, locate(16, -16, 16j, -16j))) < 3


def test_a_body_that_bends_is_not_rigid():
    curvature = np.linspace(-0.04, 0.04, len(TIMES))[:, None, None]
    along = ON_OBJECT.real
    masks = (abs(along) < 28) & (abs(ON_OBJECT.imag - curvature * along**2) < 7)
    assert register_masks(masks) is None


@pytest.mark.parametrize("mask", [X < 0, X < 50, X > 0], ids=["empty", "cut off", "full"])
def test_an_object_that_is_never_whole_has_no_motion(mask):
    assert register_masks(np.array(5 * [mask])) is None


def test_an_object_that_a_hand_holds_most_of_the_time_is_rigid():
    t, y, x = np.indices((12, 96, 128))
    cup = (abs(x - 40 - 3 * t) < 20) & (abs(y - 48) < 20)
    angle = np.arctan2(y - 48, x - 40 - 3 * t) - 2.4 * t
    hand = (t > 0) & (np.cos(angle) > 0.4) & (np.hypot(y - 48, x - 40 - 3 * t) > 8)
    assert register_masks(cup & ~hand) is None
    motion = register_masks(cup & ~hand, occluders=hand)
    assert np.diff(motion.center[:, 0]) == pytest.approx(3, abs=1)
