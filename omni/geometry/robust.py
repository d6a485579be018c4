"""Weights that fall with a distance."""

import numpy as np
import torch
from torch import Tensor

__all__ = ["gaussian", "geman_mcclure"]

_LOWEST = -60.0
"""Least exponent: e^-60 adds nothing to a sum in single precision. Subnormal numbers, below e^-87,
take a CPU 40 to 80 times as long as others, here and in all products."""


def gaussian(squared: Tensor, width: float) -> Tensor:
    """`exp(-d^2 / (2 width^2))` of squared distances, and a negligible weight instead of zero."""
    return torch.exp((squared * (-0.5 / width**2)).clamp(min=_LOWEST))


def geman_mcclure(residual: np.ndarray, scale: float) -> np.ndarray:
    """Weights of residuals in reweighted least squares: 1 at 0, and a quarter at `scale`.

    Source: Geman and McClure, "Bayesian Image Analysis", 1985.

    >>> geman_mcclure(np.array([0.0, 2.0]), 2.0).tolist()
    [1.0, 0.25]
    """
    return 1 / (1 + (residual / scale) ** 2) ** 2
