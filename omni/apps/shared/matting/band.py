"""Choose the unknown pixels along the outline of a mask, and the samples of both sides."""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.apps.shared.matting.backdrop import Backdrop
from omni.apps.shared.matting.color_models import Pixels, fit_color_models
from omni.apps.shared.regions import keep_connected, measure_distance
from omni.geometry.labels import measure_components

__all__ = ["INNER_PX", "OUTER_PX", "Band", "find_darkened", "make_band"]

INNER_PX = 7
"""Width of the band inside the mask."""

OUTER_PX = 12
"""Width of the band outside it."""

SAMPLE_DEPTH_PX = 3.0
"""Distance from the outline at which a pixel is first taken to be unmixed."""

SOLID_DEPTH_PX = 4.5
"""Distance from the outline at which even a blurred object is opaque."""

MIN_PART_AREA_PX = 150
"""Area below which a detached part of a mask may be a stray."""

TRAIL_ALPHA = (0.05, 0.7)
"""Range of alpha in a trail: a limb that is too blurred to be in the mask."""

MIN_TRAIL_CONTRAST = 3.0
"""Squared difference of a trail from the backdrop, relative to that of the other pixels."""

MIN_TRAIL_ALIGNMENT = 0.85
"""Fraction of that squared difference which must point to the object's color."""

SHADOW_ALIGNMENT = 0.9
"""Fraction of it which points to black in a shadow."""


@dataclass(frozen=True)
class Band:
    """The unknown pixels of an (h, w) crop, and what the mask says about them.

    Attributes:
        pixels: Their rows and columns.
        depth: (h, w) signed distance from the outline, positive inside. It is stretched in thin
            parts and gaps, so that their middle counts as `SAMPLE_DEPTH_PX`.
        front: (h, w) bool mask of the pixels that probably show only the object.
        back: The same for the background.
        solid: The part of `front` that is far from the outline.
        limbs: The part of `front` that runs along thin parts, which must not be lost.
    """

    pixels: Pixels
    depth: np.ndarray
    front: np.ndarray
    back: np.ndarray
    solid: np.ndarray
    limbs: np.ndarray


def make_band(
    image: np.ndarray,
    mask: np.ndarray,
    backdrop: Backdrop | None,
    excluded: np.ndarray,
    scale: float,
) -> Band:
    """Lay a band along an (h, w) mask that is neither empty nor full; see `solve_alpha`."""
    distance = np.where(mask, measure_distance(~mask) - 0.5, 0.5 - measure_distance(mask)) / scale
    solid = distance >= min(SOLID_DEPTH_PX, 0.7 * distance.max())
    trails = np.zeros_like(mask)
    if backdrop is not None:
        trails = _find_trails(image, backdrop, solid, ~mask & ~excluded)
        trails &= keep_connected(trails | (distance > -2), mask)
        distance = np.maximum(distance, -1.5 - measure_distance(trails) / scale)
    square = np.ones((2 * max(1, round(SAMPLE_DEPTH_PX * scale)) + 1,) * 2, np.uint8)
    gap_depth = np.maximum(-cv2.erode(distance, square), 1.5)
    thickness = np.where(mask, cv2.dilate(distance, square), gap_depth)
    depth = distance * SAMPLE_DEPTH_PX / thickness.clip(max=SAMPLE_DEPTH_PX)
    front = depth >= 0.8 * SAMPLE_DEPTH_PX
    _, parts, stats = measure_components(mask)
    area = stats[:, cv2.CC_STAT_AREA]
    is_large = area >= min(MIN_PART_AREA_PX * scale**2, area[1:].max())
    is_thin = measure_distance(distance > INNER_PX) > (INNER_PX + 2) * scale
    rows, columns = np.nonzero((distance < INNER_PX) & (distance > -OUTER_PX) & ~excluded)
    back = ((depth <= -0.99 * SAMPLE_DEPTH_PX) & ~trails) | excluded
    return Band((rows, columns), depth, front, back, solid, front & is_thin & is_large[parts])


def find_darkened(colors: np.ndarray, lit: np.ndarray) -> np.ndarray:
    """Mark the (N, 3) colors that could be the (N, 3) `lit` ones in a shadow."""
    change = lit - colors
    return _dot(change, lit).clip(0) ** 2 > SHADOW_ALIGNMENT * _dot(change, change) * _dot(lit, lit)


def _dot(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    return np.einsum("nc,nc->n", first, second)


def _find_trails(
    image: np.ndarray, backdrop: Backdrop, solid: np.ndarray, outside: np.ndarray
) -> np.ndarray:
    """Mark the (h, w) areas `outside` a mask in which the backdrop is tinted by the object."""
    trails = np.zeros(solid.shape, np.uint8)
    rows, columns = np.nonzero(backdrop.is_seen & outside)
    if not len(rows):
        return trails > 0
    behind = backdrop.colors[rows, columns]
    change = image[rows, columns] - behind
    contrast = fit_color_models(image, solid, (rows, columns))[0][:, :3] - behind
    energy = _dot(change, change)
    alpha = _dot(change, contrast) / (_dot(contrast, contrast) + 1e-9)
    noise = np.median(energy) + 3 * backdrop.variance[rows, columns] + 1e-4
    trails[rows, columns] = (
        (alpha > TRAIL_ALPHA[0])
        & (alpha < TRAIL_ALPHA[1])
        & (energy > MIN_TRAIL_CONTRAST * noise)
        & (alpha * _dot(change, contrast) > MIN_TRAIL_ALIGNMENT * energy)
        & ~find_darkened(image[rows, columns], behind)
    )
    return cv2.medianBlur(trails, 5) > 0
