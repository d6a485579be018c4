"""Homographies that align frames to a reference frame, and their fit to the tracks of a shot.

Shapes: N points, T frames. Positions are in original pixels.
"""

from dataclasses import dataclass, replace

import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.apps.shared.camera.motion_models import (
    MIN_POINTS,
    NUM_ITERATIONS,
    MotionModel,
    compose_path,
    constrains_model,
    decompose_path,
    fit_transform,
)
from omni.apps.shared.covariance import propagate_covariance
from omni.errors import OmniError
from omni.geometry.coords import transform_points
from omni.geometry.covariance import decompose_covariance
from omni.geometry.splines import piecewise_linear
from omni.io.tracks.api import Tracks

__all__ = ["MIN_SIGMA_PX", "Alignment", "ShotTracks", "check_reference_points", "fit_alignment"]

MIN_SIGMA_PX = 0.05
"""Lower bound on the standard deviation of a tracked position."""

JITTER_SIGMA_FRAMES = 4.0
"""Time scale below which the camera motion comes from fits between adjacent frames."""


@dataclass(frozen=True)
class Alignment:
    """Homographies that remove the motion of the camera or of a target from a video.

    Attributes:
        matrices: (T, 3, 3) homographies from each frame to the reference frame.
        shots: (T,) shot of each frame. Every shot has its own reference frame.
    """

    matrices: np.ndarray
    shots: np.ndarray

    def apply(self, xy: np.ndarray, times: np.ndarray | None = None) -> np.ndarray:
        """Map positions (..., M, 2) from the video to the reference frame.

        Their (M,) `times` are frame indices, which may be fractional, and default to all frames.
        """
        return transform_points(self._interpolate(self.matrices, times), xy)

    def apply_to_tracks(self, tracks: Tracks) -> Tracks:
        """Map tracks and their error ellipses as `apply` maps positions.

        The uncertainty of the transforms themselves is not included.
        """
        xy = tracks.tracks.astype(np.float64)
        times = tracks.timeline.times
        covariances = propagate_covariance(
            lambda points: self.apply(points, times), xy, tracks.covariance
        )
        sigma, aspect, correlation = decompose_covariance(covariances).astype(np.float32)
        aligned = self.apply(xy, times).astype(np.float32)
        return replace(tracks, tracks=aligned, sigma=sigma, aspect=aspect, correlation=correlation)

    def _interpolate(self, matrices: np.ndarray, times: np.ndarray | None) -> np.ndarray:
        """Interpolate (T, 3, 3) matrices at (M,) times, but never across a cut."""
        if times is None:
            return matrices
        times = np.asarray(times, np.float64)
        frames = np.arange(len(self.shots))
        spans_cut = np.isin(np.floor(times), np.flatnonzero(np.diff(self.shots)))
        times = np.where(spans_cut, np.rint(times), times)
        return piecewise_linear(times, frames, matrices.reshape(-1, 9)).reshape(-1, 3, 3)


@dataclass(frozen=True)
class ShotTracks:
    """N tracks over the T frames of one shot, on a target or on the whole scene.

    Attributes:
        xy: (N, T, 2) positions.
        visible: (N, T) bool.
        sigma: (N, T) standard deviations, not finite where unknown.
        weights: (N,) result of `weigh_dominant_motion` if the tracks cover the whole scene, and
            None if they lie on a target.
    """

    xy: np.ndarray
    visible: np.ndarray
    sigma: np.ndarray
    weights: np.ndarray | None = None

    def get_observations(self) -> tuple[np.ndarray, np.ndarray]:
        """Return float64 positions, NaN where not visible, and finite, positive sigmas."""
        xy = np.where(self.visible[..., None], self.xy, np.nan).astype(np.float64)
        return xy, np.where(np.isfinite(self.sigma), self.sigma, 1.0).clip(MIN_SIGMA_PX)


def check_reference_points(tracks: ShotTracks, frame: int, model: MotionModel) -> None:
    """Raise `OmniError` if the points visible in a frame are too few, coincident or collinear."""
    points = tracks.xy[tracks.visible[:, frame], frame]
    if len(points) < MIN_POINTS[model]:
        raise OmniError(
            f"--model {model} needs {MIN_POINTS[model]} visible points in the reference frame, but "
            f"got {len(points)}: add points or choose a simpler --model"
        )
    if not constrains_model(points, model):
        raise OmniError(
            f"cannot fit --model {model} to coincident or collinear points: spread the points out "
            "or choose a simpler --model"
        )


def fit_alignment(tracks: ShotTracks, frame: int, model: MotionModel) -> np.ndarray:
    """Fit the (T, 3, 3) homographies from each frame of one shot to the reference `frame`.

    Frames are first fitted outward from the reference frame. The homographies and the aligned
    positions are then refined alternately. Frames with too few visible points are interpolated.
    Where all tracks of a whole scene break, as in a whip pan, the alignment restarts on new ones.
    The tracks must pass `check_reference_points`. For `warp`, only the similarity is fitted.

    Source: generalized Procrustes analysis (Gower, 1975) with Geman-McClure weights.
    """
    xy, sigma = tracks.get_observations()
    visible = tracks.visible
    count = tracks.xy.shape[1]
    prior = np.ones(len(xy)) if tracks.weights is None else tracks.weights
    matrices = np.tile(np.eye(3), (count, 1, 1))
    solved = np.zeros(count, bool)
    reference_xy = xy[:, frame].copy()

    def refit(t: int, rows: np.ndarray, iterations: int) -> np.ndarray:
        pairs = xy[rows, t], reference_xy[rows]
        return fit_transform(*pairs, sigma[rows, t], prior[rows], model, matrices[t], iterations)

    for t in sorted(range(count), key=lambda t: abs(t - frame)):
        known = visible[:, t] & np.isfinite(reference_xy[:, 0])
        new = visible[:, t] & ~known
        matrices[t] = matrices[t - np.sign(t - frame)]
        if all(constrains_model(points[known], model) for points in (reference_xy, xy[:, t])):
            matrices[t] = refit(t, known, NUM_ITERATIONS)
        elif tracks.weights is None or not constrains_model(xy[new, t], model):
            continue
        reference_xy[new] = transform_points(matrices[t], xy[new, t])
        solved[t] = True
    for _ in range(NUM_ITERATIONS):
        weight = np.where(visible & solved, 1 / sigma**2, 0)
        aligned = np.nan_to_num(transform_points(matrices, xy))
        total = np.maximum(weight.sum(1), 1e-9)
        reference_xy = (aligned * weight[..., None]).sum(1) / total[:, None]
        for t in np.flatnonzero(solved).tolist():
            matrices[t] = refit(t, visible[:, t], 1)
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    if not solved.all():
        pivot = np.nanmean(xy[:, frame], 0)
        path = decompose_path(np.linalg.inv(matrices[solved]), pivot)
        path = piecewise_linear(np.flatnonzero(~solved), np.flatnonzero(solved), path)
        matrices[~solved] = np.linalg.inv(compose_path(path, pivot))
    if tracks.weights is not None:
        matrices = _remove_fit_jitter(matrices, xy, sigma, prior, model)
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    return matrices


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
        previous = xy[both, t - 1]
        current = xy[both, t]
        if constrains_model(previous, model) and constrains_model(current, model):
            implied = np.linalg.solve(matrices[t - 1], matrices[t])
            step_sigma = sigma[both, t - 1 : t + 1].max(1)
            step = fit_transform(current, previous, step_sigma, prior[both], model, implied)
            jump = np.linalg.solve(implied, step)
            jumps[t] = jump / jump[2, 2] - np.eye(3)
    offsets = jumps.cumsum(0)  # Near the identity, composition is addition.
    return matrices @ (np.eye(3) + offsets - gaussian_filter1d(offsets, JITTER_SIGMA_FRAMES, 0))
