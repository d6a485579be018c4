"""Use another tracker's tracks to predict the motion of nearby points.

A point moves with the imported tracks around it, provided that they agree on one affine motion.

Shapes: N points, M imported tracks, K neighbors, T frames. Positions are in processing pixels.
"""

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["ImportedTracks", "transfer_motion"]

NUM_NEIGHBORS = 6
"""Number of nearest tracks to which a local motion is fitted."""

SEARCH_RADIUS_PX = 24.0
"""Distance beyond which a track is ignored, at a 256 px short side."""

VISIBILITY_RADIUS_PX = 3.0
"""Distance within which a point takes on the visibility of the nearest track."""

MIN_INLIERS = 3
"""Minimum number of inliers of a local motion."""

INLIER_THRESHOLD_PX = 1.5
"""Residual in pixels up to which a track is an inlier of the local motion."""

MIN_INLIER_FRACTION = 0.6
"""Minimum fraction of inliers among the nearby tracks. Fewer indicate a motion boundary."""

MAX_MOTION_GRADIENT = 0.7
"""Maximum norm of the displacement gradient. Larger values indicate tracks on two surfaces."""

NUM_ITERATIONS = 3
"""Rounds of fitting and outlier rejection."""


class ImportedTracks:
    """Another tracker's tracks, converted to processing pixels.

    Args:
        tracks: Tracks on the run's frames. A missing sigma defaults to one original pixel.
        store: Preprocessed video, which defines the coordinate conversion.

    Attributes:
        xy: (M, T, 2) finite float32 positions.
        sigma: (M, T) float32 standard deviations.
        visible: (M, T) mask of the visible positions.
    """

    def __init__(self, tracks: Tracks, store: Store):
        self._radius = SEARCH_RADIUS_PX * min(store.size) / REFERENCE_SIDE_PX
        self.xy = np.nan_to_num(store.region.to_processing(tracks.tracks)).astype(np.float32)
        self.visible = tracks.visible & np.isfinite(tracks.tracks).all(-1)
        sigma = np.where(np.isfinite(tracks.sigma), tracks.sigma, 1.0) * store.region.scale
        self.sigma = sigma.astype(np.float32)

    def advect(
        self, frames: np.ndarray, xy: np.ndarray, target: int
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Move points `xy` (N, 2) from their `frames` (N,) to frame `target`.

        Returns:
            (N, 2) positions, (N,) standard deviations that are inf where there is no estimate, and
            an (N,) mask of the points that a very close track confirms to be visible.
        """
        target_xy, sigma = xy.astype(np.float32).copy(), np.full(len(xy), np.inf, np.float32)
        visible = np.zeros(len(xy), bool)
        for frame in np.unique(frames).tolist():
            rows, in_source = np.flatnonzero(frames == frame), self.visible[:, frame]
            if not in_source.any():
                continue
            in_both = in_source & self.visible[:, target]
            ends = self.xy[in_both, frame], self.xy[in_both, target]
            deviation = np.hypot(self.sigma[in_both, frame], self.sigma[in_both, target])
            target_xy[rows], sigma[rows] = transfer_motion(xy[rows], *ends, deviation, self._radius)
            distance, nearest = cKDTree(self.xy[in_source, frame]).query(xy[rows])
            is_close, nearest_visible = distance < VISIBILITY_RADIUS_PX, in_both[in_source][nearest]
            visible[rows] = is_close & nearest_visible
            sigma[rows[is_close & ~nearest_visible]] = np.inf
        return target_xy, sigma, visible


def transfer_motion(
    xy: np.ndarray,
    source: np.ndarray,
    target: np.ndarray,
    sigma: np.ndarray,
    radius: float,
) -> tuple[np.ndarray, np.ndarray]:
    """Move each point by a robust, regularized affine fit to the tracks around it.

    Args:
        xy: (N, 2) positions of the points in the source frame.
        source: (M, 2) positions of the tracks in the source frame.
        target: (M, 2) positions of the tracks in the target frame.
        sigma: (M,) standard deviations of the tracks, in pixels.
        radius: Distance in pixels beyond which a track is ignored.

    Returns:
        (N, 2) float32 positions and (N,) float32 standard deviations. The latter grow with the
        fit's residual and the distance to the nearest inlier, and are inf where the fit fails.
    """
    target_xy, deviation = xy.astype(np.float32), np.full(len(xy), np.inf, np.float32)
    if len(source) < MIN_INLIERS or len(xy) == 0:
        return target_xy, deviation
    nearest = cKDTree(source).query(xy, min(NUM_NEIGHBORS, len(source)))
    distance, index = (np.asarray(value) for value in nearest)
    near = distance < radius
    offset, motion = source[index] - xy[:, None], target[index] - source[index]
    weight = near.astype(np.float64)
    for _ in range(NUM_ITERATIONS):
        _, _, residual = _fit_local_motion(offset / radius, motion, weight)
        weight = near * (
            residual < np.maximum(INLIER_THRESHOLD_PX, np.median(residual, 1)[:, None])
        )
    inlier = near & (residual < INLIER_THRESHOLD_PX)
    # The weight falls off quickly, so that a track at the point itself dominates.
    weight = inlier / (0.01 + (distance / radius) ** 2)
    shift, gradient, residual = _fit_local_motion(offset / radius, motion, weight)
    count = inlier.sum(1)
    valid = (count >= MIN_INLIERS) & (count >= MIN_INLIER_FRACTION * near.sum(1))
    valid &= gradient < MAX_MOTION_GRADIENT * radius
    scatter = np.sqrt((inlier * residual**2).sum(1) / np.maximum(count, 1))
    closest = np.where(inlier, distance, np.inf).min(1)
    # Neighbors are sorted by distance: the first inlier is the nearest.
    nearest_sigma = sigma[index[np.arange(len(xy)), inlier.argmax(1)]]
    total = scatter + nearest_sigma * (1 + np.where(valid, closest, 0) / radius)
    return target_xy + shift.astype(np.float32), np.where(valid, total, deviation).astype(
        np.float32
    )


def _fit_local_motion(
    offset: np.ndarray, motion: np.ndarray, weight: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Fit weighted affine models to the displacements (N, K, 2) of tracks at offsets (N, K, 2).

    Returns:
        The (N, 2) displacement at offset zero, (N,) norm of the linear part, and (N, K) residuals.
    """
    design = np.concatenate([np.ones((*offset.shape[:2], 1)), offset], axis=-1)
    weighted = (weight[..., None] * design).swapaxes(1, 2)
    # A weak prior towards a translation keeps the fit defined for tracks on a line.
    normal = weighted @ design + np.diag([1e-6, 0.05, 0.05])
    solution = np.linalg.solve(normal, weighted @ motion)
    fitted = design @ solution
    gradient = np.linalg.norm(solution[:, 1:], axis=(1, 2))
    return solution[:, 0], gradient, np.linalg.norm(fitted - motion, axis=-1)
