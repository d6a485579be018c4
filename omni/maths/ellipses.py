"""Error ellipses: the covariance of a position as its size, `sigma`, and its shape.

`sigma` is the root mean square of the standard deviations along x and y, `aspect` the first over
the second, and `correlation` that of the errors along both.
"""

import numpy as np
from numpy.typing import ArrayLike

__all__ = ["covariance", "deviations"]


def covariance(sigma: ArrayLike, aspect: ArrayLike, correlation: ArrayLike) -> np.ndarray:
    """Matrices `(..., 2, 2)` of ellipses `(...)`, in the unit of sigma, squared.

    >>> covariance(5, 7, 0.5).round(6).tolist()
    [[49.0, 3.5], [3.5, 1.0]]
    """
    y = np.asarray(sigma) * np.sqrt(2 / (1 + np.square(aspect)))
    x = y * aspect
    both = x * y * correlation
    return np.stack([np.stack([x * x, both], -1), np.stack([both, y * y], -1)], -1)


def deviations(matrices: np.ndarray) -> np.ndarray:
    """Standard deviations `(..., 2)` along x and y, of covariances `(..., 2, 2)`."""
    return np.sqrt(matrices.diagonal(axis1=-2, axis2=-1))
