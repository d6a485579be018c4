"""Explain the tracks from one frame to others by a plane, and by parallax against it.

In each source, a static point is at `camera @ (x, y, 1, depth)` in homogeneous coordinates, with a
projective depth that all sources share. This needs no calibration, and holds without parallax too.

Source: Irani, Anandan and Cohen, Direct Recovery of Planar-Parallax from Multiple Frames, 2002.
"""

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.geometry.robust import geman_mcclure

__all__ = ["MIN_TRACKS", "fit_cameras", "fit_plane", "project"]

PLANE_TOLERANCE = 1.5
"""Distance within which a point moves with a homography."""

MIN_TRACKS = 12
"""Number of tracks that must agree on a homography."""

NUM_ITERATIONS = 8
"""Number of times that the cameras and the depths are fitted in turn."""

MIN_NOISE_CELLS = 0.08
"""Lower bound of the typical error of a track."""

OUTLIER_FACTOR = 3.0
"""Scale of the robust loss, relative to that error."""


def fit_plane(start: np.ndarray, end: np.ndarray, min_share: float = 0) -> np.ndarray | None:
    """Fit a homography (3, 3) to tracks (N, 2), if enough agree. Lost ones `end` in NaN."""
    known = np.isfinite(end[:, 0])
    if known.sum() < MIN_TRACKS:
        return None
    plane, inliers = cv2.findHomography(
        start[known], end[known], cv2.RANSAC, PLANE_TOLERANCE, maxIters=300
    )
    needed = max(MIN_TRACKS, min_share * known.sum())
    return plane if plane is not None and inliers.sum() >= needed else None


def project(camera: np.ndarray, xy: np.ndarray, depth: np.ndarray) -> np.ndarray:
    """Move float32 positions (R, C, 2) with depths (R, C) by a camera (3, 4)."""
    x, y, z = cv2.split(cv2.transform(cv2.merge([xy, depth]), camera[:, [0, 1, 3, 2]]))
    z = np.maximum(z, 1e-3)  # what is behind the camera lands far outside the frame
    return np.dstack([x / z, y / z])


def fit_cameras(
    start: np.ndarray, end: np.ndarray, prior: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Fit the cameras and the depths to tracks, by alternating robust least squares.

    Args:
        start: (N, 2) positions in the frame.
        end: (S, N, 2) positions in the sources, or NaN. Each source needs `MIN_TRACKS`.
        prior: (N,) weights.

    Returns:
        The cameras (S, 3, 4), and the depths (N,), which are NaN for tracks that fit none.
    """
    known = np.isfinite(end[..., 0])
    center, unit = start.mean(0), start.std(0).mean() + 1
    points = np.c_[(start - center) / unit, np.ones(len(start)), np.zeros(len(start))]
    target = np.nan_to_num((end - center) / unit)
    weight = known * prior
    for iteration in range(NUM_ITERATIONS):
        cameras = _solve_cameras(points, target, weight)
        moved = points @ cameras.mT
        residual = known[..., None] * (target - moved[..., :2] / moved[..., 2:])
        distance = length(residual)
        ranked = np.sort(np.where(known, distance, np.inf))
        noise = np.take_along_axis(ranked, known.sum(1, keepdims=True) // 2, 1)
        noise = noise.clip(MIN_NOISE_CELLS / unit)
        agreement = known * geman_mcclure(distance / noise, OUTLIER_FACTOR)
        if iteration == 0:
            s = (noise[:, 0] * weight.sum(1) ** 2).argmax()
            depth = _guess_depths(points[:, :3], target[s], known[s], 0.5 / unit)
            weight = weight * np.where(depth != 0, 1, 0.01)
        else:
            weight = prior * agreement
            slope = (cameras[:, None, :2, 3] - target * cameras[:, None, 2:, 3]) / moved[..., 2:]
            # A track that is off in all sources is at another depth, and no outlier.
            trust = agreement / (agreement.max(0) + 1e-30) / noise**2
            precision = (trust * length(slope) ** 2).sum(0)
            pull = (trust * (slope * residual).sum(-1)).sum(0)
            depth = (precision * points[:, 3] + pull) / (precision + 0.1)
        if iteration < NUM_ITERATIONS - 1:
            points[:, 3] = depth / (np.average(np.abs(depth), weights=weight.sum(0)) + 1e-12)
    fits = agreement.sum(0) > 0.3 * known.sum(0)
    to_cells = np.array([[unit, 0, center[0]], [0, unit, center[1]], [0, 0, 1]])
    cameras[..., :3] = cameras[..., :3] @ np.linalg.inv(to_cells)
    return to_cells @ cameras, np.where(fits, points[:, 3], np.nan)


def _guess_depths(
    points: np.ndarray, target: np.ndarray, known: np.ndarray, tolerance: float
) -> np.ndarray:
    """Triangulate points (N, 3) that are at `target` (N, 2) in one source; outliers get 0."""
    depth = np.zeros(len(points))
    matrix, inliers = cv2.findFundamentalMat(
        points[known, :2], target[known], cv2.USAC_DEFAULT, tolerance, 0.99, 200
    )
    if matrix is not None:
        rows = np.flatnonzero(known)[inliers[:, 0] > 0]
        ends = np.c_[target[rows], np.ones(len(rows))]
        epipole = np.linalg.svd(matrix[:3])[0][:, 2]
        lines = np.cross(ends, epipole)
        offsets = np.cross(ends, np.cross(epipole, points[rows] @ matrix[:3].T))
        root = length(lines)[:, None] + 1e-9  # the depth is uncertain near the epipole
        found = -(lines * offsets).sum(1) / ((lines * lines).sum(1) + 1e-12)
        plane = np.linalg.lstsq(root * points[rows], root[:, 0] * found)[0]
        depth[rows] = found - points[rows] @ plane
    return depth


def _solve_cameras(points: np.ndarray, target: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Fit cameras (S, 3, 4) from points (N, 4) to `target` (S, N, 2), with weights (S, N)."""
    products = (points[:, :, None] * points[:, None]).reshape(-1, 16)
    u, v = target[..., 0], target[..., 1]
    factors = weight * np.stack([np.ones_like(u), -u, -v, u * u + v * v])
    a, b, c, d = (factors @ products).reshape(4, -1, 4, 4)
    normal = np.block([[a, 0 * a, b], [0 * a, a, c], [b, c, d]])
    free = np.arange(12) != 10
    # The ridge decides what the tracks leave open, such as the parallax of a plane.
    ridge = 1e-6 * a[:, 2:3, 2:3] * np.eye(11) + 1e-12 * np.eye(11)
    solution = np.linalg.solve(normal[:, free][..., free] + ridge, -normal[:, free, 10:11])
    return np.insert(solution[..., 0], 10, 1, 1).reshape(-1, 3, 4)
