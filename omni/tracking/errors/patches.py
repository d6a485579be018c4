"""Sample the patch at each position once, and make all comparisons with that at its query.

Shapes: N queries, F frames, P samples of a patch; see `omni.correspondences.contradiction`.
Positions are in processing pixels, and colors in gray levels. Samples and channels come first,
because a short last axis is much slower.
"""

from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.contradiction import (
    CORE,
    INSIDE,
    SURROUNDINGS,
    ColorCheck,
    QueryColors,
)
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.bilinear import sample_video
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate

__all__ = ["PatchComparison", "compare_patches"]

MIN_VARIANCE = 3.0
"""Added to the variance of a patch, so that noise does not correlate."""

MIN_CONTRAST = 2.0
"""Added to the contrast of a ridge, so that noise does not make it come and go."""

_MIDDLE_RING = slice(CORE.stop, SURROUNDINGS.start)
"""Samples of a patch that lie beside a line through its center, or on it."""


@dataclass
class PatchComparison(ArrayRecord):
    """How positions (N, F) differ from their queries.

    Attributes:
        core_change: Mean difference of the center and the inner ring, apart from brightness.
        hue_change: That of their mean color.
        brightening: Log of the ratio of their brightness.
        surround_change: Difference of the calmer sides of the outer ring. It is small if the point
            alone has left, and large if the light or the pose has changed.
        local_change: Log of the factor by which the center and the inner ring differ more.
        correlation: Normalized cross-correlation of the samples within the outer ring.
        ridge_change: Log of the factor by which `ridge` has changed.
        ridge: (N, 1) contrast of the query with both of two opposite sides, as that of a thin leg.
        along_ridge: (N, 1) the same along the axis with the least contrast. It is low on a line or
            an edge, along which a track can slide.
        prominence: (N, 1) brightness of the query above that beside it, which no shadow has.
        is_contradicted: Mask of the positions that cannot show the surface of their query.
    """

    core_change: Tensor
    hue_change: Tensor
    brightening: Tensor
    surround_change: Tensor
    local_change: Tensor
    correlation: Tensor
    ridge_change: Tensor
    ridge: Tensor
    along_ridge: Tensor
    prominence: Tensor
    is_contradicted: Tensor


def compare_patches(
    colors: ColorCheck,
    video: Tensor,
    first: int,
    frames: np.ndarray,
    queries: QueryColors,
    tracks: TrackEstimate,
    tested: Tensor,
) -> PatchComparison:
    """Compare tracks with their queries.

    Args:
        colors: The color check of the video.
        video: (T, h, w, 3) uint8 frames of a window.
        first: Index of its first frame.
        frames: (F,) frames of the tracks.
        queries: Result of `ColorCheck.describe_queries`.
        tracks: Their tracks, whose Jacobians turn and stretch the patches.
        tested: (N, F) mask of the positions that may be contradicted.
    """
    steps = colors.offsets[:, None, None]
    warped = tracks.xy.addcmul(tracks.jacobian[..., 0], steps[..., :1])
    warped.addcmul_(tracks.jacobian[..., 1], steps[..., 1:])
    columns = torch.from_numpy(frames - first).to(video.device)
    seen = sample_video(video, warped, columns).movedim(-1, 0)  # (3, P, N, F)
    own = queries.patch.permute(2, 1, 0)[..., None].contiguous()

    own_core, seen_core = own[:, CORE], seen[:, CORE]
    gain = (seen_core.mean((0, 1)) + 1) / (own_core.mean((0, 1)) + 1)
    difference = seen_core / gain - own_core
    around = (seen[:, SURROUNDINGS] - own[:, SURROUNDINGS]).abs_().mean(0)
    around = torch.minimum(*around.chunk(2)).mean(0)  # the lesser of two opposite samples
    at_core = (seen_core - own_core).abs_().mean((0, 1))
    own_axes, seen_axes = map(_measure_axes, (own, seen))
    ridge = own_axes.amax(0)
    is_assumed = has_trait(tracks.source[..., 0], Trait.ASSUMED)
    return PatchComparison(
        core_change=difference.abs().mean((0, 1)),
        hue_change=difference.mean(1).abs_().mean(0),
        brightening=gain.log_(),
        surround_change=around,
        local_change=((at_core + 1) / (around + 1)).log_(),
        correlation=_correlate(own[:, INSIDE], seen[:, INSIDE]),
        ridge_change=((seen_axes.amax(0) + MIN_CONTRAST) / (ridge + MIN_CONTRAST)).log_(),
        ridge=ridge,
        along_ridge=own_axes.amin(0),
        prominence=(own[:, :1] - own[:, _MIDDLE_RING]).mean((0, 1)),
        is_contradicted=colors.compare(
            queries, frames, seen.permute(2, 3, 1, 0), tested, is_assumed
        ),
    )


def _measure_axes(patch: Tensor) -> Tensor:
    """Return the lesser contrast (4, N, F) of the centers of patches with two opposite samples."""
    contrast = (patch[:, _MIDDLE_RING] - patch[:, :1]).abs_().mean(0)
    return torch.minimum(*contrast.chunk(2))


def _correlate(first: Tensor, second: Tensor) -> Tensor:
    """Return the correlation (N, F) of patches (3, P, N, 1) with others (3, P, N, F)."""
    first, second = (patch - patch.mean(1, keepdim=True) for patch in (first, second))
    product = (first * second).mean((0, 1))
    variances = [patch.square_().mean((0, 1)) + MIN_VARIANCE for patch in (first, second)]
    return product * torch.rsqrt(variances[0] * variances[1])
