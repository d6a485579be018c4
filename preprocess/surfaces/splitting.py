"""Find the plain parts of a frame, and split them into surfaces by their appearance alone."""

import cv2
import numpy as np

from omni.geometry.coords import length, tolerance_scale
from omni.preprocess.flow.texture import extract_texture, find_plain_pixels
from omni.preprocess.objects.regions import find_innermost, fraction_inside, resize_mask
from omni.preprocess.objects.segmenter import Segmenter, find_stable
from omni.storage.codec import decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["MIN_PLAIN_FRACTION", "find_disturbed_area", "split_plain_area"]

MAX_PROMPTS = 12
"""Number of points that are tried in a frame."""

MIN_CLEARANCE_FRACTION = 0.025
"""Distance of a prompt from texture and from known masks, as a fraction of the short side."""

MIN_QUALITY = 0.7
"""Smallest IoU that SAM 2 must predict for a mask."""

MIN_PLAIN_FRACTION = 0.03
"""Plain area of a surface, as a fraction of the frame. Optical flow spans smaller ones."""

MIN_FLOW_PX = 1.0
"""Flow, at a 256 px short side, without which a plain pixel is already tracked as static."""

MIN_DISTURBED_FRACTION = 0.002
"""Part of a frame that must be plain and have such flow, for SAM 2 to be run."""


def find_disturbed_area(
    store: Store, t: int, known: np.ndarray | np.bool_ = np.False_
) -> np.ndarray:
    """Return a frame's plain area (h, w) outside `known`; none if it is small or has no flow."""
    plain = find_plain_pixels(extract_texture(store.frames[t])) & ~known
    if plain.mean() >= MIN_PLAIN_FRACTION:
        threshold = MIN_FLOW_PX * tolerance_scale(store.size)
        for k in np.flatnonzero(store.pairs[:, 0] == t).tolist():
            flow = upsample_map(decode_flow(store.flow[k]), store.size)
            if (plain & (length(flow) > threshold)).mean() >= MIN_DISTURBED_FRACTION:
                return plain
    return np.zeros_like(plain)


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
