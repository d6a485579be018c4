"""`omni.geometry.guided_filter` in compiled loops, because each flow applies it about 30 times."""

import cv2
import numpy as np

from omni.runtime.kernels import kernel

__all__ = ["GuidedFilter"]

GUIDE_EPSILON = 25.0  # squared gray levels; weaker edges are smoothed over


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
        slope, offset = self._box_mean(values * self._guide), self._box_mean(values)
        _fit_lines(self._mean, self._variance, slope, offset)
        return cv2.accumulateProduct(self._box_mean(slope), self._guide, self._box_mean(offset))

    def _box_mean(self, values: np.ndarray) -> np.ndarray:
        mean = np.empty_like(values)
        _fill_box_mean(values, *self._window, np.empty(len(self._window[1]), np.float32), mean)
        return mean


@kernel
def _fit_lines(
    mean: np.ndarray, variance: np.ndarray, slope: np.ndarray, offset: np.ndarray
) -> None:
    """Turn local means of `values * guide` and of `values` into `slope` and `offset`, in place."""
    for y in range(mean.shape[0]):
        for x in range(mean.shape[1]):
            slope[y, x] = (slope[y, x] - mean[y, x] * offset[y, x]) / variance[y, x]
            offset[y, x] -= slope[y, x] * mean[y, x]


@kernel
def _fill_box_mean(
    values: np.ndarray,
    rows: np.ndarray,
    columns: np.ndarray,
    taps: tuple,
    sums: np.ndarray,
    mean: np.ndarray,
) -> None:
    """Average over `len(taps)` adjacent entries of the padded indices `rows` and `columns`."""
    (height, width), side = values.shape, len(taps)
    radius, scale = side // 2, np.float32(1 / (side * side))
    for y in range(height):
        if radius <= y < height - radius:  # without lookups, so that it is vectorized
            for x in range(width):
                total = np.float32(0)
                for k in range(side):
                    total += values[np.uint64(y - radius + k), x]
                sums[np.uint64(x + radius)] = total
        else:
            for x in range(width):
                total = np.float32(0)
                for k in range(side):
                    total += values[rows[y + k], x]
                sums[np.uint64(x + radius)] = total
        for k in range(radius):
            sums[k], sums[-1 - k] = sums[radius + columns[k]], sums[radius + columns[-1 - k]]
        for x in range(width):
            total = np.float32(0)
            for k in range(side):
                total += sums[np.uint64(x + k)]
            mean[y, x] = total * scale
