"""Loss terms of the fit, as pure functions.

Flow residuals are in pixels at the processing resolution. The robust loss divides them by their
standard deviation, so that its weight is independent of the resolution.

Shapes: K frame pairs, N points per pair.
"""

from collections.abc import Mapping

import torch
from torch import Tensor

__all__ = [
    "acceleration",
    "bending",
    "depth_range",
    "flow_l1",
    "flow_robust",
    "pairwise_difference",
    "photometric",
    "photometric_robust",
    "total_variation",
    "weighted_sum",
]

COLOR_SCALE = 0.01
"""Color residual above which the robust penalty is linear: about the noise of a clean video."""


def flow_robust(residual: Tensor, sigma: Tensor, weight: Tensor) -> Tensor:
    """Compute the weighted mean Cauchy penalty `log(1 + |residual / sigma|^2)`.

    Its gradient vanishes for large residuals, such as those of tracks on another surface.

    Args:
        residual: (K, N, 2) predicted minus measured target positions, in pixels. Predictions
            outside the frame are included, so that they still receive a gradient.
        sigma: (K, N) standard deviations of the measurements, in pixels.
        weight: (K, N) weights of the correspondences.

    >>> residual, ones = torch.tensor([[[3.0, 4.0]]]), torch.ones(1, 1)
    >>> round(flow_robust(residual, 5 * ones, ones).item(), 3)
    0.693
    """
    return _weighted_mean(torch.log1p(residual.square().sum(-1) / sigma.square()), weight)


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


def photometric_robust(color: Tensor, observed: Tensor) -> Tensor:
    """Compute the mean Charbonnier penalty `sqrt(1 + r^2) - 1` of colors (K, N, 3) in [0, 1].

    The residual r is the root mean square over the channels, in units of `COLOR_SCALE`.
    """
    return (1 + (color - observed).square().mean(-1) / COLOR_SCALE**2).sqrt().mean() - 1


def bending(grids: Tensor) -> Tensor:
    """Compute the thin-plate energy `f_xx^2 + 2 f_xy^2 + f_yy^2` per node of grids (..., G, G).

    Source: Bookstein, Principal warps, 1989.

    >>> bending(torch.arange(16.0).view(4, 4)).item()
    0.0
    """
    # Matrix products are much faster than differences of slices, especially in the backward pass.
    first = torch.eye(grids.shape[-1], device=grids.device).diff(dim=0)
    second = first.diff(dim=0)
    slope, curvature = first.T @ first, second.T @ second
    return (grids * (grids @ curvature + curvature @ grids + 2 * slope @ grids @ slope)).mean()


def total_variation(image: Tensor) -> Tensor:
    """Sum the absolute differences between adjacent pixels of an image (..., H, W).

    >>> total_variation(torch.eye(2)).item()
    4.0
    """
    # The sum is linear for fixed signs. Differentiating it in that form takes far fewer passes.
    slope = torch.zeros_like(image)
    for dim in (-1, -2):
        sign = image.detach().diff(dim=dim).sign_()
        slope.narrow(dim, 1, sign.shape[dim]).add_(sign)
        slope.narrow(dim, 0, sign.shape[dim]).sub_(sign)
    return (slope * image).sum()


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
