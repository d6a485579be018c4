"""Propagate the uncertainty of positions to other coordinates."""

from collections.abc import Callable

import numpy as np

__all__ = ["propagate_covariance"]


def propagate_covariance(
    function: Callable[[np.ndarray], np.ndarray], xy: np.ndarray, matrices: np.ndarray
) -> np.ndarray:
    """Propagate covariances through a mapping to first order, as `J C J^T`.

    Args:
        function: Mapping of positions (..., 2). Its Jacobian J is estimated by central differences
            over one pixel.
        xy: (..., 2) pixel positions.
        matrices: (..., 2, 2) covariances C of the positions.

    Returns:
        (..., 2, 2) covariances of `function(xy)`.
    """
    jacobian_columns = [function(xy + step) - function(xy - step) for step in np.eye(2) / 2]
    return np.stack(jacobian_columns, -1) @ matrices @ np.stack(jacobian_columns, -2)
