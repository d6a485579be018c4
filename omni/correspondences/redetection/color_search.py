"""Seek the color patch of a point near a position.

This refines a match of descriptors. Without an appearance model, it is the only search.

Source: the ratio test of Lowe, "Distinctive Image Features from Scale-Invariant Keypoints", 2004.

Shapes: N points, P probe frames, S samples of a patch. Positions are in processing pixels. `_PX`
constants apply at a 256 px short side.
"""

from typing import NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from omni.correspondences.colors import sample_query_patches
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.redetection.matches import Matches, Probes
from omni.correspondences.redetection.sightings import LONG_OCCLUSION_FRAMES
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import inside, length, tolerance_scale
from omni.runtime.kernels import kernel
from omni.runtime.threads import chunk_slices, map_in_order
from omni.storage.store import Store

__all__ = ["PATCH_SIGMA_PX", "PatchMatches", "match_colors", "search_patches"]

PATCH_SIGMA_PX = 1.5
"""Standard deviation of a patch that matches perfectly. `scripts/calibrate_links.py` checks it."""

BATCH_POINTS = 512
"""Number of patches that are sought at once, at about 60 kB each."""

PATCH_RADIUS = 3
"""Radius of a color patch, in samples."""

SEARCH_RADIUS = 3
"""Radius of the search for a color patch, in samples."""

SAMPLE_SPACING_PX = 2.0
"""Distance between the samples of a color patch."""

COLOR_TOLERANCE = 4.0
"""Color error, in gray levels, up to which a patch without contrast matches."""

CONTRAST_TOLERANCE = 0.5
"""Fraction of a patch's own contrast that is added to `COLOR_TOLERANCE`."""

MAX_REFINED_ERROR = 1.5
"""Color error, in tolerances, above which no shift by a fraction of a sample can save a match."""

RIVAL_DISTANCE_SAMPLES = 2.5
"""Distance from the best position of a color patch beyond which another position is a rival."""

MAX_ERROR_RATIO = 0.6
"""Ratio of a patch's color error to the error of its best rival, below which it is distinct."""

SHIFT_PENALTY = 0.05
"""Color error per pixel of a shift, which keeps a patch without texture in place."""


class PatchMatches(NamedTuple):
    """The best position of each patch.

    Attributes:
        xy: (N, 2) positions.
        quality: (N,) how well the patches match, which is above 0 if they do, and at most 1.
        is_distinct: (N,) mask of those that match nowhere else nearby, unlike edges and flat ones.
        sigma: (N,) standard deviations per axis, if they match.
    """

    xy: np.ndarray
    quality: np.ndarray
    is_distinct: np.ndarray
    sigma: np.ndarray


def match_colors(store: Store, probes: Probes, entry: FrameQueries, tracks: Selection) -> Matches:
    """Seek the points that have been hidden for long near their expected positions.

    Args:
        store: The whole preprocessed video.
        probes: Frames to search.
        entry: The points from which the tracks were followed, in any frames of the video.
        tracks: Their tracks. Where they are lost, these are the expected paths.
    """
    expected = tracks.xy[:, probes.columns]
    # A point that has only just turned away has the colors of its neighbors.
    is_searched = probes.count_unseen_frames(entry, tracks) > LONG_OCCLUSION_FRAMES
    is_searched &= ~has_trait(tracks.source[:, probes.columns], Trait.STATIONARY)
    is_searched &= inside(expected, store.size)

    rows, columns = is_searched.nonzero()
    found = search_patches(store, entry.subset(rows), probes.frames[columns], expected[is_searched])
    probability, sigma = np.zeros((2, *is_searched.shape), np.float32)
    matches = Matches(expected, probability, sigma, is_searched)
    matches.xy[is_searched] = found.xy
    # A plain patch counts too, because that it lies at its expected place is all that is known.
    matches.probability[is_searched] = found.quality > 0.5
    matches.sigma[is_searched] = found.sigma
    return matches


def search_patches(
    store: Store, points: FrameQueries, frames: np.ndarray, xy: np.ndarray
) -> PatchMatches:
    """Seek the patches of N points of a video around positions (N, 2) in other frames (N,)."""
    patches = sample_query_patches(
        store.frames, points, _make_offsets(store.frames[0], PATCH_RADIUS)
    )
    quality, sigma = np.zeros((2, len(xy)), np.float32)
    found = PatchMatches(xy.copy(), quality, np.zeros(len(xy), bool), sigma)

    def search_frame(t: int) -> None:
        pending = np.flatnonzero(frames == t)
        for batch in chunk_slices(len(pending), BATCH_POINTS):
            rows = pending[batch]
            results = _search_image(store.frames[t], patches[rows], xy[rows])
            for values, result in zip(found, results, strict=True):
                values[rows] = result

    list(map_in_order(search_frame, np.unique(frames).tolist()))
    store.release()
    return found


def _search_image(image: np.ndarray, patches: np.ndarray, xy: np.ndarray) -> PatchMatches:
    """Search one image for patches (N, S, 3) around positions (N, 2)."""
    scale = tolerance_scale(image.shape[:2])
    tolerance = COLOR_TOLERANCE + CONTRAST_TOLERANCE * patches.std(1).mean(1)
    penalty = SHIFT_PENALTY / scale

    error = _compare_shifted_patches(image, patches, xy)
    shifts = _make_offsets(image, SEARCH_RADIUS)
    best = (error + penalty * length(shifts)).argmin(1)
    xy = xy + shifts[best]
    lowest = error[np.arange(len(xy)), best]

    samples_from_best = length(shifts - shifts[best, None]) / (SAMPLE_SPACING_PX * scale)
    rival = np.where(samples_from_best > RIVAL_DISTANCE_SAMPLES, error, np.inf).min(1)

    rows = np.flatnonzero(lowest < MAX_REFINED_ERROR * tolerance)
    offsets = _make_offsets(image, PATCH_RADIUS)
    ring = _make_offsets(image, radius=1)
    for steps in (ring / 2, ring / 4, ring / 8):
        seen = sample_colors(image, xy[rows, None] + steps, offsets)
        error = _compare_patches(seen, patches[rows])
        best = (error + penalty * length(steps)).argmin(1)
        xy[rows] += steps[best]
        lowest[rows] = error[np.arange(len(rows)), best]

    return PatchMatches(
        xy=xy,
        quality=1 - lowest / tolerance,
        is_distinct=lowest + 1 < MAX_ERROR_RATIO * (rival + 1),
        sigma=PATCH_SIGMA_PX * scale * (1 + lowest / tolerance),
    )


def _compare_shifted_patches(image: np.ndarray, patches: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the errors (N, K) of patches at the K whole shifts within `SEARCH_RADIUS`."""
    side = 2 * PATCH_RADIUS + 1
    area = sample_colors(image, xy, _make_offsets(image, PATCH_RADIUS + SEARCH_RADIUS))
    # Columns and channels share the last axis, so a window starts at every third value.
    area = area.reshape(len(xy), side + 2 * SEARCH_RADIUS, -1)
    windows = sliding_window_view(area, (side, 3 * side), axis=(1, 2))[:, :, ::3]
    return _compare_patches(windows.reshape(len(xy), -1, side * side, 3), patches)


@kernel
def _compare_patches(patches: np.ndarray, templates: np.ndarray) -> np.ndarray:
    """Return the mean absolute errors (N, K) of uint8 patches (N, K, S, 3) from templates."""
    errors = np.empty(patches.shape[:2], np.float32)
    for n in range(len(patches)):
        template = templates[n].reshape(-1)
        for k in range(patches.shape[1]):
            patch = patches[n, k].reshape(-1)
            total = np.int64(0)
            for s in range(len(patch)):
                total += abs(np.int32(patch[s]) - np.int32(template[s]))
            errors[n, k] = total / len(patch)
    return errors


def _make_offsets(image: np.ndarray, radius: int) -> np.ndarray:
    """Return the samples (S, 2) of a square, row by row."""
    ticks = np.arange(-radius, radius + 1) * SAMPLE_SPACING_PX * tolerance_scale(image.shape[:2])
    return np.stack(np.meshgrid(ticks, ticks), -1).reshape(-1, 2).astype(np.float32)
