"""The long tracks that supervise the fit, and their split into training and validation tracks.

Shapes: M tracks, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from omni.core.records import ArrayRecord
from omni.geometry.coords import inside, tolerance_scale

__all__ = ["LongTracks", "Supervision"]

MIN_CONFIDENCE = 0.02
"""Confidence below which a position does not supervise the field."""


@dataclass
class LongTracks(ArrayRecord):
    """Tracks that provide correspondences between any two frames.

    Attributes:
        xy: (M, T, 2) positions.
        sigma: (M, T) standard deviations in pixels.
        confidence: (M, T) probability that the point is visible and its position is right.
    """

    xy: Tensor
    sigma: Tensor
    confidence: Tensor

    @property
    def is_confident(self) -> Tensor:
        """(M, T) mask of the positions that are more likely right than not."""
        return self.confidence > 0.5

    def compute_weights(self, size: tuple[int, int]) -> Tensor:
        """Return the weight (M, T) in [0, 1] of each position, in frames of `size` (h, w).

        Doubtful positions keep some weight, because they are all that is known of fast limbs.
        """
        usable = (self.confidence > MIN_CONFIDENCE) & inside(self.xy, size)
        deviation = (1 + (self.sigma / tolerance_scale(size)).square()).sqrt()
        return (usable * self.confidence / deviation).sqrt()

    def hold_out(self, fraction: float, seed: int) -> "Supervision":
        """Set a random fraction of the tracks aside, but never all of them."""
        order = torch.randperm(len(self.xy), generator=torch.Generator().manual_seed(seed)).numpy()
        count = int(fraction * len(order))
        return Supervision(self.subset(order[count:]), self.subset(order[:count]))


@dataclass(frozen=True)
class Supervision:
    """The long tracks of one window.

    Attributes:
        training: Tracks that initialize and train the field.
        held_out: Tracks that only validate it. There may be none.
    """

    training: LongTracks
    held_out: LongTracks
