"""Derive the reported visibility, confidence and sigma from the estimate of a track.

A lost point is not visible and has a large sigma. Its confidence is 0 although its visibility is
not, because it may well be in view somewhere else.

Shapes: N queries, M times. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Generic

import torch
from torch import Tensor

from omni.correspondences.interface import MIN_SIGMA_PX, estimate_inlier_probability
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import Array
from omni.tracking.interface import VISIBLE_PROBABILITY, TrackEstimate

__all__ = ["TrackResult", "compute_lost_sigma", "finish_tracks"]

LOST_SIGMA_FRACTION = 0.15
"""Standard deviation of a lost point, as a fraction of the short side, per square root of the
number of frames since the query."""


@dataclass
class TrackResult(Generic[Array]):
    """Finished tracks in processing pixels, as tensors or NumPy arrays.

    Attributes:
        xy: (N, M, 2) positions.
        visible: (N, M) mask of the positions at which the point is seen.
        visibility: (N, M) probability that the point is visible.
        confidence: (N, M) probability that the point is visible and located correctly.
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
    """Compute the confidence of tracks, and the visibility and sigma of their lost positions.

    Args:
        tracks: Estimates at M times.
        elapsed: (N or 1, M) number of frames between each query and each time.
        size: Processing size (h, w).
    """
    lost = tracks.lost
    visibility = tracks.visibility
    at_query = elapsed == 0

    variance = lost * compute_lost_sigma(elapsed, size) ** 2
    variance.addcmul_(tracks.sigma, tracks.sigma)
    sigma = variance.sqrt_().masked_fill_(at_query, 0)
    is_round = at_query | lost

    return TrackResult(
        xy=tracks.xy,
        visible=tracks.visible,
        visibility=torch.where(lost, visibility.clamp(max=VISIBLE_PROBABILITY), visibility),
        confidence=~lost * visibility * estimate_inlier_probability(sigma, size),
        sigma=sigma.clamp(min=MIN_SIGMA_PX),
        aspect=tracks.aspect.masked_fill(is_round, 1),
        correlation=tracks.correlation.masked_fill(is_round, 0),
        source=tracks.source,
        mismatched=tracks.mismatched,
    )


def compute_lost_sigma(elapsed: Array, size: tuple[int, int]) -> Array:
    """Return sigma (...) of points that are lost for some frames (...), in pixels at `size`."""
    return LOST_SIGMA_FRACTION * min(size) * elapsed**0.5
