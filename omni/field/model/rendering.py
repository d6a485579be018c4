"""Volume rendering as pure functions: density -> alpha -> transmittance -> weights -> composite.

Training and inference use the same functions. The last axis holds the S samples of a ray, from
front to back, unless stated otherwise.
"""

import torch
from torch import Tensor
from torch.nn.functional import pad

__all__ = [
    "alpha",
    "composite",
    "distortion",
    "stratified_depths",
    "transmittance",
    "transmittance_at",
    "weights",
]

NEAR = 0.0
"""Depth of the near plane of a local volume."""
FAR = 2.0
"""Depth of the far plane of a local volume."""
UNIT_STEP = (FAR - NEAR) / 31
"""Step length at which `alpha` equals OmniMotion's `1 - exp(-density)`: 32 samples in [0, 2]."""


def stratified_depths(jitter: Tensor) -> Tensor:
    """Place one sample in each of S equal bins between NEAR and FAR.

    Args:
        jitter: (..., S) offsets from the bin centers in [-0.5, 0.5]; zero for inference.

    Returns:
        (..., S) ascending depths.

    Source: Mildenhall et al., NeRF, eq. 2.

    >>> stratified_depths(torch.zeros(4)).tolist()
    [0.25, 0.75, 1.25, 1.75]
    """
    samples = jitter.shape[-1]
    centers = torch.arange(samples, device=jitter.device, dtype=jitter.dtype) + 0.5
    return NEAR + (centers + jitter) * ((FAR - NEAR) / samples)


def alpha(density: Tensor, step: float) -> Tensor:
    """Compute the opacity `1 - exp(-density * step / UNIT_STEP)` of a ray segment.

    Scaling by the segment length `step` makes a ray's opacity independent of the sample count.

    >>> round(alpha(torch.tensor(1.0), UNIT_STEP).item(), 3)
    0.632
    """
    return 1 - torch.exp(-density * (step / UNIT_STEP))


def transmittance(opacity: Tensor) -> Tensor:
    """Compute the fraction of light that reaches each sample, `prod_{l<k} (1 - alpha_l)`.

    This sums logarithms because the gradient of `torch.cumprod` synchronizes with the host, which
    prevents capturing an update as a CUDA graph.

    >>> transmittance(torch.tensor([0.5, 0.5, 0.5])).tolist()
    [1.0, 0.5, 0.25]
    """
    log_transparency = (1 - opacity[..., :-1]).clamp(min=1e-10).log()
    return pad(log_transparency.cumsum(-1), (1, 0)).exp()


def transmittance_at(weight: Tensor, depth: Tensor, step: float, limit: Tensor) -> Tensor:
    """Compute the fraction of light that reaches a given depth on each ray.

    Args:
        weight: (..., S) rendering weights, each spread uniformly over its bin.
        depth: (..., S) depths of the bin centers.
        step: Length of a bin.
        limit: (...) depth at which to evaluate the transmittance.

    >>> weight, depth = torch.tensor([0.5, 0.5]), torch.tensor([0.5, 1.5])
    >>> transmittance_at(weight, depth, 1.0, torch.tensor(1.5)).item()
    0.25
    """
    traversed = ((limit[..., None] - depth) / step + 0.5).clamp(0, 1)
    return (1 - (weight * traversed).sum(-1)).clamp(0, 1)


def weights(opacity: Tensor) -> Tensor:
    """Compute the rendering weights `w_k = T_k alpha_k`, which sum to at most 1.

    >>> weights(torch.tensor([0.5, 0.5, 1.0])).tolist()
    [0.5, 0.25, 0.25]
    """
    return transmittance(opacity) * opacity


def composite(weight: Tensor, values: Tensor) -> Tensor:
    """Compute the weighted mean `sum_k w_k v_k / sum_k w_k` over the samples of each ray.

    Unlike in OmniMotion, the weights are normalized. Otherwise the position of a partly transparent
    ray would be biased toward the frame center. An empty ray gives the unweighted mean.

    Args:
        weight: (..., S) rendering weights.
        values: (..., S, D) values at the samples.

    Returns:
        Composited values (..., D).

    >>> round(composite(torch.tensor([1.0, 3.0]), torch.tensor([[0.0], [8.0]])).item(), 3)
    6.0
    """
    weight = weight + 1e-6
    # With samples and channels first, the sums run along the rays, which is several times faster.
    weight, values = weight.movedim(-1, 0), values.movedim((-2, -1), (0, 1))
    return ((weight[:, None] * values).sum(0) / weight.sum(0)).movedim(0, -1)


def distortion(weight: Tensor, depth: Tensor, step: float) -> Tensor:
    """Compute the spread (...) of the weights along rays whose depths ascend.

    `sum_kl w_k w_l |z_k - z_l| + step/3 sum_k w_k^2`

    Source: Barron et al., mip-NeRF 360, eq. 15; in the O(S) form of Sun et al., DVGOv2.
    """
    moment = weight * depth
    pairwise = 2 * (moment * weight.cumsum(-1) - weight * moment.cumsum(-1)).sum(-1)
    return pairwise + step / 3 * weight.square().sum(-1)
