"""The non-rigid part of the `warp` model: a spline through what a similarity leaves of the motion.

An anchor is a tracked point that serves as a control point of the spline.

Shapes: N points, T frames. Positions are in original pixels.

Source: thin-plate splines (Bookstein, 1989).
"""

from collections.abc import Callable

import numpy as np
from scipy.spatial import cKDTree
from scipy.spatial.distance import cdist

from omni.apps.shared.camera.alignment import MIN_SIGMA_PX, ShotTracks
from omni.apps.shared.camera.motion_models import MIN_POINTS, OUTLIER_SIGMAS, constrains_model
from omni.geometry.coords import length, transform_points
from omni.geometry.robust import geman_mcclure
from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["fit_displacement_field", "measure_displacements", "select_anchors"]

MAX_ANCHORS = 1000
"""Maximum number of spline control points. The cost of a fit is cubic in this number."""

MIN_ANCHOR_WEIGHT = 0.01
"""A warp of the background ignores tracks with a lower weight: they lie on moving objects."""

MIN_VISIBLE_FRACTION = 0.25
"""Visible fraction of a warp's points below which the occluded ones are used as well."""

MAX_FOLD_FRACTION = 0.05
"""An anchor is dropped if it could cross more than this fraction of the other anchors."""

MAX_NEIGHBOR_SPACINGS = 4.0
"""An anchor is dropped if its second-nearest neighbor is this many median spacings away."""

SPLINE_SMOOTHING = 30.0
"""Smoothing parameter of the spline for an anchor with the median standard deviation."""

NUM_SPLINE_FITS = 6
"""Number of robust reweighting iterations of the spline."""

MIN_SPLINE_SMOOTHING = 1.0
"""Regularization that keeps the spline solvable when two anchors coincide."""

FADE_SIGMA_SPACINGS = 6.0
"""Gaussian sigma with which displacement fades away from the anchors, in anchor spacings."""

MIN_FADE_RATIO = 0.7
"""Minimum ratio of the fade sigma to the largest displacement. The peak gradient of a Gaussian
is 0.61 / sigma, so a narrower fade would fold the image."""


def select_anchors(tracks: ShotTracks, frame: int) -> ShotTracks:
    """Select tracks that are visible in the reference frame, since only those are accurate anchors.

    In frames where few of them are visible, the predicted positions of the others count as visible.
    """
    rows = np.flatnonzero(tracks.visible[:, frame])
    weights = tracks.weights
    if weights is not None:
        rows = rows[weights[rows] >= min(MIN_ANCHOR_WEIGHT, np.median(weights[rows]))]
    rows = rows[evenly_spaced_indices(len(rows), MAX_ANCHORS)]
    xy = tracks.xy[rows]
    visible = tracks.visible[rows]
    sigma = tracks.sigma[rows]
    has_position = np.isfinite(xy).all(-1) & np.isfinite(sigma)
    visible = visible | (has_position & (visible.mean(0) < MIN_VISIBLE_FRACTION))
    return ShotTracks(xy, visible, sigma, None if weights is None else weights[rows])


def measure_displacements(anchors: ShotTracks, frame: int, matrices: np.ndarray) -> np.ndarray:
    """Return the denoised offsets (N, T, 2) of the anchors from a rigid alignment; NaN if unknown.

    That consists of the (T, 3, 3) `matrices` from each frame to the reference `frame`.
    """
    xy, sigma = anchors.get_observations()
    reference_xy = xy[:, frame]
    displacements = xy - transform_points(np.linalg.inv(matrices), reference_xy[:, None])
    smooth = [
        _smooth_displacements(reference_xy, displacements[:, t], sigma[:, t])
        for t in range(len(matrices))
    ]
    return np.stack(smooth, 1)


def fit_displacement_field(
    anchors: np.ndarray, displacements: np.ndarray
) -> Callable[[np.ndarray], np.ndarray]:
    """Fit a function from (..., 2) reference positions to their displacement in one frame.

    The `anchors` (N, 2) of the reference frame have `displacements` (N, 2), NaN where unknown.
    """
    known = np.isfinite(displacements[:, 0])
    anchors = anchors[known]
    displacements = displacements[known]
    if len(anchors) < MIN_POINTS["warp"]:
        return np.zeros_like
    from scipy.interpolate import RBFInterpolator  # slow to import, and rarely needed

    spline = RBFInterpolator(anchors, displacements, smoothing=MIN_SPLINE_SMOOTHING)
    tree = cKDTree(anchors)
    spacing = float(np.median(np.asarray(tree.query(anchors, 2)[0])[:, 1]))
    fade_sigma = max(
        FADE_SIGMA_SPACINGS * spacing, MIN_FADE_RATIO * float(length(displacements).max())
    )

    def interpolate_displacements(xy: np.ndarray) -> np.ndarray:
        """Interpolate displacements, fading them out far from the control points."""
        points = xy.reshape(-1, 2)
        distance = np.asarray(tree.query(points)[0]) / fade_sigma
        # Clip because the spline diverges outside the anchors.
        offsets = spline(points).clip(displacements.min(0), displacements.max(0))
        return (np.exp(-0.5 * distance[:, None] ** 2) * offsets).reshape(xy.shape)

    return interpolate_displacements


def _smooth_displacements(
    anchors: np.ndarray, displacements: np.ndarray, sigma: np.ndarray
) -> np.ndarray:
    """Denoise the (N, 2) anchor displacements of one frame with a robust smoothing spline.

    The result is NaN for anchors that are unknown, isolated, or would fold the image.
    """
    from scipy.interpolate import RBFInterpolator  # slow to import, and rarely needed

    smooth = np.full_like(displacements, np.nan)
    inliers = np.flatnonzero(np.isfinite(displacements[:, 0]))
    if len(inliers) < MIN_POINTS["warp"]:
        return smooth
    nearest = np.asarray(cKDTree(anchors[inliers]).query(anchors[inliers], 3)[0])
    inliers = inliers[nearest[:, 2] < MAX_NEIGHBOR_SPACINGS * np.median(nearest[:, 1])]
    # Two points can swap sides only if their relative displacement exceeds their distance.
    relative = cdist(displacements[inliers], displacements[inliers])
    folds = relative > cdist(anchors[inliers], anchors[inliers])
    fold_counts = folds.sum(1)
    remaining = np.ones(len(inliers), bool)
    while fold_counts.max(initial=0) > MAX_FOLD_FRACTION * remaining.sum():
        worst = fold_counts.argmax()
        remaining[worst] = False
        fold_counts = (fold_counts - folds[worst]) * remaining
    inliers = inliers[remaining]
    if not constrains_model(anchors[inliers], "warp"):
        return smooth
    anchors = anchors[inliers]
    displacements = displacements[inliers]
    weight = np.ones(len(inliers))
    smoothing = SPLINE_SMOOTHING * (sigma[inliers] / np.median(sigma[inliers])) ** 2
    for _ in range(NUM_SPLINE_FITS):
        spline = RBFInterpolator(anchors, displacements, smoothing=smoothing / weight)
        smooth[inliers] = spline(anchors)
        residuals = length(smooth[inliers] - displacements)
        sigma_px = max(float(np.median(residuals)), MIN_SIGMA_PX)
        weight = geman_mcclure(residuals, OUTLIER_SIGMAS * sigma_px)
    return smooth
