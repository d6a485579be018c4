"""Another tracker's tracks over the same frames, and the motion that they imply beside them.

A point moves with the tracks around it, provided that they agree on the motion.

Letters: n points, m imported tracks, k neighbours. Raster pixels of the processing resolution.
"""

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["ImportedTracks", "transfer"]

NEIGHBOURS = 6
REACH = 24.0
"""Tracks farther from a point than this do not count, pixels at a short side of 256."""

BESIDE = 3.0
"""Pixels up to which an imported track tells whether a point is seen."""

FEWEST = 3
"""Least number of inliers."""

INLIER_RESIDUAL = 1.5
"""Residual in pixels up to which a track is an inlier of the local motion."""

INLIER_SHARE = 0.6
"""Least share of inliers among the tracks within reach: below, a motion border runs through."""

LARGEST_GRADIENT = 0.7
"""Largest gradient of the local motion: beyond, the tracks lie on two surfaces."""

ITERATIONS = 3


class ImportedTracks:
    """Another tracker's tracks, as they are used: m tracks in T frames.

    Args:
        tracks: of the same frames; those without a sigma have one of one original pixel.
        store: finished preprocessing.

    Attributes:
        xy: (m, T, 2) float32, finite.
        sigma: (m, T) float32 standard deviations.
        seen: (m, T) bool, where they are predicted visible.
    """

    def __init__(self, tracks: Tracks, store: Store):
        self._reach = REACH * min(store.size) / REFERENCE_SIDE_PX
        self.xy = np.nan_to_num(store.region.to_processing(tracks.tracks)).astype(np.float32)
        self.seen = tracks.visible & np.isfinite(tracks.tracks).all(-1)
        sigma = np.where(np.isfinite(tracks.sigma), tracks.sigma, 1.0) * store.region.scale
        self.sigma = sigma.astype(np.float32)

    def follow(
        self, frames: np.ndarray, xy: np.ndarray, target: int
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Positions in frame `target` of points `(n, 2)` of `frames` `(n,)`.

        Returns:
            positions `(n, 2)`, standard deviations `(n,)`, inf where there is no estimate, and
            `(n,)` bool, whether a track beside the point is seen there; those farther away tell
            where it is, but not whether something hides it.
        """
        arrived, sigma = xy.astype(np.float32).copy(), np.full(len(xy), np.inf, np.float32)
        seen = np.zeros(len(xy), bool)
        for frame in np.unique(frames).tolist():
            rows, here = np.flatnonzero(frames == frame), self.seen[:, frame]
            if not here.any():
                continue
            both = here & self.seen[:, target]
            ends = self.xy[both, frame], self.xy[both, target]
            deviation = np.hypot(self.sigma[both, frame], self.sigma[both, target])
            arrived[rows], sigma[rows] = transfer(xy[rows], *ends, deviation, self._reach)
            away, nearest = cKDTree(self.xy[here, frame]).query(xy[rows])
            beside, shown = away < BESIDE, both[here][nearest]
            seen[rows] = beside & shown
            sigma[rows[beside & ~shown]] = np.inf
        return arrived, sigma, seen


def transfer(
    xy: np.ndarray,
    source: np.ndarray,
    target: np.ndarray,
    sigma: np.ndarray,
    reach: float,
) -> tuple[np.ndarray, np.ndarray]:
    """Move points with the tracks around them: a local affine map, robust and regularised.

    Args:
        xy: (n, 2) points.
        source: (m, 2) positions of the tracks in the frame of the points.
        target: (m, 2) the same in the other frame.
        sigma: (m,) their standard deviations, pixels.
        reach: pixels within which a track counts.

    Returns:
        (n, 2) float32 positions and (n,) float32 standard deviations: the inliers' residual plus
        their sigma, growing with the distance to the nearest; inf where there are too few.
    """
    arrived, deviation = xy.astype(np.float32), np.full(len(xy), np.inf, np.float32)
    if len(source) < FEWEST or len(xy) == 0:
        return arrived, deviation
    nearest = cKDTree(source).query(xy, min(NEIGHBOURS, len(source)))
    distance, index = (np.asarray(value) for value in nearest)
    near = distance < reach
    offset, motion = source[index] - xy[:, None], target[index] - source[index]
    weight = near.astype(np.float64)
    for _ in range(ITERATIONS):
        _, _, residual = _local_motion(offset / reach, motion, weight)
        weight = near * (residual < np.maximum(INLIER_RESIDUAL, np.median(residual, 1)[:, None]))
    inlier = near & (residual < INLIER_RESIDUAL)
    # Falls off so fast that a track at the point itself dominates.
    weight = inlier / (0.01 + (distance / reach) ** 2)
    shift, gradient, residual = _local_motion(offset / reach, motion, weight)
    count = inlier.sum(1)
    found = (count >= FEWEST) & (count >= INLIER_SHARE * near.sum(1))
    found &= gradient < LARGEST_GRADIENT * reach
    scatter = np.sqrt((inlier * residual**2).sum(1) / np.maximum(count, 1))
    closest = np.where(inlier, distance, np.inf).min(1)
    # Neighbours are sorted by distance: the first inlier is the nearest.
    nearest_sigma = sigma[index[np.arange(len(xy)), inlier.argmax(1)]]
    total = scatter + nearest_sigma * (1 + np.where(found, closest, 0) / reach)
    return arrived + shift.astype(np.float32), np.where(found, total, deviation).astype(np.float32)


def _local_motion(
    offset: np.ndarray, motion: np.ndarray, weight: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Displacement `(n, 2)` at offset zero of weighted affine fits, norm `(n,)` of their linear
    part, and residuals `(n, k)`.
    """
    design = np.concatenate([np.ones((*offset.shape[:2], 1)), offset], axis=-1)
    weighted = (weight[..., None] * design).swapaxes(1, 2)
    # A weak prior towards a translation keeps the fit defined for tracks on a line.
    normal = weighted @ design + np.diag([1e-6, 0.05, 0.05])
    solution = np.linalg.solve(normal, weighted @ motion)
    fitted = design @ solution
    gradient = np.linalg.norm(solution[:, 1:], axis=(1, 2))
    return solution[:, 0], gradient, np.linalg.norm(fitted - motion, axis=-1)
