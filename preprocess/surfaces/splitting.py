"""Split the plain parts of a frame into surfaces by their appearance, without regard to motion.

Source: the stability score of Kirillov et al., "Segment Anything", ICCV 2023.
"""

import cv2
import numpy as np

from omni.preprocess.objects.regions import fraction_inside, resize_mask
from omni.preprocess.objects.segmenter import Segmenter

__all__ = ["MIN_PLAIN_FRACTION", "split_plain_area"]

MAX_PROMPTS = 12
"""Number of points that are tried in a frame."""

MIN_CLEARANCE_FRACTION = 0.025
"""Distance of a prompt from texture and from known masks, as a fraction of the short side."""

MIN_QUALITY = 0.7
"""Smallest IoU that SAM 2 must predict for a mask."""

MIN_STABILITY = 0.88
"""Smallest ratio of a mask's areas at the logits 1 and -1."""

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
        distances = cv2.distanceTransform(np.pad(untried, 1), cv2.DIST_L2, 3)[1:-1, 1:-1]
        _, clearance, _, (x, y) = cv2.minMaxLoc(distances)
        is_covered = uncovered.mean() < MIN_PLAIN_FRACTION
        if is_covered or clearance < MIN_CLEARANCE_FRACTION * min(plain.shape):
            break
        cv2.circle(untried, (x, y), round(clearance / 2), (0,), cv2.FILLED)

        prompt = np.array([[x + 0.5, y + 0.5]]) / plain.shape[::-1]
        logits, quality = segmenter.propose(t, prompt)
        is_stable = (logits > 1).sum((1, 2)) > MIN_STABILITY * (logits > -1).sum((1, 2))
        score = quality * is_stable
        if score.max() < MIN_QUALITY:
            continue

        mask = resize_mask(logits[score.argmax()], plain.shape)
        is_new = fraction_inside(mask & plain, uncovered) > 0.5
        if is_new and (mask & uncovered).mean() >= MIN_PLAIN_FRACTION:
            masks.append(mask)
        uncovered[mask] = False
        untried[mask] = 0
    return masks
