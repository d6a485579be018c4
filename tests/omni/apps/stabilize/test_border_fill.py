"""Filling the borders of stabilized frames from other frames."""

import cv2
import numpy as np
import pytest
from camera_motion import from_matrices, from_shifts

from omni.apps.stabilize.border_fill import render_stabilized_frame
from omni.apps.stabilize.static_pixels import find_moving_objects
from omni.errors import OmniError
from omni.geometry.region import Region


@pytest.mark.parametrize("width", [1, 5])
@pytest.mark.parametrize("side", [(1, 0), (0, 1), (-1, 0), (0, -1)])
def test_every_border_is_filled_from_a_distant_reference_frame(side, width):
    scene = np.random.default_rng(0).integers(1, 256, (60, 80, 3), np.uint8)
    shifts = np.outer(np.arange(200) != 3, side) * width
    frames = [scene[6 + y : 54 + y, 6 + x : 70 + x] for x, y in shifts]
    frame, missing = render_stabilized_frame(150, frames, from_shifts(shifts), from_shifts(shifts))
    assert not missing.any()
    np.testing.assert_array_equal(frame, frames[3])


def test_a_narrow_border_that_no_frame_covers_is_inpainted():
    shifted = from_shifts([(-3, 3)] * 2)
    frame, missing = render_stabilized_frame(
        0, np.full((2, 96, 128, 3), 90, np.uint8), shifted, shifted
    )
    assert (frame == 90).all() and not missing.any()


def test_borders_are_filled_or_cropped():
    wide = cv2.GaussianBlur(np.random.default_rng(3).normal(size=(300, 500, 3)), (0, 0), 3)
    wide = np.rint(255 * (wide - wide.min()) / np.ptp(wide)).astype(np.uint8)
    frames = np.stack([wide[50:250, 50 + 10 * t : 350 + 10 * t] for t in range(8)])
    matrices = np.tile(np.eye(3), (8, 1, 1))
    matrices[:, 0, 2] = 10 * np.arange(8)
    transforms = from_matrices(matrices)
    black, missing = render_stabilized_frame(5, frames, transforms, None)
    assert missing[:, :50].all() and not missing[:, 51:].any() and not black[:, :50].any()
    filled, missing = render_stabilized_frame(5, frames, transforms, transforms)
    assert not missing.any()
    assert np.abs(filled.astype(int) - frames[0]).max() <= 3
    cropped = transforms.crop((200, 300))
    for t in range(8):
        assert cropped.warp_frame(t, frames[t])[1].all()
    with pytest.raises(OmniError, match="--crop"):
        from_matrices(matrices * [[1, 1, 9], [1, 1, 1], [1, 1, 1]]).crop((200, 300))


def test_labeled_objects_fill_borders_only_if_they_stay_in_place():
    labels, camera = np.zeros((5, 40, 60), np.uint8), np.tile(np.eye(3), (5, 1, 1))
    for t in range(5):
        camera[t, 0, 2] = 3 * t
        labels[t, 2:14, 30 - 3 * t : 42 - 3 * t], labels[t, 24:36, 30:42] = 1, 2
    region = Region((40, 60), (0, 0), (40, 60), (40, 60))
    moving = find_moving_objects(2, labels, np.zeros(5), region, camera)
    assert moving[labels[2] == 2].all() and not moving[:20].any()
