"""The distribution of a position's error, of which sigma and confidence are two figures.

The error is that of a bivariate t distribution with two degrees of freedom, which has heavy
tails. Its length is below r with the probability `r^2 / (r^2 + m^2)`, where m is its median. Sigma
is 1.5 m, so that 90% of the errors are within 2 sigma.
"""

from omni.correspondences.interface import CONFIDENCE_RADIUS_PX
from omni.geometry.coords import Array

__all__ = ["compute_confidence"]

MEDIAN_PER_SIGMA = 2 / 3
"""The median of the errors, relative to their sigma."""


def compute_confidence(visibility: Array, sigma: Array) -> Array:
    """Return the probability (...) that points are visible and within `CONFIDENCE_RADIUS_PX`.

    Args:
        visibility: (...) probability that they are visible.
        sigma: (...) their sigma, at a 256 px short side.

    >>> round(compute_confidence(1, 3), 2), compute_confidence(1, 9)
    (0.9, 0.5)
    """
    return visibility / (1 + (MEDIAN_PER_SIGMA * sigma / CONFIDENCE_RADIUS_PX) ** 2)
