"""Compare the patch at each position with that at its query, in the processed frames.

Shapes: N queries, F frames, P samples of a patch. Positions are in processing pixels, and colors in
gray levels. Samples and channels come first, because a short last axis is much slower.
"""

from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.geometry.bilinear import sample_video
from omni.geometry.coords import make_ring

__all__ = ["PatchComparison", "compare_patches", "make_patch_offsets"]

RING_RADII_PX = 1.5, 5.0
"""Radii of the rings around the center of a patch, at a 256 px short side."""

RING_SAMPLES = 6
"""Number of samples on each ring."""

MIN_VARIANCE = 3.0
"""Added to the variance of a patch, so that noise does not correlate."""

_CORE = slice(1 + RING_SAMPLES)
"""The center of a patch and its inner ring."""


class PatchComparison(NamedTuple):
    """How positions (N, F) differ from their queries.

    Attributes:
        core_change: Mean difference of the center and the inner ring, apart from brightness.
        hue_change: That of their mean color.
        brightness_change: Magnitude of the log of the ratio of their brightness.
        correlation: Normalized cross-correlation of all samples.
    """

    core_change: Tensor
    hue_change: Tensor
    brightness_change: Tensor
    correlation: Tensor


def make_patch_offsets(scale: float) -> np.ndarray:
    """Return the offsets (P, 2) of the samples, given the result of `tolerance_scale`."""
    rings = (make_ring(RING_SAMPLES, scale * radius) for radius in RING_RADII_PX)
    return np.vstack([(0, 0), *rings], dtype=np.float32)


def compare_patches(
    video: Tensor,
    columns: Tensor,
    offsets: Tensor,
    query_patch: Tensor,
    xy: Tensor,
    jacobian: Tensor,
) -> PatchComparison:
    """Compare tracks with their queries.

    Args:
        video: (T, h, w, 3) uint8 frames of a window.
        columns: (F,) indices of the tracks' frames in it.
        offsets: (P, 2) result of `make_patch_offsets`.
        query_patch: (N, P, 3) colors around the queries.
        xy: (N, F, 2) positions.
        jacobian: (N, F, 2, 2) their derivatives by the query, which turn and stretch the patches.
    """
    steps = offsets[:, None, None]
    warped = xy.addcmul(jacobian[..., 0], steps[..., :1]).addcmul_(jacobian[..., 1], steps[..., 1:])
    seen = sample_video(video, warped, columns).movedim(-1, 0)  # (3, P, N, F)
    own = query_patch.permute(2, 1, 0)[..., None].contiguous()

    own_core, seen_core = own[:, _CORE], seen[:, _CORE]
    gain = (seen_core.mean((0, 1)) + 1) / (own_core.mean((0, 1)) + 1)
    difference = seen_core / gain - own_core
    return PatchComparison(
        core_change=difference.abs().mean((0, 1)),
        hue_change=difference.mean(1).abs_().mean(0),
        brightness_change=gain.log_().abs_(),
        correlation=_correlate(own, seen),
    )


def _correlate(first: Tensor, second: Tensor) -> Tensor:
    """Return the correlation (N, F) of patches (3, P, N, 1) with others (3, P, N, F)."""
    first, second = (patch - patch.mean(1, keepdim=True) for patch in (first, second))
    product = (first * second).mean((0, 1))
    variances = [patch.square_().mean((0, 1)) + MIN_VARIANCE for patch in (first, second)]
    return product * torch.rsqrt(variances[0] * variances[1])
