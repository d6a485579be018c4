"""Masks that are saved as RGB images."""

import cv2
import imageio.v3 as iio
import numpy as np
import pytest

from omni.io.masks import load_masks
from omni.io.video.source import open_video

LABELS = np.zeros((3, 96, 128), np.uint8)  # both objects, the second alone, and none
LABELS[0, 10:50, 10:50], LABELS[:2, 40:85, 70:115] = 1, 2
COLORS = (0, 0, 0), (216, 38, 38), (30, 90, 200)


@pytest.mark.parametrize(
    "colors, labels, suffix, blur",
    [
        (COLORS, (0, 1, 2), "png", 1),
        (COLORS, (0, 1, 2), "png", 3),
        (COLORS, (0, 1, 2), "jpg", 1),
        (((255, 255, 255), *COLORS[1:]), (0, 1, 2), "png", 1),
        (((0, 0, 0), (0, 0, 128), (128, 128, 0)), (0, 4, 3), "png", 1),  # DAVIS
    ],
)
def test_each_color_is_one_object_in_all_frames(colors, labels, suffix, blur, tmp_path):
    np.save(tmp_path / "video.npy", LABELS)
    for t, image in enumerate(np.uint8(colors)[LABELS]):
        iio.imwrite(tmp_path / f"{t}.{suffix}", cv2.blur(image, (blur, blur)))
    masks = np.stack(list(load_masks(tmp_path, open_video(tmp_path / "video.npy")).values()))
    assert set(masks.flat) == set(labels) and (masks != np.take(labels, LABELS)).mean() < 0.002
