"""Detection of logos that are fixed to the screen."""

import cv2
import numpy as np
import pytest

from omni.apps.shared.masks.logos import covers_static_logo
from tests.footage import pan


@pytest.mark.parametrize(
    "camera_speed, offsets, opacity, expected",
    [
        (3, [0] * 12, 1, True),
        (3, [0] * 12, 0.5, True),
        (3, [0] * 12, 0, False),
        (3, range(12), 1, False),
        (3, [0] * 10 + [10, 20], 1, False),
        (0, range(0, 24, 2), 1, False),
    ],
)
def test_only_a_logo_fixed_to_the_screen_is_static(camera_speed, offsets, opacity, expected):
    letters, mask = np.zeros((96, 128), np.uint8), np.zeros((96, 128), bool)
    cv2.putText(letters, "TV7", (62, 34), cv2.FONT_HERSHEY_SIMPLEX, 0.55, 255, 1)
    mask[18:40, 58:98] = True
    cover = np.stack([np.roll(letters, offset, 1) for offset in offsets]) / 255 * opacity
    frames = np.uint8(pan(12, camera_speed, 0) * (1 - cover) + 255 * cover)
    assert covers_static_logo(mask, frames[..., None].repeat(3, -1)) == expected


@pytest.mark.parametrize("opacity", [1, 0.5])
@pytest.mark.parametrize("color", [(190, 190, 0), (255, 255, 255)])
def test_a_logo_is_found_in_a_loose_mask_over_a_busy_scene(color, opacity):
    letters, mask = np.zeros((96, 128, 1), np.uint8), np.zeros((96, 128), bool)
    cv2.putText(letters, "TV1", (62, 34), cv2.FONT_HERSHEY_SIMPLEX, 0.55, 255, 2)
    mask[12:44, 52:104] = True
    scene, cover = (2.0 * pan(12, 3, 0)[..., None] - 128).clip(0, 255), letters / 255 * opacity
    assert covers_static_logo(mask, np.uint8(scene * (1 - cover) + cover * color))


@pytest.mark.parametrize("drift_px, growth", [(2, 0), (0, 0.15)])
def test_an_object_that_the_camera_follows_is_not_a_logo(drift_px, growth):
    frames, mask = np.uint8(pan(12, 3, 0)), np.zeros((96, 128), bool)
    mask[28:68, 34:94] = True
    texture = frames[0, ::-1].copy()
    for frame, progress in zip(frames, np.linspace(0, 1, 12), strict=True):
        motion = cv2.getRotationMatrix2D((64, 48), 0, 1 + growth * progress)
        motion[0, 2] += drift_px * progress
        covered = cv2.warpAffine(np.uint8(mask), motion, (128, 96)) > 0
        frame[covered] = cv2.warpAffine(texture, motion, (128, 96))[covered]
    assert not covers_static_logo(mask, frames[..., None].repeat(3, -1))
