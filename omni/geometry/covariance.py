"""Position covariances parameterized by size and shape.

`sigma` is the root mean square of the standard deviations along x and y, `aspect` is their ratio (x
over y), and `correlation` is the correlation coefficient of the x and y errors.
"""

from typing import Any

import numpy as np

from omni.geometry.coords import Array

__all__ = ["covariance", "decompose_covariance", "standard_deviations"]


def covariance(sigma: Array, aspect: Array | float, correlation: Array | float) -> Array:
    """Build covariance matrices (..., 2, 2) from parameters of shape (...).

    >>> covariance(5, 7, 0.5).round(6).tolist()
    [[49.0, 3.5], [3.5, 1.0]]
    """
    std_y = sigma * (2 / (1 + aspect**2)) ** 0.5
    std_x = std_y * aspect
    cov_xy = std_x * std_y * correlation
    return _stack([_stack([std_x * std_x, cov_xy], -1), _stack([cov_xy, std_y * std_y], -1)], -1)


def standard_deviations(matrices: np.ndarray) -> np.ndarray:
    """Return the standard deviations (..., 2) along x and y of covariances (..., 2, 2)."""
    return np.sqrt(matrices.diagonal(axis1=-2, axis2=-1))


def decompose_covariance(matrices: Array) -> Array:
    """Convert covariances (..., 2, 2) to sigma, aspect and correlation, stacked as (3, ...).

    >>> decompose_covariance(covariance(5, 7, 0.5)).round(6).tolist()
    [5.0, 7.0, 0.5]
    """
    xx = matrices[..., 0, 0].clip(1e-24)
    yy = matrices[..., 1, 1].clip(1e-24)
    std_x = xx**0.5
    std_y = yy**0.5
    return _stack([((xx + yy) / 2) ** 0.5, std_x / std_y, matrices[..., 0, 1] / (std_x * std_y)], 0)


def _stack(parts: list[Any], axis: int) -> Any:
    if isinstance(parts[0], np.ndarray | np.generic | float):
        return np.stack(parts, axis)
    import torch  # reading a file of tracks does not need it

    return torch.stack(parts, axis)
