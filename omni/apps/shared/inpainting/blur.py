"""Match the blur of a filled region to that of its surroundings."""

from functools import cache

import cv2
import numpy as np

__all__ = ["match_blur"]

BLUR_SIZES_PX = (3, 5, 7, 11, 15, 21, 31)
"""Sizes of the candidate blur kernels."""

MIN_CONTEXT_PIXELS = 100
"""Number of pixels below which the blur cannot be told."""

NUM_BLUR_DIRECTIONS = 8
"""Number of candidate motion blur directions over 180 degrees."""


def _measure_gradient_energy(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return the masked mean squared differences (4,) along x, y and the two diagonals."""
    center = image[1:-1, 1:-1]
    inner_mask = mask[1:-1, 1:-1]
    neighbors = image[1:-1, 2:], image[2:, 1:-1], image[2:, 2:], image[2:, :-2]
    sums = [np.square(neighbor - center)[inner_mask].sum() + 1e-6 for neighbor in neighbors]
    return np.array(sums) / max(1, inner_mask.sum())


def match_blur(source_image: np.ndarray, image: np.ndarray, context: np.ndarray) -> np.ndarray:
    """Blur `source_image` so that its directional gradient energy matches that of `image`.

    Both images are (h, w, 3) and are compared inside the (h, w) bool mask `context`. The source is
    returned unchanged if no blur improves the match.
    """
    if context.sum() < MIN_CONTEXT_PIXELS:
        return source_image
    target_energy = _measure_gradient_energy(image[..., 1], context)
    sharp = np.ascontiguousarray(source_image[..., 1])

    def measure_mismatch(candidate: np.ndarray) -> float:
        energy = _measure_gradient_energy(candidate, context)
        return float(np.square(np.log(energy / target_energy)).sum())

    best, best_error = None, measure_mismatch(sharp)
    for family in _make_blur_kernels():
        previous = np.inf
        for kernel in family:
            mismatch = measure_mismatch(cv2.filter2D(sharp, -1, kernel))
            if mismatch < best_error:
                best, best_error = kernel, mismatch
            if mismatch > previous:
                break
            previous = mismatch
    return source_image if best is None else cv2.filter2D(source_image, -1, best)


@cache
def _make_blur_kernels() -> list[list[np.ndarray]]:
    """Build families of normalized motion and defocus blur kernels, each ordered by size."""
    families: list[list[np.ndarray]] = []
    for angle in np.arange(NUM_BLUR_DIRECTIONS) * (np.pi / NUM_BLUR_DIRECTIONS):
        families.append([])
        for side in BLUR_SIZES_PX:
            line = np.zeros((side, side), np.uint8)
            middle = side // 2
            step = np.rint(middle * np.array([np.cos(angle), np.sin(angle)])).astype(int)
            cv2.line(line, tuple(middle - step), tuple(middle + step), 255, 1, cv2.LINE_AA)
            families[-1].append(line)
    ellipse = cv2.MORPH_ELLIPSE
    families.append([cv2.getStructuringElement(ellipse, (side, side)) for side in BLUR_SIZES_PX])
    return [[kernel / np.float32(kernel.sum()) for kernel in family] for family in families]
