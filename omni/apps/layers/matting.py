"""Split a frame into RGBA objects that reproduce it when composited over a known background.

With the background B known, `I = alpha F + (1 - alpha) B` leaves only the foreground color F open
(Smith and Blinn, Blue Screen Matting, 1996). Along the outline, F is extrapolated from the object's
interior. Wherever else the frame differs from B, as in shadows and in the margin that removal
replaces, alpha is the smallest for which F is a valid color.
"""

from collections.abc import Iterator, Sequence

import cv2
import numpy as np
from scipy.ndimage import distance_transform_edt

from omni.geometry.labels import find_bounding_box

__all__ = ["extract_objects"]

EDGE_WIDTH_PX = 3
"""Half-width of the band around a mask's outline in which alpha is solved, at a 480 px height."""

MIN_CONTRAST = 0.1
"""Distance between F and B, relative to their brightness, below which the mask decides alpha."""

COLOR_TOLERANCE = 0.015
"""Error that the composite may have, relative to a pixel's brightest channel. It keeps noise out of
the mattes."""

HIGHLIGHT_DAMPINGS = (0.3, 0.1, 0.0)
"""Slightly brightening a nearly white background takes an opaque speck. Alpha is therefore damped
where the background is this close to white, by the first value that meets `TARGET_PSNR_DB`."""

TARGET_PSNR_DB = 45.0
"""Accuracy with which the composite of the layers should reproduce a frame."""


def extract_objects(
    frame: np.ndarray,
    background: np.ndarray,
    labels: np.ndarray,
    order: Sequence[int],
    owners: np.ndarray,
) -> Iterator[tuple[int, np.ndarray]]:
    """Matte the objects of a frame against its clean background.

    Args:
        frame: (H, W, 3) float32 colors in the space in which they will be composited; white is 1.
        background: The same frame without the objects.
        labels: (H, W) uint8 labels of the objects, 0 elsewhere.
        order: All labels in compositing order, from back to front.
        owners: `labels`, optionally extended to the objects' shadows.

    Yields:
        The label and the (H, W, 4) float32 image, with straight alpha, of each visible object.
    """
    if not owners.any():
        return
    frame = np.nan_to_num(frame, posinf=1, neginf=0)
    background = np.nan_to_num(background, posinf=1, neginf=0)
    width = max(1, round(EDGE_WIDTH_PX * len(frame) / 480))
    box = find_bounding_box((owners > 0) | (frame != background).any(-1), 2 * width)
    max_error = frame.size * 10 ** (-TARGET_PSNR_DB / 10)
    colors, alpha = _unmix(frame[box], background[box], labels[box] > 0, width, max_error)
    nearest = _extend(owners[box], owners[box] > 0)
    transmittance = np.ones_like(alpha)
    for label in reversed(order):
        if label not in nearest:
            continue
        # Where objects touch, the one in front fades out, and the one behind continues under it.
        share = alpha * cv2.GaussianBlur((nearest == label).astype(np.float32), (3, 3), 0)
        opacity = (share / np.maximum(transmittance, 1e-6)).clip(0, 1)
        transmittance -= share
        image = np.zeros((*labels.shape, 4), np.float32)
        image[box] = np.dstack([colors * (opacity > 0)[..., None], opacity])
        yield label, image


def _unmix(
    frame: np.ndarray, background: np.ndarray, mask: np.ndarray, width: int, max_error: float
) -> tuple[np.ndarray, np.ndarray]:
    """Return the straight colors (h, w, 3) and the alpha (h, w) of all objects together.

    `max_error` is the sum of squared errors that damping may leave in the composite.
    """
    black = min(0.0, float(frame.min()))
    white = max(1.0, float(frame.max()))
    difference = frame - background
    excess = np.abs(difference) - COLOR_TOLERANCE * np.abs(frame).max(-1, keepdims=True)
    headroom = np.where(difference > 0, white - background, background - black)
    edge_alpha = _estimate_edge_alpha(frame, background, mask, width) if mask.any() else 0
    for damping in HIGHLIGHT_DAMPINGS:
        needed = (
            excess * headroom / (headroom**2 + np.float32(damping**2) * (difference > 0) + 1e-12)
        )
        alpha = needed.max(-1).clip(edge_alpha, 1)[..., None]
        colors = (frame + difference * (1 / np.maximum(alpha, 1e-6) - 1)).clip(black, white)
        if np.square(alpha * (colors - background) - difference).sum() <= max_error:
            break
    return colors, alpha[..., 0]


def _estimate_edge_alpha(
    frame: np.ndarray, background: np.ndarray, mask: np.ndarray, width: int
) -> np.ndarray:
    """Return alpha (h, w): 1 inside a mask, 0 outside, and solved within `width` of its outline."""
    inner = cv2.distanceTransform(mask.astype(np.uint8), cv2.DIST_L2, 5)
    outer = cv2.distanceTransform((~mask).astype(np.uint8), cv2.DIST_L2, 5)
    # Thin parts have no interior, so their ridge supplies the color.
    is_ridge = mask & (inner >= cv2.dilate(inner, np.ones((3, 3), np.uint8)))
    foreground = _extend(frame, (inner > width) | is_ridge)
    contrast = foreground - background
    prior = cv2.GaussianBlur(mask.astype(np.float32), (0, 0), width / 3)
    prior_weight = MIN_CONTRAST**2 * (foreground**2 + background**2).sum(-1) / 2 + 1e-12
    projection = ((frame - background) * contrast).sum(-1)
    alpha = (projection + prior_weight * prior) / ((contrast**2).sum(-1) + prior_weight)
    # The bounds tighten toward the ends of the band, so that texture leaves no holes or specks.
    lower = ((inner - 1) / width).clip(0, 1)
    upper = (1 - (outer - 1) / width).clip(0, 1)
    return alpha.clip(lower, upper)


def _extend(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Give each pixel of (h, w, ...) the value of the nearest one in the (h, w) mask `known`."""
    return values[*distance_transform_edt(~known, return_distances=False, return_indices=True)]
