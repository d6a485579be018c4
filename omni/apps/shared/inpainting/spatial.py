"""Fill parts of a single image from their surroundings."""

from collections.abc import Callable

import cv2
import numpy as np
import patchmatch

from omni.apps.shared.regions import erode, measure_distance
from omni.geometry.labels import dilate, find_bounding_box

__all__ = ["inpaint_spatial", "synthesize_texture"]

PATCH_RADIUS_PX = 3
"""Radius of the patches that texture is made of. Thinner gaps are interpolated."""

TELEA_RADIUS_PX = 5
"""Radius of the neighborhood from which a pixel is interpolated."""

MAX_SYNTHESIS_PIXELS = 40_000
"""Larger regions are synthesized at a lower resolution, which bounds the time."""

OUTLIER_PERCENT = 0.5
"""Percentage of the darkest and of the brightest values that quantization clips."""


def synthesize_texture(image: np.ndarray, missing: np.ndarray, excluded: np.ndarray) -> np.ndarray:
    """Fill pixels with nearby texture at 8-bit precision (Barnes et al., PatchMatch, 2009).

    The arguments and the result are those of `inpaint_spatial`.
    """
    thick = erode(missing, PATCH_RADIUS_PX)
    excluded = excluded & ~missing
    image = inpaint_spatial(image, missing, excluded)
    if not thick.any() or (missing | excluded).all() or not patchmatch.patchmatch_available:
        return image
    box = find_bounding_box(thick, 8 * PATCH_RADIUS_PX + round(np.sqrt(thick.sum()) / 2))
    crop = image[box]
    missing = (missing & dilate(thick, 2 * PATCH_RADIUS_PX))[box]
    scale = min(1.0, np.sqrt(MAX_SYNTHESIS_PIXELS / missing.sum()))

    def shrink(values: np.ndarray) -> np.ndarray:
        return cv2.resize(values.astype(np.float32), None, None, scale, scale, cv2.INTER_AREA)

    hole, ignored = shrink(missing) > 0, shrink(excluded[box]) > 0
    quantized, restore = _quantize(shrink(crop), hole, ignored)
    ignored &= ~hole
    filled = patchmatch.inpaint(quantized, hole, global_mask=ignored, patch_size=PATCH_RADIUS_PX)
    filled = cv2.resize(filled, missing.shape[::-1], interpolation=cv2.INTER_CUBIC)
    crop[missing] = restore(filled[missing])
    return image


def inpaint_spatial(image: np.ndarray, missing: np.ndarray, excluded: np.ndarray) -> np.ndarray:
    """Fill pixels smoothly at 8-bit precision (Telea, 2004).

    The image is (H, W, 3) float32 with any value range, as is the result. (H, W) bool masks mark
    the `missing` pixels, and the `excluded` ones not to copy from, such as moving objects.
    """
    quantized, restore = _quantize(image, missing, excluded)
    unknown = missing if (missing | excluded).all() else missing | excluded
    # The fill advances evenly from all sides, so distant excluded pixels need none.
    depth = measure_distance(~unknown, exact=False)[missing].max(initial=0)
    unknown = unknown & (measure_distance(missing, exact=False) <= 2 * (depth + TELEA_RADIUS_PX))
    filled = cv2.inpaint(quantized, unknown.astype(np.uint8), TELEA_RADIUS_PX, cv2.INPAINT_TELEA)
    return np.where(missing[..., None], restore(filled), image)


def _quantize(
    image: np.ndarray, missing: np.ndarray, excluded: np.ndarray
) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Return an image as uint8, and the function that converts such levels back to float32.

    In linear footage, a highlight can be a thousand times as bright as the surroundings of the
    missing pixels. The levels are therefore logarithmic above the brightness of those surroundings.
    """
    usable = ~missing if (missing | excluded).all() else ~(missing | excluded)
    known = image[usable] if usable.any() else image
    rim = image[usable & dilate(missing, PATCH_RADIUS_PX)]
    darkest, dark, brightest = np.percentile(rim if rim.size else known, [5, 25, 95])
    low, high = np.percentile(known, [OUTLIER_PERCENT, 100 - OUTLIER_PERCENT])
    low = float(min(low, darkest))
    high = float(max(high, brightest))
    knee = max(2 * float(max(abs(dark), dark - low)), 1e-4 * (high - low), 1e-12)
    step = max(float(np.log1p((high - low) / knee)), 1e-12) / 255
    quantized = np.rint(np.log1p((image.clip(low, high) - low) / knee) / step).astype(np.uint8)
    return quantized, lambda levels: low + knee * np.expm1(step * levels.astype(np.float32))
