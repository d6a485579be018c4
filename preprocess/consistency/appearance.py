"""The appearance filter: reject correspondences whose end points have dissimilar features.

Cycle consistency misses flow that maps an occluded surface onto another one and back. Semantic
features detect many of these errors.

Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, section 4.1.
"""

import numpy as np

from omni.storage.codec import decode_descriptors

__all__ = ["MIN_FILTERED_GAP", "feature_similarity"]

MIN_FILTERED_GAP = 3
"""Smallest frame gap at which direct flow is filtered by appearance, as in the paper."""

_Stencil = tuple[np.ndarray, np.ndarray]
"""Flat patch indices and bilinear weights, each (4, ...)."""


def feature_similarity(
    source: np.ndarray,
    target: np.ndarray,
    source_xy: np.ndarray,
    target_xy: np.ndarray,
    size: tuple[int, int],
) -> np.ndarray:
    """Compute the cosine similarity of bilinearly interpolated patch features.

    Args:
        source: (C, r, c) int8 descriptors of the source frame, as stored.
        target: (C, r, c) int8 descriptors of the target frame.
        source_xy: (..., 2) positions in the source frame, in pixels.
        target_xy: (..., 2) positions in the target frame, in pixels.
        size: Frame size (h, w) that the positions refer to.

    Returns:
        (...) similarities in [-1, 1].
    """
    first, second = (decode_descriptors(code).reshape(len(code), -1) for code in (source, target))
    start, end = (_bilinear_stencil(xy, size, source.shape[1:]) for xy in (source_xy, target_xy))
    # Inner products are bilinear, so interpolating Gram matrices avoids C values per point.
    product = _interpolate_gram(first.T @ second, start, end)
    source_norm = _interpolate_gram(first.T @ first, start, start)
    target_norm = _interpolate_gram(second.T @ second, end, end)
    return product / np.sqrt(np.maximum(source_norm * target_norm, 1e-12))


def _bilinear_stencil(xy: np.ndarray, size: tuple[int, int], grid: tuple[int, ...]) -> _Stencil:
    """Find the four surrounding patches of each pixel position, and their bilinear weights."""
    rows, columns = grid
    x = np.clip(xy[..., 0] * (columns / size[1]) - 0.5, 0, columns - 1)
    y = np.clip(xy[..., 1] * (rows / size[0]) - 0.5, 0, rows - 1)
    left, top = x.astype(np.intp), y.astype(np.intp)
    right, bottom = np.minimum(left + 1, columns - 1), np.minimum(top + 1, rows - 1)
    dx, dy = x - np.floor(x), y - np.floor(y)
    index = [row * columns + column for row in (top, bottom) for column in (left, right)]
    return np.stack(index), np.stack([wy * wx for wy in (1 - dy, dy) for wx in (1 - dx, dx)])


def _interpolate_gram(gram: np.ndarray, first: _Stencil, second: _Stencil) -> np.ndarray:
    """Compute inner products of interpolated features from the patches' inner products `gram`."""
    total = np.zeros_like(first[1][0])
    for index, weight in zip(*first, strict=True):
        total += weight * (gram.take(index * len(gram) + second[0]) * second[1]).sum(0)
    return total
