"""Estimate stabilizing transforms from point tracks.

An anchor is a tracked point that serves as a control point of the non-rigid warp's spline.

Shapes: N points, T frames. Positions are in original pixels.
"""

from dataclasses import replace

import numpy as np
from scipy.ndimage import gaussian_filter1d
from scipy.spatial import cKDTree
from scipy.spatial.distance import cdist

from omni.core.subsampling import evenly_spaced_indices
from omni.editing.camera_path import interpolate_path
from omni.editing.motion_models import (
    MIN_POINTS,
    NUM_ITERATIONS,
    OUTLIER_SIGMAS,
    MotionModel,
    constrains_model,
    fit_transform,
)
from omni.editing.transforms import Transforms
from omni.errors import OmniError
from omni.geometry.coords import length, transform_points
from omni.geometry.robust import geman_mcclure

__all__ = ["estimate_stabilization"]

MIN_SIGMA_PX = 0.05
"""Lower bound on the standard deviation of a tracked position."""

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

JITTER_SIGMA_FRAMES = 4.0
"""Time scale below which the camera motion comes from fits between adjacent frames."""


def estimate_stabilization(
    xy: np.ndarray,
    visible: np.ndarray,
    sigma: np.ndarray,
    frame: int,
    model: MotionModel,
    background: np.ndarray | None = None,
) -> Transforms:
    """Estimate the transforms that align the tracks of one shot to a reference frame.

    Frames are first fitted outward from the reference frame. The transforms and the stabilized
    positions are then refined alternately. Frames with too few visible points are interpolated;
    a warp uses the predicted positions of occluded points there.

    Args:
        xy: (N, T, 2) positions in pixels.
        visible: (N, T) bool.
        sigma: (N, T) standard deviations in pixels, not finite where unknown.
        frame: Index of the reference frame.
        model: Motion model to remove.
        background: (N,) weights from `weigh_dominant_motion`, if the tracks cover the whole scene.
            Where all tracks break, as in a whip pan, the alignment then restarts on new ones.

    Raises:
        OmniError: The points in the reference frame are too few, coincident or collinear.

    Source: generalized Procrustes analysis (Gower, 1975) with Geman-McClure weights.
    """
    prior = np.ones(len(xy)) if background is None else background
    if visible[:, frame].sum() < MIN_POINTS[model]:
        raise OmniError(
            f"--model {model} needs {MIN_POINTS[model]} visible points in the reference "
            f"frame, but got {visible[:, frame].sum()}: add points or choose a simpler "
            "--model"
        )
    if not constrains_model(xy[visible[:, frame], frame], model):
        raise OmniError(
            f"cannot fit --model {model} to coincident or collinear points: spread the "
            "points out or choose a simpler --model"
        )
    if model == "warp":  # only points visible in the reference frame are accurate anchors
        selected = np.flatnonzero(visible[:, frame])
        selected = selected[prior[selected] >= min(MIN_ANCHOR_WEIGHT, np.median(prior[selected]))]
        selected = selected[evenly_spaced_indices(len(selected), MAX_ANCHORS)]
        xy, visible, sigma, prior = (
            xy[selected],
            visible[selected],
            sigma[selected],
            prior[selected],
        )
        has_position = np.isfinite(xy).all(-1) & np.isfinite(sigma)
        visible = visible | (has_position & (visible.mean(0) < MIN_VISIBLE_FRACTION))
    count, xy = xy.shape[1], np.where(visible[..., None], xy, np.nan).astype(np.float64)
    sigma = np.where(np.isfinite(sigma), sigma, 1.0).clip(MIN_SIGMA_PX)
    matrices, solved = np.tile(np.eye(3), (count, 1, 1)), np.zeros(count, bool)
    reference_xy = xy[:, frame].copy()
    for t in sorted(range(count), key=lambda t: abs(t - frame)):
        known = visible[:, t] & np.isfinite(reference_xy[:, 0])
        new = visible[:, t] & ~known
        matrices[t] = matrices[t - np.sign(t - frame)]
        if all(constrains_model(points[known], model) for points in (reference_xy, xy[:, t])):
            matrices[t] = fit_transform(
                xy[known, t], reference_xy[known], sigma[known, t], prior[known], model, matrices[t]
            )
        elif background is None or not constrains_model(xy[new, t], model):
            continue
        reference_xy[new], solved[t] = transform_points(matrices[t], xy[new, t]), True
    for _ in range(NUM_ITERATIONS):
        weight = np.where(visible & solved, 1 / sigma**2, 0)
        stabilized = np.nan_to_num(transform_points(matrices, xy))
        reference_xy = (stabilized * weight[..., None]).sum(1) / np.maximum(weight.sum(1), 1e-9)[
            :, None
        ]
        for t in np.flatnonzero(solved).tolist():
            in_view = visible[:, t]
            matrices[t] = fit_transform(
                xy[in_view, t],
                reference_xy[in_view],
                sigma[in_view, t],
                prior[in_view],
                model,
                matrices[t],
                1,
            )
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    if not solved.all():
        poses, pivot = np.linalg.inv(matrices[solved]), np.nanmean(xy[:, frame], 0)
        poses = interpolate_path(poses, np.flatnonzero(solved), np.flatnonzero(~solved), pivot)
        matrices[~solved] = np.linalg.inv(poses)
    if background is not None:
        matrices = _remove_fit_jitter(matrices, xy, sigma, prior, model)
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    rigid = replace(Transforms.identity(count), matrices=matrices)
    if model != "warp":
        return rigid
    reference_xy = xy[:, frame]
    displacements = xy - transform_points(
        np.linalg.inv(matrices), np.repeat(reference_xy[:, None], count, 1)
    )
    smooth = [
        _smooth_displacements(reference_xy, displacements[:, t], sigma[:, t]) for t in range(count)
    ]
    return replace(rigid, anchors=reference_xy, displacements=np.stack(smooth, 1))


def _remove_fit_jitter(
    matrices: np.ndarray, xy: np.ndarray, sigma: np.ndarray, prior: np.ndarray, model: MotionModel
) -> np.ndarray:
    """Replace the high frequencies of (T, 3, 3) alignments with the motion between adjacent frames.

    With parallax, the fit to a distant reference frame jumps whenever tracks appear or vanish. Fits
    between adjacent frames do not jump, but they drift. This complementary filter combines both.
    `xy` (N, T, 2) is NaN where a track is not visible.
    """
    jumps = np.zeros_like(matrices)
    for t in range(1, len(matrices)):
        both = np.isfinite(xy[:, t - 1 : t + 1]).all((1, 2))
        previous, current = xy[both, t - 1], xy[both, t]
        if constrains_model(previous, model) and constrains_model(current, model):
            implied = np.linalg.solve(matrices[t - 1], matrices[t])
            step_sigma = sigma[both, t - 1 : t + 1].max(1)
            step = fit_transform(current, previous, step_sigma, prior[both], model, implied)
            jump = np.linalg.solve(implied, step)
            jumps[t] = jump / jump[2, 2] - np.eye(3)
    offsets = jumps.cumsum(0)  # Near the identity, composition is addition.
    return matrices @ (np.eye(3) + offsets - gaussian_filter1d(offsets, JITTER_SIGMA_FRAMES, 0))


def _smooth_displacements(
    anchors: np.ndarray, displacements: np.ndarray, sigma: np.ndarray
) -> np.ndarray:
    """Denoise the (N, 2) anchor displacements of one frame with a robust smoothing spline.

    The result is NaN for anchors that are unknown, isolated, or would fold the image.
    """
    smooth = np.full_like(displacements, np.nan)
    inliers = np.flatnonzero(np.isfinite(displacements[:, 0]))
    if len(inliers) < MIN_POINTS["warp"]:
        return smooth
    nearest = np.asarray(cKDTree(anchors[inliers]).query(anchors[inliers], 3)[0])
    inliers = inliers[nearest[:, 2] < MAX_NEIGHBOR_SPACINGS * np.median(nearest[:, 1])]
    # Two points can swap sides only if their relative displacement exceeds their distance.
    folds = cdist(displacements[inliers], displacements[inliers]) > cdist(
        anchors[inliers], anchors[inliers]
    )
    fold_counts, remaining = folds.sum(1), np.ones(len(inliers), bool)
    while fold_counts.max(initial=0) > MAX_FOLD_FRACTION * remaining.sum():
        worst = fold_counts.argmax()
        remaining[worst] = False
        fold_counts = (fold_counts - folds[worst]) * remaining
    inliers = inliers[remaining]
    if not constrains_model(anchors[inliers], "warp"):
        return smooth
    anchors, displacements, weight = anchors[inliers], displacements[inliers], np.ones(len(inliers))
    smoothing = SPLINE_SMOOTHING * (sigma[inliers] / np.median(sigma[inliers])) ** 2
    for _ in range(NUM_SPLINE_FITS):
        from scipy.interpolate import RBFInterpolator  # slow to import, and rarely needed

        smooth[inliers] = RBFInterpolator(anchors, displacements, smoothing=smoothing / weight)(
            anchors
        )
        residuals = length(smooth[inliers] - displacements)
        weight = geman_mcclure(
            residuals, OUTLIER_SIGMAS * max(float(np.median(residuals)), MIN_SIGMA_PX)
        )
    return smooth
