"""Weighting kernels for distances and residuals."""

import numpy as np
import torch
from torch import Tensor

__all__ = ["gaussian", "geman_mcclure"]

_MIN_EXPONENT = -60.0
"""e^-60 is negligible in float32 sums but avoids subnormal numbers (below e^-87), which slow CPU
arithmetic by a factor of 40 to 80."""


def gaussian(squared_distance: Tensor, width: float) -> Tensor:
    """Compute `exp(-d^2 / (2 width^2))`, clamped to a tiny positive minimum."""
    return torch.exp((squared_distance * (-0.5 / width**2)).clamp(min=_MIN_EXPONENT))


def geman_mcclure(residual: np.ndarray, scale: float) -> np.ndarray:
    """Compute Geman-McClure weights for iteratively reweighted least squares.

    The weight is 1 for a zero residual and 0.25 for a residual of `scale`.

    Source: Geman and McClure, "Bayesian Image Analysis", 1985.

    >>> geman_mcclure(np.array([0.0, 2.0]), 2.0).tolist()
    [1.0, 0.25]
    """
    return 1 / (1 + (residual / scale) ** 2) ** 2
