"""One pure function per loss term, and their weighted sum by name.

Residuals of correspondences are in pixels of the processing resolution; the robust form divides
them by the measured sigma, so that weights mean the same at every resolution. Letters: K pairs,
N points per pair, S samples per ray.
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
    "total",
]

COLOR_SCALE = 0.05
"""Colour differences count in these: about 13 grey levels, over noise and below most edges."""


def pseudo_huber(x: Tensor) -> Tensor:
    """`sqrt(1 + x^2) - 1`: quadratic near 0, linear far out, smooth (Charbonnier).

    >>> round(pseudo_huber(torch.tensor(100.0)).item(), 1)
    99.0
    """
    return torch.sqrt(1 + x.square()) - 1


def flow_robust(residual: Tensor, sigma: Tensor, weight: Tensor) -> Tensor:
    """Mean pseudo-Huber of `|residual| / sigma` over weighted points.

    Args:
        residual: `(K, N, 2)` pixels, predicted minus measured target. Counted wherever the
            prediction lies, so that one outside the frame still has a gradient.
        sigma: `(K, N)` pixels.
        weight: `(K, N)`.

    >>> residual, ones = torch.tensor([[[3.0, 4.0]]]), torch.ones(1, 1)
    >>> round(flow_robust(residual, 5 * ones, ones).item(), 3)
    0.414
    """
    distance = torch.sqrt(residual.square().sum(-1) + 1e-12)
    return _mean(pseudo_huber(distance / sigma), weight)


def flow_l1(residual: Tensor, weight: Tensor) -> Tensor:
    """Compute the weighted mean absolute flow error per axis, in pixels.

    Args:
        residual: (K, N, 2) predicted minus measured target positions, in pixels.
        weight: (K, N) weights of the correspondences.

    Source: OmniMotion, eq. 6.

    >>> flow_l1(torch.tensor([[[3.0, -4.0]]]), torch.ones(1, 1)).item()
    3.5
    """
    return _mean(residual.abs().mean(-1), weight)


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
    return _mean(residual.diff(dim=1).abs().mean(-1), torch.minimum(weight[:, 1:], weight[:, :-1]))


def photometric(color: Tensor, observed: Tensor) -> Tensor:
    """Mean squared difference of rendered and observed colours `(K, N, 3)` in [0, 1]."""
    return (color - observed).square().mean()


def constancy(there: Tensor, here: Tensor, weight: Tensor) -> Tensor:
    """Photo consistency of the patches around points, which places them within a pixel.

    Mean of `r^2 / (1 + r^2)` over weighted points, r the patches' difference in units of
    COLOR_SCALE. For r of more than a few, as at occlusions, the gradient vanishes.

    Args:
        there: `(K, N, P, 3)` colours in [0, 1] around the predicted targets.
        here: `(K, N, P, 3)` around the sources.
        weight: `(K, N)`.

    Source: brightness constancy, Horn and Schunck 1981; the robust function of Geman and McClure,
    as Black and Anandan 1996 use it for flow.
    """
    square = ((there - here) / COLOR_SCALE).square().sum(-1).mean(-1)
    return _mean(square / (1 + square), weight)


def acceleration(before: Tensor, now: Tensor, after: Tensor) -> Tensor:
    """Compute the mean absolute second difference of 3D positions (..., 3) one frame apart.

    Source: OmniMotion, eq. 8.

    >>> acceleration(*(torch.tensor([[x, x, x]]) for x in (0.0, 1.0, 4.0))).item()
    2.0
    """
    return (before - 2 * now + after).abs().mean()


def depth_range(depth: Tensor, near: float, far: float) -> Tensor:
    """Mean squared overshoot of mapped depths outside [near, far].

    >>> depth_range(torch.tensor([0.5, 2.5]), 0.0, 2.0).item()
    0.125
    """
    return ((near - depth).clamp(min=0) + (depth - far).clamp(min=0)).square().mean()


def total(terms: Mapping[str, Tensor], weights: Mapping[str, float | Tensor]) -> Tensor:
    """Sum of `terms` under their weights by name."""
    weighted = sum(weights[name] * term for name, term in terms.items())
    assert isinstance(weighted, Tensor), "there is always a flow term"
    return weighted


def _mean(values: Tensor, weight: Tensor) -> Tensor:
    return (values * weight).sum() / weight.sum().clamp(min=1)
