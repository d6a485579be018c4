"""Join a filled region to the frame around it."""

import cv2
import numpy as np

from omni.apps.shared.regions import measure_distance, spread
from omni.geometry.labels import dilate

__all__ = ["blend_seam", "soften_outlines"]

FADE_MARGINS = 2.0
"""Distance over which the mismatch at the seam falls to 1/e, in multiples of the margin."""

OUTLIER_RATIO = 10.0
"""Squared mismatch, relative to its median, of which only half is spread."""


def blend_seam(
    fill: np.ndarray, frame: np.ndarray, mask: np.ndarray, context: np.ndarray, margin: int
) -> np.ndarray:
    """Blend a fill into a frame without eroding the objects next to the mask.

    The margin around the mask is replaced to remove the object's soft edge. A pixel of it is kept
    if it continues what lies beyond the margin, such as a post in front of the object.

    `fill` and `frame` are (H, W, 3) float32, without and with the object of the (H, W) bool `mask`.
    `context` marks the pixels beyond the `margin`, a width in pixels, that `fill` predicts.
    """
    dilated = dilate(mask, margin)
    depth = measure_distance(~dilated, exact=False).clip(max=sum(mask.shape))
    fade = np.exp(-depth / (FADE_MARGINS * margin))
    outer = spread(frame, ~dilated)
    inner = spread(frame, mask)

    def measure_difference(first: np.ndarray, second: np.ndarray) -> np.ndarray:
        return cv2.blur(cv2.transform(np.square(first - second), np.ones((1, 3))), (3, 3))

    own = measure_difference(frame, outer)
    filled = measure_difference(fill, outer)
    to_object = measure_difference(frame, inner)
    keep = (np.minimum(filled, 2 * to_object) / (own + 1e-12) - 1).clip(0, 1) * ~mask
    # A large mismatch is something in front. Only that is kept, and it must not tint the fill.
    mismatch = measure_difference(frame, fill)
    limit = OUTLIER_RATIO * float(np.median(mismatch[context]) if context.any() else 0) + 1e-12
    keep *= (spread(mismatch, context) / np.maximum(limit, 0.1 * mismatch)).clip(0, 1) ** 2
    offset = spread((frame - fill) / (1 + mismatch / limit)[..., None], context)
    fill = fill + fade[..., None] * offset
    return fill + keep[..., None] * (frame - fill)


def soften_outlines(
    fill: np.ndarray, labels: np.ndarray, guessed: np.ndarray, cell_px: int
) -> np.ndarray:
    """Hide the steps in the `guessed` outlines (H, W) of objects, whose `labels` come in cells."""
    outline = cv2.morphologyEx(labels, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) > 0
    if not (outline := outline & guessed).any():
        return fill
    weight = cv2.GaussianBlur(dilate(outline, cell_px).astype(np.float32), (0, 0), cell_px / 2)
    return fill + weight[..., None] * (cv2.GaussianBlur(fill, (0, 0), 0.6 * cell_px) - fill)
