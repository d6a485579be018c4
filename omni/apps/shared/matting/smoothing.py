"""Smooth an alpha matte along the colors of its image.

Within each 3 x 3 window, alpha should be an affine function of color (Levin et al., "A Closed-Form
Solution to Natural Image Matting", 2008).
"""

import numpy as np
from scipy.sparse.linalg import LinearOperator, cg

from omni.apps.shared.matting.color_models import Pixels
from omni.geometry.labels import dilate_square
from omni.runtime.kernels import as_input, fma_kernel

__all__ = ["Smoother"]

STRENGTH = 30.0
"""Inverse variance of alpha about that function."""

RIDGE = 1e-4
"""Penalty on its slope, which keeps it from following noise."""

MAX_ITERATIONS = 12
"""Limit on the iterations of the linear solver."""

_TYPICAL_DIAGONAL = 6.0
"""Diagonal of the matting Laplacian, which is good enough to precondition it."""


class Smoother:
    """The matting Laplacian of an (h, w, 3) float32 image, at N of its pixels."""

    def __init__(self, image: np.ndarray, pixels: Pixels):
        self._width = image.shape[1]
        self._index = pixels[0] * self._width + pixels[1]
        unknown = np.zeros(image.shape[:2], bool)
        unknown[pixels] = True
        rows, columns = np.nonzero(dilate_square(unknown, 1)[1:-1, 1:-1])
        self._windows = as_input(rows * self._width + columns)  # their top-left pixels
        self._bases = np.empty((len(rows), 3, 9), np.float32)
        _whiten(as_input(image.reshape(-1, 3)), self._windows, self._width, self._bases)

    def smooth(self, alpha: np.ndarray, variance: np.ndarray) -> np.ndarray:
        """Return the (N,) smoothed values of an (h, w) float32 matte, given their (N,) variance."""
        weight = 1 / (STRENGTH * variance)
        scratch = np.zeros(alpha.size, np.float32)

        def multiply(change: np.ndarray) -> np.ndarray:
            scratch[self._index] = change
            return self._apply_laplacian(scratch) + weight * change

        shape = (len(variance),) * 2
        change, _ = cg(
            LinearOperator(shape, multiply, dtype=np.float32),
            -self._apply_laplacian(alpha.ravel()),
            M=LinearOperator(shape, lambda x: x / (weight + _TYPICAL_DIAGONAL), dtype=np.float32),
            rtol=1e-2,
            maxiter=MAX_ITERATIONS,
        )
        return (alpha.ravel()[self._index] + change).clip(0, 1)

    def _apply_laplacian(self, values: np.ndarray) -> np.ndarray:
        result = np.zeros_like(values)
        _add_residuals(self._bases, self._windows, self._width, values, result)
        return result[self._index]


@fma_kernel
def _whiten(colors: np.ndarray, windows: np.ndarray, width: int, bases: np.ndarray) -> None:
    """Orthogonalize the centered color channels of each window, with a ridge (Gram-Schmidt)."""
    ridge = np.empty((3, 3), np.float32)
    for n in range(len(windows)):
        for c in range(3):
            mean = 0.0
            for k in range(9):
                bases[n, c, k] = colors[windows[n] + k // 3 * width + k % 3, c]
                mean += bases[n, c, k] / 9
            for k in range(9):
                bases[n, c, k] -= mean
            for k in range(3):
                ridge[c, k] = np.sqrt(RIDGE) * (k == c)
            for other in range(c + 1):
                dot = 0.0
                for k in range(9):
                    dot += bases[n, c, k] * bases[n, other, k]
                for k in range(3):
                    dot += ridge[c, k] * ridge[other, k]
                factor = dot if other < c else 1 - 1 / np.sqrt(dot)
                for k in range(9):
                    bases[n, c, k] -= factor * bases[n, other, k]
                for k in range(3):
                    ridge[c, k] -= factor * ridge[other, k]


@fma_kernel
def _add_residuals(
    bases: np.ndarray, windows: np.ndarray, width: int, values: np.ndarray, result: np.ndarray
) -> None:
    """Add up what the colors of each window leave unexplained of flat `values`."""
    for n in range(len(windows)):
        mean = first = second = third = np.float32(0)
        for k in range(9):
            value = values[windows[n] + k // 3 * width + k % 3]
            mean += value
            first += value * bases[n, 0, k]
            second += value * bases[n, 1, k]
            third += value * bases[n, 2, k]
        mean /= np.float32(9)
        for k in range(9):
            index = windows[n] + k // 3 * width + k % 3
            fit = mean + first * bases[n, 0, k] + second * bases[n, 1, k] + third * bases[n, 2, k]
            result[index] += values[index] - fit
