"""Propagate the uncertainty of positions to other coordinates."""

from collections.abc import Callable

import numpy as np

__all__ = ["propagate_covariance"]


def propagate_covariance(
    function: Callable[[np.ndarray], np.ndarray], xy: np.ndarray, matrices: np.ndarray
) -> np.ndarray:
    """Return the covariances (..., 2, 2) of `function(xy)` to first order, as `J C J^T`.

    The pixel positions `xy` (..., 2) have the covariances C in `matrices` (..., 2, 2). The Jacobian
    J is estimated by central differences over one pixel.
    """
    jacobian_columns = [function(xy + step) - function(xy - step) for step in np.eye(2) / 2]
    return np.stack(jacobian_columns, -1) @ matrices @ np.stack(jacobian_columns, -2)
