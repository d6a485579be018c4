"""Fill parts of a single image from their surroundings."""

import cv2
import numpy as np
import patchmatch

__all__ = ["dilate", "find_box", "inpaint_spatial", "spread", "synthesize_texture"]

PATCH_RADIUS_PX = 3
"""Radius of the patches that texture is made of. Thinner gaps are interpolated."""

MAX_SYNTHESIS_PIXELS = 40_000
"""Larger regions are synthesized at a lower resolution, which bounds the time."""

COARSE_WEIGHT = 0.05
"""Weight of each pyramid level of `spread` relative to the next finer one."""


def dilate(mask: np.ndarray, radius: int) -> np.ndarray:
    """Dilate a bool mask (H, W) by a disk."""
    kernel = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * radius + 1,) * 2)
    return cv2.dilate(mask.astype(np.uint8), kernel) > 0


def find_box(mask: np.ndarray, margin: int = 0) -> tuple[slice, slice]:
    """Return the row and column slices of the padded bounding box of a mask (H, W)."""
    left, top, width, height = cv2.boundingRect(mask.astype(np.uint8))
    return np.s_[
        max(0, top - margin) : top + height + margin, max(0, left - margin) : left + width + margin
    ]


def spread(values: np.ndarray, weight: np.ndarray, smoothing: int = 0) -> np.ndarray:
    """Average weighted values with a heavy-tailed kernel, which also fills the gaps between them.

    Args:
        values: (H, W) or (H, W, C) float32 values.
        weight: (H, W) nonnegative weights. If all are zero, so is the result.
        smoothing: Number of the finest pyramid levels to leave out.
    """
    weight = weight.astype(np.float32)
    levels = [cv2.merge([*(channel * weight for channel in cv2.split(values)), weight])]
    while max(levels[-1].shape[:2]) > 3:
        levels.append(cv2.pyrDown(levels[-1]))
    total = levels.pop()
    for index, level in reversed(list(enumerate(levels))):
        total = cv2.pyrUp(total, dstsize=level.shape[1::-1])
        if index >= smoothing:
            total = cv2.scaleAdd(total, COARSE_WEIGHT, level)
    *sums, norm = cv2.split(total)
    norm = norm + 1e-30
    return cv2.merge([channel / norm for channel in sums])


def synthesize_texture(image: np.ndarray, missing: np.ndarray, excluded: np.ndarray) -> np.ndarray:
    """Fill pixels with nearby texture at 8-bit precision (Barnes et al., PatchMatch, 2009).

    The arguments and the result are those of `inpaint_spatial`.
    """
    thick = ~dilate(~missing, PATCH_RADIUS_PX)
    excluded = excluded & ~missing
    if not thick.any() or (missing | excluded).all() or not patchmatch.patchmatch_available:
        return inpaint_spatial(image, missing, excluded)
    image = inpaint_spatial(image, missing, excluded)
    box = find_box(thick, 8 * PATCH_RADIUS_PX + round(np.sqrt(thick.sum()) / 2))
    crop, missing = image[box], (missing & dilate(thick, 2 * PATCH_RADIUS_PX))[box]
    scale = min(1.0, np.sqrt(MAX_SYNTHESIS_PIXELS / missing.sum()))
    small, hole, ignored = (
        cv2.resize(values.astype(np.float32), None, None, scale, scale, cv2.INTER_AREA)
        for values in (crop, missing, excluded[box])
    )
    quantized, low, step = _quantize(small)
    filled = patchmatch.inpaint(
        quantized, hole > 0, global_mask=(ignored > 0) & (hole == 0), patch_size=PATCH_RADIUS_PX
    )
    filled = cv2.resize(filled, missing.shape[::-1], interpolation=cv2.INTER_CUBIC)
    crop[missing] = low + step * filled[missing]
    return image


def inpaint_spatial(image: np.ndarray, missing: np.ndarray, excluded: np.ndarray) -> np.ndarray:
    """Fill pixels smoothly at 8-bit precision (Telea, 2004).

    Args:
        image: (H, W, 3) float32 image with any value range.
        missing: (H, W) bool mask of the pixels to fill.
        excluded: (H, W) bool mask of the pixels not to copy from, such as moving objects.

    Returns:
        The filled (H, W, 3) image.
    """
    quantized, low, step = _quantize(image)
    unknown = missing | excluded if not excluded.all() else missing
    filled = cv2.inpaint(quantized, unknown.astype(np.uint8), 5, cv2.INPAINT_TELEA)
    return np.where(missing[..., None], low + step * filled.astype(np.float32), image)


def _quantize(image: np.ndarray) -> tuple[np.ndarray, float, float]:
    """Return an image as uint8, with the value of level 0 and the step between levels."""
    low, step = float(image.min()), max(float(np.ptp(image)), 1e-6) / 255
    return np.rint((image - low) / step).astype(np.uint8), low, step
