"""Find the positions at which the original frames contradict a track.

The colors on rings around a position are compared with those around its query. There are two kinds
of evidence:

- The query is on a detail that stands out, and that detail has changed although its surroundings
  have not. The track then follows the background, from which the detail has moved away.
- The query's pattern is distinct, and an unrelated one of similar contrast has taken its place.

A plain patch is neither. Blur and changes of light keep the patterns correlated, or lower the
contrast, so they are no evidence either.

Shapes: N queries, F frames, n positions, P samples. Colors are RGB in gray levels, and their
distance is Euclidean. A sample is a pixel of the pyramid level on which the query stands out most.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import inside, rescale
from omni.runtime.threads import chunk_slices
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames, make_ring

__all__ = ["verify_patches"]

MIN_DETAIL_CONTRAST = 30.0
"""Distance of a detail's colors from the median of its surroundings."""

COARSER_LEVEL_FACTOR = 0.8
"""Discount of that contrast with each level, because a finer one reveals smaller errors."""

MIN_CHANGE, MAX_MOVED_CORRELATION = 0.25, 0.75
"""Change of a detail that has moved, relative to its contrast, and the correlation that remains."""

MAX_CHANGE_AROUND_MOVED, MAX_CHANGE_AROUND_GONE = 0.3, 0.1
"""Change of its surroundings relative to its own, and the same for a detail that is gone."""

MIN_PATTERN_CONTRAST = 15.0
"""Standard deviation of the colors of a distinct pattern."""

MIN_CONTRAST_RATIO, MAX_UNRELATED_CORRELATION = 0.7, 0.4
"""Relative contrast below which a pattern may be blurred, and the correlation of another one."""

MAX_HUE_CHANGE = 40.0
"""Change of its mean color, apart from brightness, beyond which it is another surface."""

DRIFT_SAMPLES, DETAIL_SPEED_SAMPLES = 1.5, 0.7
"""Least sigma of a contradicted position per square root of the frames since its query, and that
of a detail that has moved per frame."""

MIN_MISMATCH_GROWTH = 2.0
"""Factor by which sigma must grow, for the track to count as having been wrong."""

BATCH_POSITIONS = 2**11
"""Number of positions that are compared at once."""

_OFFSETS = np.vstack(
    [make_ring(1, 0), make_ring(8, 1.5), make_ring(7, 3), make_ring(8, 5), make_ring(15, 8)]
)
_CORE, _INSIDE, _SURROUNDINGS = slice(9), slice(-15), slice(-15, None)


def verify_patches(
    video: OriginalFrames,
    query_frames: Tensor,
    query_xy: Tensor,
    frames: np.ndarray,
    tracks: TrackEstimate,
    is_aligned: Tensor,
) -> TrackEstimate:
    """Return tracks that are lost, or have a larger sigma, where their query's patch is missing.

    Args:
        video: Loaded frames.
        query_frames: (N,) frames of the queries.
        query_xy: (N, 2) their positions in processing pixels.
        frames: (F,) frames of the tracks.
        tracks: Refined tracks, whose visible and unverified positions are tested.
        is_aligned: (N, F) mask of the positions at which a template matches, which may be newer
            than the query's.
    """
    region = video.region
    starts = query_frames.cpu().numpy()
    origins, xy = (
        rescale(v, region.size, region.extent).cpu().numpy() for v in (query_xy, tracks.xy)
    )
    levels, patches, contrast = _describe_queries(video, starts, origins)
    elapsed = np.abs(frames - starts[:, None])
    jacobian = tracks.jacobian.cpu().numpy()
    has_detail = contrast > MIN_DETAIL_CONTRAST
    is_unexplained = (
        ~is_aligned.cpu().numpy() & (_center(patches)[1] > MIN_PATTERN_CONTRAST)[:, None]
    )
    tested = (tracks.visible & tracks.unverified).cpu().numpy() & inside(xy, region.extent)
    columns, rows = (tested & (elapsed > 0) & (has_detail[:, None] | is_unexplained)).T.nonzero()
    samples = np.zeros(tested.shape, np.float32)
    lost = np.zeros_like(tested)
    for batch in chunk_slices(len(rows), BATCH_POSITIONS):
        n, column = cells = rows[batch], columns[batch]
        offsets = _OFFSETS @ jacobian[cells].swapaxes(1, 2)
        seen = video.sample_colors(frames[column], levels[n], xy[cells], offsets)
        of_detail, of_pattern = _compare(patches[n], contrast[n], seen)
        moved, gone = of_detail & has_detail[n]
        unrelated, foreign = of_pattern & is_unexplained[cells]
        drift = (moved | unrelated) * DRIFT_SAMPLES * np.sqrt(elapsed[cells])
        samples[cells] = np.maximum(drift, moved * DETAIL_SPEED_SAMPLES * elapsed[cells])
        lost[cells] = gone | foreign
    samples *= region.scale * 2.0 ** levels[:, None]
    floor, is_lost = (torch.from_numpy(v).to(tracks.xy.device) for v in (samples, lost))
    return replace(
        tracks,
        lost=tracks.lost | is_lost,
        sigma=tracks.sigma.maximum(floor),
        aspect=tracks.aspect.masked_fill(floor > tracks.sigma, 1),
        correlation=tracks.correlation.masked_fill(floor > tracks.sigma, 0),
        mismatched=is_lost | (floor > MIN_MISMATCH_GROWTH * tracks.sigma),
    )


def _describe_queries(
    video: OriginalFrames, frames: np.ndarray, xy: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the level (N,) of each query, and there its colors (N, P, 3) and contrast (N,)."""
    levels = np.arange(video.processing_level + 1)
    rows = np.arange(len(xy))
    patches = np.stack(
        [video.sample_colors(frames, level, xy, _OFFSETS) for level in levels.tolist()]
    )
    background = _find_median(patches[:, :, _SURROUNDINGS].swapaxes(2, 3))
    contrast = _find_median(_measure(patches[:, :, _CORE] - background[:, :, None]))
    best = (contrast * COARSER_LEVEL_FACTOR ** levels[:, None]).argmax(0)
    return best, patches[best, rows], contrast[best, rows]


def _compare(
    query: np.ndarray, contrast: np.ndarray, seen: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Judge colors (n, P, 3) as details and as patterns, by a weak and a strong test (2, n)."""
    first, spread = _center(query)
    second, other = _center(seen)
    correlation = np.einsum("npc,npc->n", first, second) / (len(_OFFSETS) * spread * other + 1e-3)
    change = _measure(seen - query)
    core = _find_median(change[:, _CORE])
    around = _find_median(change[:, _SURROUNDINGS])
    # A detail that is larger than the core changes at its rim first.
    is_own = _measure(query[:, _INSIDE] - query[:, :1]) <= contrast[:, None] / 2
    core = np.maximum(core, (change[:, _INSIDE] * is_own).sum(1) / is_own.sum(1))
    # Blur would also have changed any texture of the surroundings.
    texture = _find_median(_measure(np.diff(query[:, _SURROUNDINGS], axis=1)))
    is_sharp = around < MAX_CHANGE_AROUND_MOVED * np.minimum(texture, core / 2)
    moved = (core > MIN_CHANGE * contrast) & (around < MAX_CHANGE_AROUND_MOVED * core)
    moved &= is_sharp | (correlation < MAX_MOVED_CORRELATION)
    # The more of the pattern remains, the more of the change could be blur.
    gone = moved & (core > (MIN_CHANGE + correlation.clip(MIN_CHANGE)) * contrast)
    gone &= around < MAX_CHANGE_AROUND_GONE * core
    unrelated = (correlation < MAX_UNRELATED_CORRELATION) & (other > MIN_CONTRAST_RATIO * spread)
    old = query[:, 0] - first[:, 0]
    new = seen[:, 0] - second[:, 0]
    hue_change = _measure(np.cross(old, new)) / (np.maximum(_measure(old), _measure(new)) + 1)
    return np.array([moved, gone]), np.array([unrelated, unrelated & (hue_change > MAX_HUE_CHANGE)])


def _center(colors: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return colors (n, P, 3) without their mean, and their standard deviation (n,)."""
    colors = colors - np.full((1, len(_OFFSETS)), 1 / len(_OFFSETS), np.float32) @ colors
    return colors, np.sqrt(np.einsum("npc,npc->n", colors, colors) / len(_OFFSETS))


def _measure(colors: np.ndarray) -> np.ndarray:
    return np.sqrt(np.square(colors) @ np.ones(3, np.float32))


def _find_median(values: np.ndarray) -> np.ndarray:
    """Reduce a short last axis, faster than `np.median`."""
    return np.sort(values)[..., values.shape[-1] // 2]
