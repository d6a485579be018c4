"""The canonical volume: density and color of every canonical point."""

import torch
from torch import Tensor, nn
from torch.nn.functional import softplus

from omni.field.model.networks import make_grid_encoding

__all__ = ["CanonicalVolume", "contract"]

DENSITY_BIAS = -4.0
"""Offset of the raw density. An untrained volume absorbs about 40% of the light, so that samples at
every depth receive a gradient."""


def contract(x: Tensor) -> Tensor:
    """Map all of space into the ball of radius 2; the identity inside the unit ball.

    `(2 - 1/|x|) x/|x|` for `|x| > 1`. The norm is clamped at 1 before dividing, so that the
    gradient at the origin stays finite.

    Args:
        x: (..., 3) points.

    Source: Barron et al., mip-NeRF 360, eq. 10.

    >>> contract(torch.tensor([4.0, 0.0, 0.0])).tolist()
    [1.75, 0.0, 0.0]
    """
    norm = x.square().sum(-1, keepdim=True).clamp(min=1).sqrt()
    return (2 - 1 / norm) * x / norm


class CanonicalVolume(nn.Module):
    """Hash grid and small MLP that predict the density and color of canonical points.

    Args:
        hidden: Width of the hidden layer.
        levels: Number of grid levels.
        log2_size: Base-2 logarithm of the maximum number of entries per level.
        device: Target device. On a GPU, tiny-cuda-nn computes the grid if it is available.
    """

    def __init__(
        self, hidden: int, levels: int, log2_size: int, device: torch.device | str = "cpu"
    ):
        super().__init__()
        self.encoding = make_grid_encoding(levels, log2_size, device)
        self.network = nn.Sequential(
            nn.Linear(self.encoding.width, hidden), nn.ReLU(), nn.Linear(hidden, 4)
        )

    @property
    def network_dtype(self) -> torch.dtype:
        """Precision of the networks."""
        return next(self.network.parameters()).dtype

    def forward(self, points: Tensor) -> tuple[Tensor, Tensor]:
        """Predict the density (...) and the color (..., 3) in [0, 1] of points (..., 3)."""
        x = contract(points)
        raw = self.network(self.encoding((x.reshape(-1, 3) + 2) / 4).view(*x.shape[:-1], -1))
        return softplus(raw[..., 0] + DENSITY_BIAS), torch.sigmoid(raw[..., 1:])
