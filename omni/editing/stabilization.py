"""A picture that holds still on something: where every frame lies when that does not move.

The motion of tracked points is fitted by a model, frame by frame, against the places where they are
to stay. Letters: N points, T frames, H x W the size of a frame. Positions are pixels of the
original video.
"""

from dataclasses import replace

import numpy as np
from scipy.interpolate import RBFInterpolator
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
"""Pixels; no point is more certain than that."""

MAX_ANCHORS = 1000
"""Points of a warp; the time of a spline grows with the cube of their number."""

MIN_ANCHOR_WEIGHT = 0.01
"""A warp of the background ignores tracks with a lower weight: they lie on moving objects."""

MIN_VISIBLE_FRACTION = 0.25
"""Visible fraction of a warp's points below which the occluded ones are used as well."""

MAX_FOLD_FRACTION, MAX_NEIGHBOR_SPACINGS = 0.05, 4.0
"""Share of the others with which a point of a warp may fold the picture, and how many usual
distances the nearest ones may be away."""

SPLINE_SMOOTHING, NUM_SPLINE_FITS = 30.0, 6
"""Of the spline at a point of the usual certainty, and how often it is fitted, each time with less
weight for the points that it missed."""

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
            f"{visible[:, frame].sum()} points are seen in the frame that is kept, but the model "
            f"{model} needs {MIN_POINTS[model]}: give more, or choose another with --model"
        )
    if not constrains_model(xy[visible[:, frame], frame], model):
        raise OmniError(
            f"the points lie in one place or on one line, which does not tell the model {model} "
            "how the picture moves: give some beside them, or choose a simpler --model"
        )
    if model == "warp":  # a guess where others would be is wrong by more than they bend
        shown = np.flatnonzero(visible[:, frame])
        shown = shown[prior[shown] >= min(MIN_ANCHOR_WEIGHT, np.median(prior[shown]))]
        shown = shown[evenly_spaced_indices(len(shown), MAX_ANCHORS)]
        xy, visible, sigma, prior = xy[shown], visible[shown], sigma[shown], prior[shown]
        placed = np.isfinite(xy).all(-1) & np.isfinite(sigma)
        visible = visible | (placed & (visible.mean(0) < MIN_VISIBLE_FRACTION))
    count, xy = xy.shape[1], np.where(visible[..., None], xy, np.nan).astype(np.float64)
    sigma = np.where(np.isfinite(sigma), sigma, 1.0).clip(MIN_SIGMA_PX)
    matrices, found = np.tile(np.eye(3), (count, 1, 1)), np.zeros(count, bool)
    rest = xy[:, frame].copy()
    for t in sorted(range(count), key=lambda t: abs(t - frame)):
        known = visible[:, t] & np.isfinite(rest[:, 0])
        new = visible[:, t] & ~known
        matrices[t] = matrices[t - np.sign(t - frame)]
        if all(constrains_model(at[known], model) for at in (rest, xy[:, t])):
            matrices[t] = fit_transform(
                xy[known, t], rest[known], sigma[known, t], prior[known], model, matrices[t]
            )
        elif background is None or not constrains_model(xy[new, t], model):
            continue
        rest[new], found[t] = transform_points(matrices[t], xy[new, t]), True
    for _ in range(NUM_ITERATIONS):
        weight = np.where(visible & found, 1 / sigma**2, 0)
        still = np.nan_to_num(transform_points(matrices, xy))
        rest = (still * weight[..., None]).sum(1) / np.maximum(weight.sum(1), 1e-9)[:, None]
        for t in np.flatnonzero(found).tolist():
            seen = visible[:, t]
            matrices[t] = fit_transform(
                xy[seen, t], rest[seen], sigma[seen, t], prior[seen], model, matrices[t], 1
            )
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    if not found.all():
        poses, pivot = np.linalg.inv(matrices[found]), np.nanmean(xy[:, frame], 0)
        poses = interpolate_path(poses, np.flatnonzero(found), np.flatnonzero(~found), pivot)
        matrices[~found] = np.linalg.inv(poses)
    if background is not None:
        matrices = _remove_fit_jitter(matrices, xy, sigma, prior, model)
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    rigid = replace(Transforms.identity(count), matrices=matrices)
    if model != "warp":
        return rigid
    rest = xy[:, frame]
    bends = xy - transform_points(np.linalg.inv(matrices), np.repeat(rest[:, None], count, 1))
    smooth = [_smooth_displacements(rest, bends[:, t], sigma[:, t]) for t in range(count)]
    return replace(rigid, anchors=rest, displacements=np.stack(smooth, 1))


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


def _smooth_displacements(anchors: np.ndarray, bends: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Bends (N, 2) of one frame without the errors of their tracks, by a robust smoothing spline.

    They are NaN where they were, and where a point lies alone or would fold the picture.
    """
    smooth, kept = np.full_like(bends, np.nan), np.flatnonzero(np.isfinite(bends[:, 0]))
    if len(kept) < MIN_POINTS["warp"]:
        return smooth
    nearest = np.asarray(cKDTree(anchors[kept]).query(anchors[kept], 3)[0])
    kept = kept[nearest[:, 2] < MAX_NEIGHBOR_SPACINGS * np.median(nearest[:, 1])]
    # Two points whose bends differ by less than their distance cannot pass each other.
    folds = cdist(bends[kept], bends[kept]) > cdist(anchors[kept], anchors[kept])
    number, left = folds.sum(1), np.ones(len(kept), bool)
    while number.max(initial=0) > MAX_FOLD_FRACTION * left.sum():
        worst = number.argmax()
        left[worst] = False
        number = (number - folds[worst]) * left
    kept = kept[left]
    if not constrains_model(anchors[kept], "warp"):
        return smooth
    anchors, bends, weight = anchors[kept], bends[kept], np.ones(len(kept))
    smoothing = SPLINE_SMOOTHING * (sigma[kept] / np.median(sigma[kept])) ** 2
    for _ in range(NUM_SPLINE_FITS):
        smooth[kept] = RBFInterpolator(anchors, bends, smoothing=smoothing / weight)(anchors)
        missed = length(smooth[kept] - bends)
        weight = geman_mcclure(missed, OUTLIER_SIGMAS * max(float(np.median(missed)), MIN_SIGMA_PX))
    return smooth
