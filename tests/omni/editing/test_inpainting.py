"""Blur matching and source frame selection for inpainting."""

import cv2
import numpy as np
import pytest

from omni.editing.inpainting import find_extra_sources, match_blur
from tests.footage import pan


def test_match_blur_reproduces_motion_blur():
    sharp = np.repeat(pan(1)[0][..., None], 3, -1).astype(np.float32)
    diagonal_kernel = np.eye(7, dtype=np.float32) / 7
    blurred = cv2.filter2D(sharp, -1, diagonal_kernel)
    context = np.ones(sharp.shape[:2], bool)
    context[30:60, 40:80] = False
    matched = match_blur(sharp, blurred, context)
    inner = np.s_[30:60, 40:80]
    assert np.abs(matched - blurred)[inner].mean() < 0.25 * np.abs(sharp - blurred)[inner].mean()
    assert match_blur(sharp, sharp, context) is sharp
    assert match_blur(blurred, sharp, context) is blurred  # never sharpens


@pytest.mark.parametrize("count, revealing", [(16, 15), (16, 11), (300, 203)])
def test_any_frame_can_be_a_source(count, revealing):
    masks = np.zeros((count, 8, 8), bool)
    masks[:, 2:5, 2:5] = True
    masks[revealing] = False
    sources = find_extra_sources(masks, masks[0], {0, 1, 2, 4, 8})
    assert revealing in sources and len(sources) <= 12
