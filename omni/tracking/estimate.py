"""Tracks on a tracker's device, as they pass from the tracker through the rules of visibility.

Shapes: N queries, M requested times. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.interface import STATIC
from omni.geometry.records import ArrayRecord

__all__ = ["TrackEstimate"]


@dataclass
class TrackEstimate(ArrayRecord):
    """Tracks as a tracker finds them. `VisibilityRules` has the last word on their visibility.

    Attributes:
        xy: (N, M, 2) positions.
        visible: (N, M) flags.
        visibility: (N, M) probability that the point is visible.
        confidence: (N, M) probability that it is visible and correctly located.
        sigma: (N, M) size of the error ellipse; see `omni.geometry.covariance`.
        aspect: (N, M) its aspect ratio.
        correlation: (N, M) its correlation.
        source: (N, M, 2) uint8 indices into `TRACK_SOURCES` of the position and its runner-up.
        unverified: (N, M) mask of the positions whose colors remain to be compared with the query.
        bridged: (N, M) mask of the positions that hold even if no flow connects them to the query.
    """

    xy: Tensor
    visible: Tensor
    visibility: Tensor
    confidence: Tensor
    sigma: Tensor
    aspect: Tensor
    correlation: Tensor
    source: Tensor
    unverified: Tensor
    bridged: Tensor

    def select_times(self, columns: Tensor | slice) -> Self:
        """Select times by their index."""
        return type(self)(*(values[:, columns] for values in vars(self).values()))

    @classmethod
    def stay(cls, xy: Tensor, sigma: Tensor) -> Self:
        """Leave points (N, 2) in place and invisible, with standard deviations (N, M)."""
        zero, no = torch.zeros_like(sigma), torch.zeros_like(sigma, dtype=torch.bool)
        sources = sigma.new_full((*sigma.shape, 2), STATIC, dtype=torch.uint8)
        positions = xy[:, None].expand(*sigma.shape, 2)
        return cls(positions, no, zero, zero, sigma, zero + 1, zero, sources, no, ~no)
