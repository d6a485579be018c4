"""Position covariances parameterized by size and shape.

`sigma` is the root mean square of the standard deviations along x and y, `aspect` is their ratio (x
over y), and `correlation` is the correlation coefficient of the x and y errors.
"""

import numpy as np
from numpy.typing import ArrayLike

__all__ = ["covariance", "decompose_covariance", "standard_deviations"]


def covariance(sigma: ArrayLike, aspect: ArrayLike, correlation: ArrayLike) -> np.ndarray:
    """Build covariance matrices (..., 2, 2) from parameters of shape (...).

    >>> covariance(5, 7, 0.5).round(6).tolist()
    [[49.0, 3.5], [3.5, 1.0]]
    """
    std_y = np.asarray(sigma) * np.sqrt(2 / (1 + np.square(aspect)))
    std_x = std_y * aspect
    cov_xy = std_x * std_y * correlation
    return np.stack(
        [np.stack([std_x * std_x, cov_xy], -1), np.stack([cov_xy, std_y * std_y], -1)], -1
    )


def standard_deviations(matrices: np.ndarray) -> np.ndarray:
    """Return the standard deviations (..., 2) along x and y of covariances (..., 2, 2)."""
    return np.sqrt(matrices.diagonal(axis1=-2, axis2=-1))


def decompose_covariance(matrices: np.ndarray) -> np.ndarray:
    """Convert covariances (..., 2, 2) to sigma, aspect and correlation, stacked as (3, ...).

    >>> decompose_covariance(covariance(5, 7, 0.5)).round(6).tolist()
    [5.0, 7.0, 0.5]
    """
    std_x, std_y = np.moveaxis(standard_deviations(matrices), -1, 0).clip(1e-12)
    return np.stack(
        [np.hypot(std_x, std_y) / np.sqrt(2), std_x / std_y, matrices[..., 0, 1] / (std_x * std_y)]
    )
