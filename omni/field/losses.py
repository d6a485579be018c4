"""Loss terms of the fit, as pure functions.

Flow residuals are in pixels at the processing resolution. The robust loss divides them by their
standard deviation, so that its weight is independent of the resolution.

Shapes: K frame pairs, N points per pair, P pixels per patch.
"""

from collections.abc import Mapping

import torch
from torch import Tensor

__all__ = [
    "acceleration",
    "constancy",
    "depth_range",
    "flow_l1",
    "flow_robust",
    "pairwise_difference",
    "photometric",
    "pseudo_huber",
    "weighted_sum",
]

COLOR_SCALE = 0.05
"""Scale of color residuals: about 13 gray levels, which is above noise and below most edges."""


def pseudo_huber(x: Tensor) -> Tensor:
    """Compute the pseudo-Huber (Charbonnier) penalty `sqrt(1 + x^2) - 1`.

    >>> round(pseudo_huber(torch.tensor(100.0)).item(), 1)
    99.0
    """
    return torch.sqrt(1 + x.square()) - 1


def flow_robust(residual: Tensor, sigma: Tensor, weight: Tensor) -> Tensor:
    """Compute the weighted mean pseudo-Huber penalty of `|residual| / sigma`.

    Args:
        residual: (K, N, 2) predicted minus measured target positions, in pixels. Predictions
            outside the frame are included, so that they still receive a gradient.
        sigma: (K, N) standard deviations of the measurements, in pixels.
        weight: (K, N) weights of the correspondences.

    >>> residual, ones = torch.tensor([[[3.0, 4.0]]]), torch.ones(1, 1)
    >>> round(flow_robust(residual, 5 * ones, ones).item(), 3)
    0.414
    """
    distance = torch.sqrt(residual.square().sum(-1) + 1e-12)
    return _weighted_mean(pseudo_huber(distance / sigma), weight)


def flow_l1(residual: Tensor, weight: Tensor) -> Tensor:
    """Compute the weighted mean absolute flow error per axis, in pixels.

    Args:
        residual: (K, N, 2) predicted minus measured target positions, in pixels.
        weight: (K, N) weights of the correspondences.

    Source: OmniMotion, eq. 6.

    >>> flow_l1(torch.tensor([[[3.0, -4.0]]]), torch.ones(1, 1)).item()
    3.5
    """
    return _weighted_mean(residual.abs().mean(-1), weight)


def pairwise_difference(residual: Tensor, weight: Tensor) -> Tensor:
    """Compute the L1 error of differences between random pairs of points in the same frame.

    Points are sampled in random order, so each one is paired with its successor.

    Args:
        residual: (K, N, D) predicted minus measured colors or positions.
        weight: (K, N) weights of the points. A pair has the smaller of its two weights.

    Source: OmniMotion, supplement, the auxiliary gradient losses.

    >>> pairwise_difference(torch.tensor([[[5.0], [5.0], [8.0]]]), torch.ones(1, 3)).item()
    1.5
    """
    return _weighted_mean(
        residual.diff(dim=1).abs().mean(-1), torch.minimum(weight[:, 1:], weight[:, :-1])
    )


def photometric(color: Tensor, observed: Tensor) -> Tensor:
    """Compute the mean squared error between rendered and observed colors (K, N, 3) in [0, 1]."""
    return (color - observed).square().mean()


def constancy(target: Tensor, source: Tensor, weight: Tensor) -> Tensor:
    """Compute the brightness constancy loss between patches, for subpixel accuracy.

    The penalty is `r^2 / (1 + r^2)`, where r is the patch difference in units of `COLOR_SCALE`. Its
    gradient vanishes for large differences, such as those at occlusions.

    Args:
        target: (K, N, P, 3) colors in [0, 1] around the predicted target positions.
        source: (K, N, P, 3) colors around the source positions.
        weight: (K, N) weights of the correspondences.

    Source: brightness constancy, Horn and Schunck 1981; Geman-McClure penalty, as in
    Black and Anandan 1996.
    """
    squared_error = ((target - source) / COLOR_SCALE).square().sum(-1).mean(-1)
    return _weighted_mean(squared_error / (1 + squared_error), weight)


def acceleration(before: Tensor, now: Tensor, after: Tensor) -> Tensor:
    """Compute the mean absolute second difference of 3D positions (..., 3) one frame apart.

    Source: OmniMotion, eq. 8.

    >>> acceleration(*(torch.tensor([[x, x, x]]) for x in (0.0, 1.0, 4.0))).item()
    2.0
    """
    return (before - 2 * now + after).abs().mean()


def depth_range(depth: Tensor, near: float, far: float) -> Tensor:
    """Compute the mean squared distance of mapped depths from the interval [near, far].

    >>> depth_range(torch.tensor([0.5, 2.5]), 0.0, 2.0).item()
    0.125
    """
    return ((near - depth).clamp(min=0) + (depth - far).clamp(min=0)).square().mean()


def weighted_sum(terms: Mapping[str, Tensor], weights: Mapping[str, float | Tensor]) -> Tensor:
    """Sum the loss terms, multiplying each by the weight of the same name."""
    weighted = sum(weights[name] * term for name, term in terms.items())
    assert isinstance(weighted, Tensor), "there is always a flow term"
    return weighted


def _weighted_mean(values: Tensor, weight: Tensor) -> Tensor:
    return (values * weight).sum() / weight.sum().clamp(min=1)
