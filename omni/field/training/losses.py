"""Loss terms of the fit, as pure functions.

Each returns one value per ray or point. Positions are in pixels at a 256 px short side, so that the
weights of the terms do not depend on the resolution. S is the number of samples per ray.

`objective.compute_losses` applies them to a batch. The smoothness term, which depends on no ray, is
`Bijection.measure_roughness`.
"""

import torch
from torch import Tensor

__all__ = ["acceleration", "depth_prior", "distortion", "flow", "photometric"]

OUTLIER_SCALE_PX = 2.0
"""Position error beyond which the penalty grows only logarithmically."""

POSITION_NOISE_PX = 0.2
"""Position error below which the penalty is quadratic: about the noise in a clean video."""

COLOR_NOISE = 0.01
"""Color error below which the penalty is quadratic: about the noise of a clean video."""

DEPTH_WEIGHT_FLOOR = 0.01
"""Rendering weight added in the depth prior, which bounds the penalty of an empty depth."""


def flow(residual: Tensor, scale: float | Tensor = OUTLIER_SCALE_PX) -> Tensor:
    """Compute the robust length `s log(1 + |residual| / s)` (...) of position errors (..., D).

    Up to the scale s, it is close to the L1 loss of OmniMotion, eq. 6. Its gradient vanishes for
    large errors, as when a track lies on another surface.

    >>> round(flow(torch.tensor([3.0, 4.0]), 5.0).item(), 2)
    3.47
    """
    squared = sum(part.square() for part in residual.unbind(-1)) + POSITION_NOISE_PX**2
    length = torch.as_tensor(squared).sqrt()
    return scale * (length / scale).log1p()


def photometric(color: Tensor, observed: Tensor) -> Tensor:
    """Compute the Charbonnier penalty (...) of the RMS difference of colors (..., 3) in [0, 1].

    Source: OmniMotion, eq. 7, made robust to reflections and other changes of appearance.

    >>> round(photometric(torch.full((3,), 0.5), torch.zeros(3)).item(), 3)
    0.5
    """
    return ((color - observed).square().mean(-1) + COLOR_NOISE**2).sqrt()


def acceleration(before: Tensor, now: Tensor, after: Tensor) -> Tensor:
    """Compute the robust length (...) of the second difference of positions (..., 3).

    Source: OmniMotion, eq. 8.

    >>> steady, turning = torch.tensor([[0.0, 1.0, 2.0], [0.0, 1.0, 0.0]])[..., None]
    >>> bool(acceleration(*steady) < acceleration(*turning))
    True
    """
    return flow(before - 2 * now + after)


def depth_prior(weight: Tensor, depth: Tensor, expected: Tensor) -> Tensor:
    """Compute the negative log (...) of the rendering weight within one knot of an expected depth.

    Args:
        weight: (S, ...) rendering weights.
        depth: (S, ...) depths of the samples, in knots.
        expected: (...) pseudo-depth of each ray.
    """
    nearness = (1 - (depth - expected).abs()).clamp(min=0)
    nearby_weight = (weight * nearness).sum(0)
    return -(nearby_weight + DEPTH_WEIGHT_FLOOR).log()


def distortion(weight: Tensor) -> Tensor:
    """Compute the spread `sum_{k != l} w_k w_l` (...) of rendering weights (S, ...).

    This is the distortion loss of Barron et al., mip-NeRF 360, eq. 15, for an ordinal depth: any
    two samples count as equally far apart.

    >>> distortion(torch.tensor([[0.5, 1.0], [0.5, 0.0]])).tolist()
    [0.5, 0.0]
    """
    return 1 - weight.square().sum(0)
