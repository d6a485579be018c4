"""Find the positions at which the original frames contradict a track.

The colors on rings around a position are compared with the colors around its query. There are two
kinds of evidence:

- The query is on a detail that stands out, and that detail has changed although its surroundings
  have not. The track then follows the background, from which the detail has moved away.
- The query's pattern is distinct, and an unrelated one of similar contrast has taken its place.

A plain patch is neither. Blur and changes of light keep the patterns correlated, or lower the
contrast, so they are no evidence either.

Shapes: N queries, F frames, n positions, P samples. Colors are RGB in gray levels, and their
distance is Euclidean. A sample is a pixel of the pyramid level on which the query stands out most.
"""

from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import inside, make_ring, rescale
from omni.runtime.threads import chunk_slices
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames

__all__ = ["verify_patches"]

MIN_DETAIL_CONTRAST = 30.0
"""Distance of a detail's colors from the median of its surroundings."""

COARSER_LEVEL_FACTOR = 0.8
"""Discount of a detail's contrast with each level, because a finer one reveals smaller errors."""

MIN_CHANGE = 0.25
"""Color change above which a detail may have moved, relative to its contrast."""

MAX_MOVED_CORRELATION = 0.75
"""Correlation with the query above which the change of a detail may be blur."""

MAX_CHANGE_AROUND_MOVED = 0.3
"""Change of the surroundings of a detail that has moved, relative to the detail's change."""

MAX_CHANGE_AROUND_GONE = 0.1
"""Change of the surroundings of a detail that is gone, relative to the detail's change."""

MIN_PATTERN_CONTRAST = 15.0
"""Standard deviation of the colors of a distinct pattern."""

MIN_CONTRAST_RATIO = 0.7
"""Contrast, relative to the query's, below which a pattern may be blurred."""

MAX_UNRELATED_CORRELATION = 0.4
"""Correlation with the query below which a pattern is unrelated."""

MAX_HUE_CHANGE = 40.0
"""Change of a pattern's mean color, apart from brightness, beyond which it is another surface."""

DRIFT_SAMPLES = 1.5
"""Least sigma of a contradicted position, per square root of the frames since its query."""

DETAIL_SPEED_SAMPLES = 0.7
"""Least sigma of a detail that has moved, per frame since its query."""

BATCH_POSITIONS = 2**11
"""Number of positions that are compared at once."""

_OFFSETS = np.vstack(
    [
        make_ring(count=1, radius=0),
        make_ring(count=8, radius=1.5),
        make_ring(count=7, radius=3),
        make_ring(count=8, radius=5),
        make_ring(count=15, radius=8),
    ]
)
"""(P, 2) offsets of the samples of a patch from its center."""

_CORE = slice(9)
"""Samples at the center and on the innermost ring."""

_INSIDE = slice(-15)
"""All samples but the outermost ring."""

_SURROUNDINGS = slice(-15, None)
"""Samples on the outermost ring."""


class _Evidence(NamedTuple):
    """Masks (n,) of the ways in which positions differ from their queries.

    Attributes:
        detail_moved: The detail has changed, but not its surroundings. This raises sigma.
        detail_gone: The detail has moved and left little trace. The point is lost.
        other_pattern: An unrelated pattern has replaced the query's. This raises sigma.
        other_surface: The unrelated pattern also has another hue. The point is lost.
    """

    detail_moved: np.ndarray
    detail_gone: np.ndarray
    other_pattern: np.ndarray
    other_surface: np.ndarray


def verify_patches(
    video: OriginalFrames,
    query_frames: Tensor,
    query_xy: Tensor,
    frames: np.ndarray,
    tracks: TrackEstimate,
    is_aligned: Tensor,
) -> tuple[Tensor, Tensor]:
    """Compare the patch of each query with those along its track.

    Args:
        video: Loaded frames.
        query_frames: (N,) frames of the queries.
        query_xy: (N, 2) their positions in processing pixels.
        frames: (F,) frames of the tracks.
        tracks: Refined tracks, whose visible and unverified positions are tested.
        is_aligned: (N, F) mask of the positions at which a template matches, which may be newer
            than the query's.

    Returns:
        `Evidence.drift` and `Evidence.is_missing`, both (N, F).
    """
    region = video.region
    starts = query_frames.cpu().numpy()
    origins = rescale(query_xy, region.size, region.extent).cpu().numpy()
    xy = rescale(tracks.xy, region.size, region.extent).cpu().numpy()
    jacobian = tracks.jacobian.cpu().numpy()
    elapsed = np.abs(frames - starts[:, None])

    levels, patches, detail_contrast = _describe_queries(video, starts, origins)
    _, pattern_contrast = _center(patches)
    has_detail = detail_contrast > MIN_DETAIL_CONTRAST
    has_pattern = pattern_contrast > MIN_PATTERN_CONTRAST
    has_unaligned_pattern = has_pattern[:, None] & ~is_aligned.cpu().numpy()

    tested = (tracks.visible & tracks.unverified).cpu().numpy() & inside(xy, region.extent)
    tested &= (elapsed > 0) & (has_detail[:, None] | has_unaligned_pattern)
    tested_columns, tested_rows = tested.T.nonzero()  # by frame, so that a batch reads few frames

    min_sigma = np.zeros(tested.shape, np.float32)
    lost = np.zeros_like(tested)
    for batch in chunk_slices(len(tested_rows), BATCH_POSITIONS):
        rows, columns = tested_rows[batch], tested_columns[batch]
        cells = (rows, columns)
        offsets = _OFFSETS @ jacobian[cells].swapaxes(1, 2)
        seen = video.sample_colors(frames[columns], levels[rows], xy[cells], offsets)
        evidence = _compare(patches[rows], detail_contrast[rows], seen)

        moved = evidence.detail_moved & has_detail[rows]
        replaced = evidence.other_pattern & has_unaligned_pattern[cells]
        drift = (moved | replaced) * DRIFT_SAMPLES * np.sqrt(elapsed[cells])
        min_sigma[cells] = np.maximum(drift, moved * DETAIL_SPEED_SAMPLES * elapsed[cells])
        lost[cells] = (moved & evidence.detail_gone) | (replaced & evidence.other_surface)

    min_sigma *= region.scale * 2.0 ** levels[:, None]  # from samples to processing pixels
    device = tracks.xy.device
    return torch.from_numpy(min_sigma).to(device), torch.from_numpy(lost).to(device)


def _describe_queries(
    video: OriginalFrames, frames: np.ndarray, xy: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Sample queries (N, 2), in original pixels, on the levels on which they stand out most.

    Returns:
        The levels (N,), the colors (N, P, 3), and the contrast (N,) of core and surroundings.
    """
    levels = np.arange(video.processing_level + 1)
    patches = np.stack(
        [video.sample_colors(frames, level, xy, _OFFSETS) for level in levels.tolist()]
    )
    background = _find_median(patches[:, :, _SURROUNDINGS].swapaxes(2, 3))
    contrast = _find_median(_norm(patches[:, :, _CORE] - background[:, :, None]))

    best = (contrast * COARSER_LEVEL_FACTOR ** levels[:, None]).argmax(0)
    rows = np.arange(len(xy))
    return best, patches[best, rows], contrast[best, rows]


def _compare(query: np.ndarray, contrast: np.ndarray, seen: np.ndarray) -> _Evidence:
    """Compare colors (n, P, 3), as if each query had a pattern and a detail of `contrast` (n,)."""
    query_pattern, query_deviation = _center(query)
    seen_pattern, seen_deviation = _center(seen)
    product = np.einsum("npc,npc->n", query_pattern, seen_pattern)
    correlation = product / (len(_OFFSETS) * query_deviation * seen_deviation + 1e-3)
    detail_moved, detail_gone = _compare_details(query, contrast, seen, correlation)

    keeps_contrast = seen_deviation > MIN_CONTRAST_RATIO * query_deviation
    other_pattern = (correlation < MAX_UNRELATED_CORRELATION) & keeps_contrast

    # The hue change is the distance of the darker mean color from all multiples of the brighter.
    query_mean = query[:, 0] - query_pattern[:, 0]
    seen_mean = seen[:, 0] - seen_pattern[:, 0]
    brightness = np.maximum(_norm(query_mean), _norm(seen_mean))
    hue_change = _norm(np.cross(query_mean, seen_mean)) / (brightness + 1)
    other_surface = other_pattern & (hue_change > MAX_HUE_CHANGE)
    return _Evidence(detail_moved, detail_gone, other_pattern, other_surface)


def _compare_details(
    query: np.ndarray, contrast: np.ndarray, seen: np.ndarray, correlation: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return masks (n,) of the details that have moved and that are gone; see `_Evidence`."""
    change = _norm(seen - query)
    change_around = _find_median(change[:, _SURROUNDINGS])

    # A detail that is larger than the core changes at its rim first.
    on_detail = _norm(query[:, _INSIDE] - query[:, :1]) <= contrast[:, None] / 2
    mean_change = (change[:, _INSIDE] * on_detail).sum(1) / on_detail.sum(1)
    detail_change = np.maximum(_find_median(change[:, _CORE]), mean_change)

    # Blur would also have changed any texture of the surroundings.
    texture = _find_median(_norm(np.diff(query[:, _SURROUNDINGS], axis=1)))
    is_sharp = change_around < MAX_CHANGE_AROUND_MOVED * np.minimum(texture, detail_change / 2)
    moved = detail_change > MIN_CHANGE * contrast
    moved &= change_around < MAX_CHANGE_AROUND_MOVED * detail_change
    moved &= is_sharp | (correlation < MAX_MOVED_CORRELATION)

    # The more of the pattern remains, the more of the change could be blur.
    gone = moved & (detail_change > (MIN_CHANGE + correlation.clip(MIN_CHANGE)) * contrast)
    gone &= change_around < MAX_CHANGE_AROUND_GONE * detail_change
    return moved, gone


def _center(colors: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return colors (n, P, 3) without their mean, and their standard deviation (n,)."""
    mean = np.full((1, len(_OFFSETS)), 1 / len(_OFFSETS), np.float32) @ colors
    colors = colors - mean
    return colors, np.sqrt(np.einsum("npc,npc->n", colors, colors) / len(_OFFSETS))


def _norm(colors: np.ndarray) -> np.ndarray:
    """Return the Euclidean norms (...) of colors (..., 3)."""
    return np.sqrt(np.square(colors) @ np.ones(3, np.float32))


def _find_median(values: np.ndarray) -> np.ndarray:
    """Return the upper median along a short last axis, faster than `np.median`."""
    return np.sort(values)[..., values.shape[-1] // 2]
