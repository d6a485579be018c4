"""Fit a robust cubic B-spline to each track, to remove jitter.

There is one control point per frame, because fewer would lose fast turns. All tracks are solved as
one banded system, in time linear in the video's length.

Shapes: N tracks, T frames, C = T + 2 control points, D diagonals.
"""

import numpy as np
from scipy.linalg import solveh_banded
from scipy.ndimage import spline_filter1d

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import length

__all__ = ["fit_splines", "smooth_positions"]

SIGMA_FLOOR_PX = 0.3
"""Added in quadrature to each position's standard deviation, which bounds its weight."""

QUERY_WEIGHT = 100.0
"""Weight of the query itself: its position is given, not measured."""

ACCELERATION_HUBER_PX = 0.3
"""Second difference above which the penalty is linear. Real turns are sharp and rare, whereas
jitter is small and frequent."""

RESIDUAL_HUBER_SIGMAS = 1.5
"""Residual, in standard deviations, above which the data term is linear."""

NUM_ITERATIONS = 5
"""Iterations of reweighted least squares."""

BASIS_STENCIL = np.array([1, 4, 1]) / 6
"""Weights of three consecutive control points at the frame of the middle one."""

SECOND_DIFFERENCE = np.array([1, -2, 1])
"""Weights of the second difference of three consecutive control points."""


def smooth_positions(
    xy: np.ndarray,
    sigma: np.ndarray,
    frames: np.ndarray,
    query: np.ndarray,
    camera: GlobalAffineMotion,
    smoothing: float,
    timestamps: np.ndarray | None = None,
) -> np.ndarray:
    """Return smooth positions (N, T, 2) that pass through the queries.

    The weights are inverse standard deviations, not inverse variances. Errors in consecutive frames
    are correlated, and a run of uncertain positions is still more accurate than a spline through
    reliable ones far away in time.

    Args:
        xy: (N, T, 2) estimated positions.
        sigma: (N, T) standard deviations of the estimates, in pixels.
        frames: (N,) query frames.
        query: (N, 2) query positions, which are exact.
        camera: Global motion of the video.
        smoothing: Weight of the acceleration penalty.
        timestamps: (T,) recording times in any unit; None for evenly spaced frames.
    """
    query_index = (np.arange(len(xy)), frames)
    weight = 1 / np.hypot(SIGMA_FLOOR_PX, sigma)
    xy = xy.copy()
    xy[query_index] = query
    weight[query_index] = QUERY_WEIGHT

    xy = fit_splines(xy, weight, camera, smoothing, timestamps)
    xy[query_index] = query
    return xy


def fit_splines(
    xy: np.ndarray,
    weight: np.ndarray,
    camera: GlobalAffineMotion,
    smoothing: float,
    timestamps: np.ndarray | None = None,
) -> np.ndarray:
    """Fit splines with Huber penalties on both the residuals and the accelerations.

    Minimizes `sum_t w_t rho(|B_t c - x_t|) + smoothing * sum_i rho(|D2_i c|)` over the control
    points c by iteratively reweighted least squares.

    Sources: P-splines (Eilers and Marx, 1996); l1 trend filtering (Kim et al., 2009).

    Args:
        xy: (N, T, 2) measured positions in processing pixels.
        weight: (N, T) positive inverse variances.
        camera: Global motion, which is removed before smoothing.
        smoothing: Positive weight of the acceleration penalty.
        timestamps: (T,) recording times in any unit; None for evenly spaced frames.

    Returns:
        (N, T, 2) positions on the splines. A track with any non-finite input is NaN throughout.
    """
    # All tracks are solved together, so a NaN in one must not spread to the others.
    finite = np.isfinite(length(xy) * weight).all(1)[:, None, None]
    xy = np.where(finite, camera.stabilize(xy), 0)
    weight = np.where(finite[..., 0], weight, 1)

    data_weight = np.ones_like(weight)
    penalty_weight = np.ones_like(weight)
    stencil = _roughness_stencil(timestamps)
    for _ in range(NUM_ITERATIONS):
        control = _solve_control_points(
            xy, (weight * data_weight).astype(np.float64), penalty_weight, stencil, smoothing
        )
        fitted = _apply_stencil(BASIS_STENCIL, control)
        residual = length(fitted - xy)
        acceleration = length(_apply_stencil(stencil[..., None], control))
        data_weight = _compute_huber_weights(residual * np.sqrt(weight), RESIDUAL_HUBER_SIGMAS)
        penalty_weight = _compute_huber_weights(acceleration, ACCELERATION_HUBER_PX)

    return camera.restore(np.where(finite, fitted, np.nan), np.arange(xy.shape[1]))


def _solve_control_points(
    xy: np.ndarray,
    weight: np.ndarray,
    penalty_weight: np.ndarray,
    stencil: np.ndarray,
    smoothing: float,
) -> np.ndarray:
    """Return the least-squares control points (N, C, 2), given weights (N, T) of both terms."""
    count, num_frames = weight.shape
    rhs = np.zeros((count, num_frames + 2, 2))
    weighted_xy = weight[..., None] * xy
    for k, coefficient in enumerate(BASIS_STENCIL):
        rhs[:, k : k + num_frames] += coefficient * weighted_xy

    bands = _build_normal_bands(weight, BASIS_STENCIL)
    bands += smoothing * _build_normal_bands(penalty_weight, stencil)
    return _solve_banded(bands, rhs)


def _compute_huber_weights(magnitude: np.ndarray, threshold: float) -> np.ndarray:
    """Return the weights that make a squared penalty linear above a threshold."""
    return np.minimum(1, threshold / np.maximum(magnitude, 1e-9))


def _roughness_stencil(timestamps: np.ndarray | None) -> np.ndarray:
    """Return second-difference weights, (3,) or (3, T), that vanish at constant velocity.

    With uniform weights, the longer step across a dropped frame would be smoothed like jitter.
    """
    intervals = np.diff([] if timestamps is None else timestamps)
    if np.allclose(intervals, intervals[:1]) or not (intervals > 0).all():
        return SECOND_DIFFERENCE
    # Differences of the control points of the spline that interpolates the timestamps.
    steps = spline_filter1d(np.pad(intervals, 1, mode="edge"))
    before = steps[:-1]
    after = steps[1:]
    stencil = np.stack([after, -after - before, before])
    return stencil * np.linalg.norm(SECOND_DIFFERENCE) / np.linalg.norm(stencil, axis=0)


def _apply_stencil(stencil: np.ndarray, control: np.ndarray) -> np.ndarray:
    """Apply a three-tap stencil along control points (N, T + 2, 2), giving (N, T, 2)."""
    frames = control.shape[1] - 2
    before, center, after = (control[:, k : k + frames] for k in range(3))
    return stencil[0] * before + stencil[1] * center + stencil[2] * after


def _build_normal_bands(weight: np.ndarray, stencil: np.ndarray) -> np.ndarray:
    """Build the main and upper diagonals (N, T + 2, 3) of `sum_t w_t s_t s_t^T`.

    Here w is `weight` (N, T), and s_t is the stencil placed at control points t to t + 2.
    """
    count, frames = weight.shape
    bands = np.zeros((count, frames + 2, len(stencil)))
    for k, coefficient in enumerate(stencil):
        for d, other in enumerate(stencil[k:]):
            bands[:, k : k + frames, d] += coefficient * other * weight
    return bands


def _solve_banded(bands: np.ndarray, rhs: np.ndarray) -> np.ndarray:
    """Solve N banded positive definite systems `A x = rhs` at once.

    Args:
        bands: (N, C, D) diagonals, where entry (i, d) is `A[i, i + d]`.
        rhs: (N, C, 2) right-hand sides.
    """
    # The systems are independent, so stacking them gives one system with the same bandwidth.
    stacked = bands.reshape(-1, bands.shape[2]).T
    solution = solveh_banded(stacked, rhs.reshape(-1, 2), lower=True, check_finite=False)
    return solution.reshape(rhs.shape)
