"""The division of depth into bands, each of which holds one group of surfaces that move together.

Depth is ordinal and is measured in knots: the conditioner grids and the voxels are defined at the
integer depths 0 (near) to K - 1 (far). A band is a run of consecutive knots. Depth is continuous
within a band, and the space between two bands is empty. A plane needs only one knot.
"""

import torch
from torch import Tensor, nn

__all__ = ["DepthBands"]


class DepthBands(nn.Module):
    """The bands of a field with K depth knots.

    Attributes:
        limits: (K, 2) first and last knot of the band that each knot belongs to.
        labels: (K,) label of the segmented object in each knot's band, or 0.
        stiffness: (K,) weight of each knot in the smoothness loss.
    """

    limits: Tensor
    labels: Tensor
    stiffness: Tensor

    def __init__(self, num_knots: int):
        super().__init__()
        self.register_buffer("limits", torch.zeros(num_knots, 2))
        self.register_buffer("labels", torch.zeros(num_knots, dtype=torch.long))
        self.register_buffer("stiffness", torch.ones(num_knots))

    def __len__(self) -> int:
        """Return the number of knots K."""
        return len(self.limits)

    def is_partition(self) -> bool:
        """Return whether `limits` divides the knots into bands that do not overlap."""
        limits = self.limits.cpu()
        near, far = limits.T
        knots = torch.arange(len(self))
        in_own_band = (near >= 0) & (near <= knots) & (knots <= far) & (far < len(self))

        bands, knot_counts = limits.unique(dim=0, return_counts=True)
        first, last = bands.T
        complete = last - first + 1 == knot_counts
        return bool(in_own_band.all() and complete.all())

    def find_knot(self, depth: Tensor) -> Tensor:
        """Return the index (...) of the knot nearest to each depth (...)."""
        return depth.detach().nan_to_num().round().clamp(0, len(self) - 1).long()

    def find_limits(self, depth: Tensor) -> tuple[Tensor, Tensor]:
        """Return the near and the far limit (...) of the band nearest to each depth (...)."""
        knot = self.find_knot(depth)
        near, far = self.limits.T.contiguous()
        return near.take(knot), far.take(knot)

    def shift(self, depth: Tensor, offset: Tensor) -> Tensor:
        """Add offsets (...) to depths (...) without leaving their bands."""
        near, far = self.find_limits(depth)
        return (depth + offset).clamp(near, far)

    def get_sides(self) -> tuple[Tensor, Tensor]:
        """Return masks (K,) of the knots whose band continues in front of and behind them."""
        knots = torch.arange(len(self), device=self.limits.device)
        near, far = self.limits.T
        return knots > near, knots < far
