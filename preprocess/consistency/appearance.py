"""The appearance filter: reject correspondences whose end points have dissimilar features.

Cycle consistency misses flow that maps an occluded surface onto another one and back. Semantic
features detect many of these errors.

Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, section 4.1.
"""

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["MIN_FILTERED_GAP", "feature_similarity"]

MIN_FILTERED_GAP = 3
"""Smallest frame gap at which direct flow is filtered by appearance, as in the paper."""

_Stencil = tuple[Tensor, Tensor]
"""Flat patch indices and bilinear weights, each (B, 4, N)."""


def feature_similarity(
    source: np.ndarray,
    target: np.ndarray,
    source_xy: Tensor,
    target_xy: Tensor,
    size: tuple[int, int],
) -> Tensor:
    """Compute the cosine similarity of bilinearly interpolated patch features.

    Args:
        source: (B, C, r, c) int8 descriptors of the source frames, as stored.
        target: (B, C, r, c) int8 descriptors of the target frames.
        source_xy: (B, 2, ...) float32 positions in the source frames, in pixels.
        target_xy: (B, 2, ...) positions in the target frames, on the same device.
        size: Frame size (h, w) that the positions refer to.

    Returns:
        (B, ...) similarities in [-1, 1], on the device of the positions.
    """
    first = F.normalize(torch.tensor(source, device=source_xy.device).flatten(2).float())
    second = F.normalize(torch.tensor(target, device=source_xy.device).flatten(2).float())
    start = _bilinear_stencil(source_xy.flatten(2), size, source.shape[2:])
    end = _bilinear_stencil(target_xy.flatten(2), size, source.shape[2:])

    # Inner products are bilinear, so interpolating Gram matrices avoids C values per point.
    product = _interpolate_gram(first.mT @ second, start, end)
    source_norm = _interpolate_gram(first.mT @ first, start, start)
    target_norm = _interpolate_gram(second.mT @ second, end, end)
    return (product * (source_norm * target_norm).clamp(min=1e-12).rsqrt()).view_as(source_xy[:, 0])


def _bilinear_stencil(xy: Tensor, size: tuple[int, int], grid: tuple[int, ...]) -> _Stencil:
    """Find the four surrounding patches of positions (B, 2, N), and their bilinear weights."""
    rows, columns = grid
    x = (xy[:, 0] * (columns / size[1]) - 0.5).clamp(0, columns - 1)
    y = (xy[:, 1] * (rows / size[0]) - 0.5).clamp(0, rows - 1)
    left, top = x.long(), y.long()
    dx, dy = x.frac(), y.frac()
    right = (left + 1).clamp(max=columns - 1)
    bottom = (top + 1).clamp(max=rows - 1)
    index = [row + column for row in (top * columns, bottom * columns) for column in (left, right)]
    weights = [wy * wx for wy in (1 - dy, dy) for wx in (1 - dx, dx)]
    return torch.stack(index, 1), torch.stack(weights, 1)


def _interpolate_gram(gram: Tensor, first: _Stencil, second: _Stencil) -> Tensor:
    """Compute inner products (B, N) of interpolated features from those of patches (B, P, P)."""
    total = torch.zeros_like(second[1])
    for row, weight in zip(
        (first[0] * gram.shape[1]).split(1, 1), first[1].split(1, 1), strict=True
    ):
        total.addcmul_(
            gram.flatten(1).gather(1, (row + second[0]).flatten(1)).view_as(total), weight
        )
    return (total * second[1]).sum(1)
