"""Error ellipses: the covariance of a position as its size, `sigma`, and its shape.

`sigma` is the root mean square of the standard deviations along x and y, `aspect` the first over
the second, and `correlation` that of the errors along both.
"""

from collections.abc import Callable

import numpy as np
from numpy.typing import ArrayLike

__all__ = ["covariance", "standard_deviations", "decompose_covariance", "propagate_covariance"]


def covariance(sigma: ArrayLike, aspect: ArrayLike, correlation: ArrayLike) -> np.ndarray:
    """Matrices `(..., 2, 2)` of ellipses `(...)`, in the unit of sigma, squared.

    >>> covariance(5, 7, 0.5).round(6).tolist()
    [[49.0, 3.5], [3.5, 1.0]]
    """
    y = np.asarray(sigma) * np.sqrt(2 / (1 + np.square(aspect)))
    x = y * aspect
    both = x * y * correlation
    return np.stack([np.stack([x * x, both], -1), np.stack([both, y * y], -1)], -1)


def standard_deviations(matrices: np.ndarray) -> np.ndarray:
    """Standard deviations `(..., 2)` along x and y, of covariances `(..., 2, 2)`."""
    return np.sqrt(matrices.diagonal(axis1=-2, axis2=-1))


def decompose_covariance(matrices: np.ndarray) -> np.ndarray:
    """Inverse of `covariance`: sigma, aspect and correlation `(3, ...)` of `(..., 2, 2)`.

    >>> ellipses_of(covariance(5, 7, 0.5)).round(6).tolist()
    [5.0, 7.0, 0.5]
    """
    x, y = np.moveaxis(standard_deviations(matrices), -1, 0).clip(1e-12)
    return np.stack([np.hypot(x, y) / np.sqrt(2), x / y, matrices[..., 0, 1] / (x * y)])


def propagate_covariance(
    function: Callable[[np.ndarray], np.ndarray], xy: np.ndarray, matrices: np.ndarray
) -> np.ndarray:
    """Covariances `(..., 2, 2)` of a function of pixels `(..., 2)`, from their own: `J C J^T`.

    The Jacobian J is a central difference over one pixel.
    """
    steps = [function(xy + step) - function(xy - step) for step in np.eye(2) / 2]
    return np.stack(steps, -1) @ matrices @ np.stack(steps, -2)
