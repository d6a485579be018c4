"""Solve the linear systems of variational flow refinement by preconditioned conjugate gradients.

Arrays of shape `(2, n)` hold the x and y components of the n = h * w pixels in row-major order, as
float32. A pixel's right and lower neighbors are at the index offsets (`step`) 1 and w.
"""

import cv2
import numpy as np

from omni.runtime.kernels import fma_kernel, reduction_kernel

__all__ = ["NormalEquations"]

PRECONDITIONER_LEVELS = (0, 2, 4)
"""Levels of the Gaussian pyramid that the preconditioner uses."""

_BLOCK_PIXELS = 1024
"""Number of pixels whose weights stay in the cache for the second component of the flow."""


class NormalEquations:
    """The normal equations of one warp: a 2 x 2 block for each pixel plus a weighted Laplacian.

    Args:
        diagonal: (2, n) diagonal entries of the blocks.
        coupling: (n,) off-diagonal entry of each block.
        neighbor_weights: (n - step,) Laplacian weights for each index offset `step`.
        size: Image size (h, w).
    """

    def __init__(
        self,
        diagonal: np.ndarray,
        coupling: np.ndarray,
        neighbor_weights: dict[int, np.ndarray],
        size: tuple[int, int],
    ):
        self._diagonal = diagonal
        self._coupling = coupling
        self._size = size
        # Zeros stand for the neighbors beyond both ends.
        self._weights = tuple(
            np.pad(neighbor_weights[step].astype(np.float32, copy=False), step)
            for step in (1, size[1])
        )

    def add_laplacian(self, values: np.ndarray, total: np.ndarray) -> np.ndarray:
        """Return `total` (2, n) plus the weighted Laplacian of `values` (2, n)."""
        zeros = np.zeros_like(total)
        product = np.empty_like(total)
        _multiply(zeros, zeros[0], self._weights, self._pad(values), product)
        return total + product

    def solve(self, rhs: np.ndarray, iterations: int) -> np.ndarray:
        """Approximate the (2, n) solution for a (2, n) right-hand side."""
        inverses = self._inverse_diagonals()
        residual = rhs.copy()
        width = self._size[1]
        solution, descent, product = np.zeros((3, *rhs.shape), np.float32)
        direction = self._pad(solution)
        previous_energy = 1.0
        step_size = 0.0
        # Memory bounds the speed, so each step is applied when its arrays are next read anyway.
        for _ in range(iterations):
            energy = 0.0
            for axis, inverse in enumerate(inverses):
                cv2.scaleAdd(product[axis], -step_size, residual[axis], residual[axis])
                energy += self._apply_preconditioner(residual[axis], inverse, descent[axis])
            if energy < 1e-9:
                break
            _step_and_turn(solution, direction, descent, step_size, energy / previous_energy)
            curvature = _multiply(self._diagonal, self._coupling, self._weights, direction, product)
            step_size = energy / curvature
            previous_energy = energy
        return cv2.scaleAdd(direction[:, width:-width], step_size, solution)

    def _pad(self, values: np.ndarray) -> np.ndarray:
        """Add an image row of zeros at both ends of (2, n) values."""
        return np.pad(values, ((0, 0), (self._size[1],) * 2))

    def _inverse_diagonals(self) -> list[list[np.ndarray]]:
        """Invert the system's diagonal, indexed by [axis][pyramid level]; 0 on unused levels."""
        across, down = self._weights
        width = self._size[1]
        degrees = self._build_pyramid(across[:-1] + across[1:] + down[:-width] + down[width:])
        return [
            [
                (level in PRECONDITIONER_LEVELS) / (data + degrees[level] / 4**level)
                for level, data in enumerate(self._build_pyramid(axis))
            ]
            for axis in self._diagonal
        ]

    def _apply_preconditioner(
        self, residual: np.ndarray, inverse: list[np.ndarray], result: np.ndarray
    ) -> float:
        """Sum the Jacobi steps of one axis (n,) over several pyramid levels into `result` (n,).

        With the finest level alone, information would spread only one pixel per iteration.
        Returns the dot product of `residual` and `result`.

        Source: Bramble, Pasciak and Xu, "Parallel Multilevel Preconditioners", 1990.
        """
        levels = self._build_pyramid(residual)
        total = levels.pop() * inverse[-1]
        rows = np.empty((2, self._size[1] + 2), np.float32)
        for level, values in reversed(list(enumerate(levels))):
            finer = np.empty_like(values) if level else result.reshape(self._size)
            energy = _upsample_and_add(total, values, inverse[level], rows, finer)
            total = finer
        return energy

    def _build_pyramid(self, values: np.ndarray) -> list[np.ndarray]:
        levels = [values.reshape(self._size)]
        for _ in range(max(PRECONDITIONER_LEVELS)):
            levels.append(cv2.pyrDown(levels[-1]))
        return levels


@fma_kernel
def _step_and_turn(
    solution: np.ndarray, padded: np.ndarray, descent: np.ndarray, step_size: float, momentum: float
) -> None:
    """Move `solution` (2, n) along the direction `padded` (2, n + 2 w), then update that."""
    width = (padded.shape[1] - solution.shape[1]) // 2
    for axis in range(2):
        for i in range(solution.shape[1]):
            j = np.uint64(i + width)
            solution[axis, i] += np.float32(step_size) * padded[axis, j]
            padded[axis, j] = descent[axis, i] + np.float32(momentum) * padded[axis, j]


@reduction_kernel
def _multiply(
    diagonal: np.ndarray,
    coupling: np.ndarray,
    weights: tuple[np.ndarray, ...],
    padded: np.ndarray,
    product: np.ndarray,
) -> float:
    """Write the system's matrix times `padded` (2, n + 2 w) to `product` (2, n).

    Returns the dot product of both.
    """
    curvature = 0.0
    across, down = weights
    width = np.uint64(len(down) - len(coupling))
    one = np.uint64(1)
    for start in range(0, len(coupling), _BLOCK_PIXELS):
        for axis in range(2):
            subtotal = np.float32(0)
            for k in range(min(_BLOCK_PIXELS, len(coupling) - start)):
                i = np.uint64(start + k)
                j = i + width
                value = padded[axis, j]
                total = diagonal[axis, i] * value + coupling[i] * padded[1 - axis, j]
                total += across[i] * (value - padded[axis, j - one])
                total += across[i + one] * (value - padded[axis, j + one])
                total += down[i] * (value - padded[axis, i])
                total += down[j] * (value - padded[axis, j + width])
                product[axis, i] = total
                subtotal += total * value
            curvature += float(subtotal)
    return curvature


@reduction_kernel
def _upsample_and_add(
    coarse: np.ndarray, values: np.ndarray, weight: np.ndarray, rows: np.ndarray, result: np.ndarray
) -> float:
    """Write `cv2.pyrUp(coarse) + values * weight` to `result` (h, w), via `rows` (2, w + 2).

    Returns the dot product of `values` and `result`.
    """
    energy = 0.0
    height, width = coarse.shape
    narrow = rows[0]
    wide = rows[1]
    half = np.float32(0.5)
    side = np.float32(0.125)
    center = np.float32(0.75)
    for y in range(result.shape[0]):
        row = y // 2
        below = row + 1 if row + 1 < height else row
        above = row - 1 if row else below
        a, b, c = (np.float32(0), half, half) if y % 2 else (side, center, side)
        for x in range(width):
            narrow[x + 1] = a * coarse[above, x] + b * coarse[row, x] + c * coarse[below, x]
        narrow[width + 1] = narrow[width]
        narrow[0] = narrow[2]
        for x in range(width):
            left = narrow[x]
            middle = narrow[x + 1]
            right = narrow[np.uint64(x + 2)]
            wide[np.uint64(2 * x)] = side * (left + right) + center * middle
            wide[np.uint64(2 * x + 1)] = half * (middle + right)
        subtotal = np.float32(0)
        for x in range(result.shape[1]):
            value = wide[x] + values[y, x] * weight[y, x]
            result[y, x] = value
            subtotal += value * values[y, x]
        energy += float(subtotal)
    return energy
