"""`omni.geometry.guided_filter` in compiled loops, because each flow applies it about 30 times."""

import cv2
import numpy as np

from omni.runtime.kernels import as_input, fma_kernel, inline_kernel, kernel

__all__ = ["GuidedFilter"]

GUIDE_EPSILON = 25.0
"""Variance of the guide, in squared gray levels, below which edges are smoothed over."""


class GuidedFilter:
    """Guided filter with a mirrored border.

    Args:
        guide: `(h, w)` image in gray levels.
        radius: Radius of the square window in pixels.
    """

    def __init__(self, guide: np.ndarray, radius: int):
        box = 2 * radius + 1, 2 * radius + 1
        self._guide = guide.astype(np.float32, order="C")
        self._mean = cv2.blur(self._guide, box)
        self._variance = cv2.blur(self._guide**2, box) - self._mean**2 + GUIDE_EPSILON
        rows, columns = (
            np.pad(np.arange(n, dtype=np.uint32), radius, "reflect") for n in guide.shape
        )
        # The length of a tuple is known at compile time, which unrolls the sums over the window.
        self._window = rows, columns, tuple(range(box[0]))

    def apply(self, values: np.ndarray) -> np.ndarray:
        """Filter `(h, w)` float32 values."""
        assert values.shape == self._guide.shape
        _, columns, taps = self._window
        result = np.empty_like(self._guide)
        buffers = np.empty((2, 2, len(taps) + 2, len(columns)), np.float32)
        guide = self._guide, self._mean, self._variance
        _filter(as_input(values), guide, self._window, buffers, result)
        return result


@kernel
def _filter(
    values: np.ndarray, guide: tuple, window: tuple, buffers: np.ndarray, result: np.ndarray
) -> None:
    """Filter in one pass over the rows, through two pairs of the ring buffers of `_average_row`."""
    height, width = values.shape
    side = len(window[2])
    image, mean, variance = guide
    moments = buffers[0]
    lines = buffers[1]
    for front in range(height + side - 1):
        y = front
        if y < height:
            for x in range(width):
                moments[0, y % side, x] = values[y, x] * image[y, x]
                moments[1, y % side, x] = values[y, x]
        y -= side // 2
        if 0 <= y < height:
            _average_row(moments, y, window)
            for x in range(width):
                product = moments[0, -1, x]
                level = moments[1, -1, x]
                slope = (product - mean[y, x] * level) / variance[y, x]
                lines[0, y % side, x] = slope
                lines[1, y % side, x] = level - slope * mean[y, x]
        y -= side // 2
        if y >= 0:
            _average_row(lines, y, window)
            _evaluate_lines(lines, image, y, result)


@fma_kernel
def _evaluate_lines(lines: np.ndarray, image: np.ndarray, y: int, result: np.ndarray) -> None:
    for x in range(image.shape[1]):
        result[y, x] = lines[0, -1, x] * image[y, x] + lines[1, -1, x]


@inline_kernel
def _average_row(rings: np.ndarray, y: int, window: tuple) -> None:
    """Average the windows around row `y` of two images, given the padded row and column indices.

    `rings` (2, side + 2, padded width) holds each image's latest rows at their index modulo the
    side of the window, then the sums of the columns, and last the result.
    """
    rows, columns, taps = window
    side = len(taps)
    radius = len(taps) // 2
    width = len(columns) - 2 * radius
    scale = np.float32(1 / (side * side))
    slots = taps  # unlike an array, a tuple stays in registers, so that the sums are vectorized
    for k in range(side):
        slots = slots[1:] + (np.int64(rows[y + k] % side),)
    for c in range(2):
        for x in range(width):
            total = rings[c, slots[0], x]
            for k in range(1, side):
                total += rings[c, slots[k], x]
            rings[c, side, np.uint64(x + radius)] = total
        for k in range(radius):
            rings[c, side, k] = rings[c, side, radius + columns[k]]
            rings[c, side, -1 - k] = rings[c, side, radius + columns[-1 - k]]
        for x in range(width):
            total = rings[c, side, x]
            for k in range(1, side):
                total += rings[c, side, np.uint64(x + k)]
            rings[c, -1, x] = total * scale
