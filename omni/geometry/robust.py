"""The weighting kernel of robust fits."""

import numpy as np

__all__ = ["geman_mcclure"]


def geman_mcclure(residual: np.ndarray, scale: float) -> np.ndarray:
    """Compute Geman-McClure weights for iteratively reweighted least squares.

    The weight is 1 for a zero residual and 0.25 for a residual of `scale`.

    Source: Geman and McClure, "Bayesian Image Analysis", 1985.

    >>> geman_mcclure(np.array([0.0, 2.0]), 2.0).tolist()
    [1.0, 0.25]
    """
    return 1 / (1 + (residual / scale) ** 2) ** 2
