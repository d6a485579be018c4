"""Split the plain parts of a frame into surfaces by their appearance, without regard to motion."""

import cv2
import numpy as np

from omni.preprocess.objects.regions import find_innermost, fraction_inside, resize_mask
from omni.preprocess.objects.segmenter import Segmenter, find_stable

__all__ = ["MIN_PLAIN_FRACTION", "split_plain_area"]

MAX_PROMPTS = 12
"""Number of points that are tried in a frame."""

MIN_CLEARANCE_FRACTION = 0.025
"""Distance of a prompt from texture and from known masks, as a fraction of the short side."""

MIN_QUALITY = 0.7
"""Smallest IoU that SAM 2 must predict for a mask."""

MIN_PLAIN_FRACTION = 0.03
"""Plain area of a surface, as a fraction of the frame. Optical flow spans smaller ones."""


def split_plain_area(segmenter: Segmenter, t: int, plain: np.ndarray) -> list[np.ndarray]:
    """Cover the plain area of a frame with stable masks of any size.

    Args:
        segmenter: SAM 2 on the video.
        t: Index of the frame.
        plain: (h, w) mask of the pixels to cover.

    Returns:
        (h, w) bool masks, the most spacious first. They may extend beyond `plain`.
    """
    uncovered = plain.copy()
    untried = plain.astype(np.uint8)
    masks = []
    for _ in range(MAX_PROMPTS):
        (x, y), clearance = find_innermost(untried)
        is_covered = uncovered.mean() < MIN_PLAIN_FRACTION
        if is_covered or clearance < MIN_CLEARANCE_FRACTION * min(plain.shape):
            break
        cv2.circle(untried, (x, y), round(clearance / 2), (0,), cv2.FILLED)

        prompt = np.array([[x + 0.5, y + 0.5]]) / plain.shape[::-1]
        logits, quality = segmenter.propose(t, prompt)
        score = quality * find_stable(logits)
        if score.max() < MIN_QUALITY:
            continue

        mask = resize_mask(logits[score.argmax()], plain.shape)
        is_new = fraction_inside(mask & plain, uncovered) > 0.5
        if is_new and (mask & uncovered).mean() >= MIN_PLAIN_FRACTION:
            masks.append(mask)
        uncovered[mask] = False
        untried[mask] = 0
    return masks
