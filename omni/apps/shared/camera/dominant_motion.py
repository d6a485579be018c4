"""Find the tracks that follow the dominant motion of a shot.

Between adjacent frames, a large foreground object and the background move almost alike, and a
robust fit settles between the two. Motions are therefore compared over windows of frames, by
locally optimized RANSAC (Chum et al., 2003) on whole trajectories.

Shapes: N tracks, T frames, F frames of a window, K hypotheses.
"""

import numpy as np

from omni.geometry.robust import geman_mcclure

__all__ = ["weigh_dominant_motion"]

WINDOW_STRIDE_FRAMES = 8
"""Approximate distance between the centers of the windows in which motion is fitted."""

WINDOW_OFFSETS_FRAMES = np.array([-8, -4, -1, 1, 4, 8])
"""Frames of a window, relative to its center."""

NUM_HYPOTHESES = 96
"""Number of affine motions that are tried, each starting from three random tracks."""

NUM_REFINEMENTS = 3
"""Number of times that each hypothesis is reweighted and fitted again."""

NUM_VOTERS = 400
"""Number of sampled tracks on which the hypotheses are fitted and compared."""

MIN_TRACKS = 12
"""Number of tracks that a window needs."""

GRID_CELLS = 16
"""Cells per side of the grid that gives equal image areas equal votes."""

MIN_INLIER_FRACTION = 0.35
"""The inlier tolerance grows until one motion explains this fraction of the image, so that a small
rigid object does not outvote a background with parallax."""

OUTLIER_VOTE = 0.2
"""Relative vote of a track that was not an inlier in the adjacent window."""

MIN_WEIGHT = 1e-6
"""Outliers keep this weight so that frames without any inlier can still be fitted."""


def weigh_dominant_motion(xy: np.ndarray, visible: np.ndarray, noise: float) -> np.ndarray:
    """Return weights (N,) in (0, 1] for the agreement of tracks with the dominant motion.

    The dominant motion has the largest product of image area and spatial extent, which favors a
    background over the subject that it surrounds. The choice is propagated from the least ambiguous
    window, so an object that briefly covers most of the frame does not take over.

    The positions `xy` (N, T, 2) and their typical error `noise` are in pixels. `visible` is (N, T).
    """
    count, frames = visible.shape
    centers = np.linspace(0, frames - 1, frames // WINDOW_STRIDE_FRAMES + 2).round().astype(int)
    unbiased = np.ones(count)
    start = int(np.argmax([_fit_window(xy, visible, t, unbiased, noise)[1] for t in centers]))
    residuals = np.full((len(centers), count), np.nan)
    for k in sorted(range(len(centers)), key=lambda k: abs(k - start)):
        previous = np.nan_to_num(geman_mcclure(residuals[k - np.sign(k - start)], 1))
        votes = np.maximum(previous, OUTLIER_VOTE)
        residuals[k] = _fit_window(xy, visible, centers[k], votes, noise)[0]
    tested = np.isfinite(residuals).sum(0)
    rms = np.sqrt(np.nansum(residuals**2, 0) / tested.clip(1))
    return np.where(tested > 0, geman_mcclure(rms, 1), 0).clip(MIN_WEIGHT)


def _fit_window(
    xy: np.ndarray, visible: np.ndarray, center: int, votes: np.ndarray, noise: float
) -> tuple[np.ndarray, float]:
    """Find the dominant affine motion around a frame, given (N,) votes of the tracks.

    Returns:
        (N,) residuals in units of the inlier tolerance, NaN for tracks outside the window, and the
        score of the motion.
    """
    frames = np.setdiff1d((center + WINDOW_OFFSETS_FRAMES).clip(0, xy.shape[1] - 1), center)
    rows = np.flatnonzero(visible[:, center] & visible[:, frames].any(1))
    result = np.full(len(xy), np.nan)
    if len(rows) < MIN_TRACKS:
        return result, 0.0
    seen = visible[np.ix_(rows, frames)]
    origin = xy[rows, center].astype(np.float64)
    motion = np.where(seen[..., None], xy[np.ix_(rows, frames)] - origin[:, None], 0)
    unit = (origin - origin.min(0)) / (np.ptp(origin, axis=0) + 1)
    basis = np.c_[unit - 0.5, np.ones(len(rows))]

    # Tracks accumulate on objects that stay in view, so voters are drawn by area.
    cell = (unit * GRID_CELLS).astype(int) @ (1, GRID_CELLS)
    order = np.argsort(cell, kind="stable")
    area = np.cumsum((votes[rows] / np.bincount(cell)[cell])[order])
    voters = order[np.searchsorted(area, (np.arange(NUM_VOTERS) + 0.5) * area[-1] / NUM_VOTERS)]
    voter_basis = basis[voters]
    voter_motion = motion[voters]
    voter_seen = seen[voters]

    weights = np.full((NUM_HYPOTHESES, NUM_VOTERS), MIN_WEIGHT)
    triples = np.random.default_rng(0).integers(NUM_VOTERS, size=(NUM_HYPOTHESES, 3))
    np.put_along_axis(weights, triples, 1, axis=1)
    for _ in range(1 + NUM_REFINEMENTS):
        models = _fit_affine(weights, voter_basis, voter_motion, voter_seen)
        residuals = _compute_residuals(models, voter_basis, voter_motion, voter_seen)
        tolerance = 2 * max(noise, float(np.quantile(residuals, MIN_INLIER_FRACTION, axis=1).min()))
        weights = geman_mcclure(residuals, tolerance)
    fractions = weights / weights.sum(1, keepdims=True)
    variance = fractions @ unit[voters] ** 2 - (fractions @ unit[voters]) ** 2
    scores = weights.mean(1) * np.sqrt(variance.sum(1).clip(0))
    result[rows] = _compute_residuals(models[[scores.argmax()]], basis, motion, seen)[0] / tolerance
    return result, float(scores.max())


def _fit_affine(
    weights: np.ndarray, basis: np.ndarray, motion: np.ndarray, seen: np.ndarray
) -> np.ndarray:
    """Fit (K, F, 3, 2) maps from `basis` (N, 3) to `motion` (N, F, 2) with (K, N) weights."""
    masked = (seen[..., None] * basis[:, None])[..., None]
    normal = np.tensordot(weights, masked * basis[:, None, None], 1)
    right = np.tensordot(weights, masked * motion[:, :, None], 1)
    return np.linalg.solve(normal + 1e-9 * np.eye(3), right)


def _compute_residuals(
    models: np.ndarray, basis: np.ndarray, motion: np.ndarray, seen: np.ndarray
) -> np.ndarray:
    """Return the (K, N) RMS residuals of the tracks over the frames in which they are visible."""
    squared = ((models.mT @ basis.T - motion.transpose(1, 2, 0)) ** 2).sum(2)
    return np.sqrt((squared * seen.T).sum(1) / seen.sum(1))
