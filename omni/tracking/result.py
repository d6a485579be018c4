"""The tracks as they are reported.

A lost point is not visible. Its confidence is 0 although its visibility is not, because it may well
be in view somewhere else.

Shapes: N queries, M times. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Generic

import torch
from torch import Tensor

from omni.correspondences.interface import MIN_SIGMA_PX
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import Array, tolerance_scale
from omni.tracking.errors.distribution import compute_confidence
from omni.tracking.interface import VISIBLE_PROBABILITY, TrackEstimate

__all__ = ["TrackResult", "finish_tracks", "limit_sigma"]


@dataclass
class TrackResult(Generic[Array]):
    """Finished tracks in processing pixels, as tensors or NumPy arrays.

    Attributes:
        xy: (N, M, 2) positions.
        visible: (N, M) mask of the positions at which the point is seen.
        visibility: (N, M) probability that the point is visible.
        confidence: (N, M) probability that the point is visible and located correctly.
        lost: (N, M) mask of the positions that could be observed, but belong to another point.
        sigma: (N, M) size of the error ellipse; see `omni.geometry.covariance`.
        aspect: (N, M) aspect ratio of the ellipse.
        correlation: (N, M) correlation of the errors along x and y.
        source: (N, M, 2) indices into `SOURCES` of the position and its runner-up.
        mismatched: (N, M) mask of the positions that the original frames have shown to be wrong.
    """

    xy: Array
    visible: Array
    visibility: Array
    confidence: Array
    lost: Array
    sigma: Array
    aspect: Array
    correlation: Array
    source: Array
    mismatched: Array

    @property
    def by_field(self) -> Array:
        """(N, M) mask of the positions that come from the field."""
        return has_trait(self.source[..., 0], Trait.IN_VOLUME)


def finish_tracks(
    tracks: TrackEstimate, elapsed: Tensor, size: tuple[int, int]
) -> TrackResult[Tensor]:
    """Make the arrays of judged or interpolated tracks agree with each other and with the queries.

    Args:
        tracks: Estimates at M times.
        elapsed: (N or 1, M) number of frames between each query and each time.
        size: Processing size (h, w).
    """
    lost = tracks.lost
    at_query = elapsed == 0
    is_round = at_query | lost
    visibility = torch.where(
        lost, tracks.visibility.clamp(max=VISIBLE_PROBABILITY), tracks.visibility
    )
    sigma = tracks.sigma.masked_fill(at_query, 0)
    return TrackResult(
        xy=tracks.xy,
        visible=tracks.visible,
        visibility=visibility,
        confidence=~lost * compute_confidence(visibility, sigma / tolerance_scale(size)),
        lost=lost & (visibility > 0),
        sigma=sigma.clamp_(MIN_SIGMA_PX, limit_sigma(size)),
        aspect=tracks.aspect.masked_fill(is_round, 1),
        correlation=tracks.correlation.masked_fill(is_round, 0),
        source=tracks.source,
        mismatched=tracks.mismatched,
    )


def limit_sigma(size: tuple[int, int]) -> float:
    """Return the sigma of a point that may be anywhere in frames of `size` (h, w)."""
    return max(size) / 2
