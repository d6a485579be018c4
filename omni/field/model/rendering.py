"""Volume rendering as pure functions: density -> weights -> composite.

Training and inference use the same functions. The first axis holds the S samples of a ray, from
front to back, because operations along a short last axis are several times slower.
"""

import torch
from torch import Tensor

__all__ = ["composite", "weights"]


def weights(density: Tensor) -> Tensor:
    """Compute the rendering weights `w_k = T_k (1 - exp(-density_k))` of samples (S, ...).

    `T_k = exp(-sum_{l<k} density_l)` is the transmittance. Every pixel shows a surface, so the last
    sample is opaque and the weights sum to one.

    Source: OmniMotion, eq. 2.

    >>> weights(torch.tensor([2.0, 2.0, 1.0]).log()).tolist()
    [0.5, 0.25, 0.25]
    """
    transmittance = [torch.ones_like(density[0])]
    for transparency in density[:-1].neg().exp():
        transmittance.append(transmittance[-1] * transparency)
    transmittance.append(torch.zeros_like(density[0]))
    return -torch.stack(transmittance).diff(dim=0)  # w_k = T_k - T_{k+1}


def composite(weight: Tensor, values: Tensor) -> Tensor:
    """Sum values (S, ..., D) along rays with rendering weights (S, ...), giving (..., D).

    >>> composite(torch.tensor([0.25, 0.75]), torch.tensor([[0.0], [8.0]])).item()
    6.0
    """
    return (weight[..., None] * values).sum(0)
