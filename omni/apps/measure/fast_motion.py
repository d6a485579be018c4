"""Tell fast, real motion from tracking noise, and add what a filter removes of it to the errors.

Sigma alone cannot tell them apart, because it also covers drift and so explains more jitter than
most tracks have. But noise is about equally strong in all directions of its error ellipse, and as
strong at high frequencies as at the filter's cutoff, by the model of `uncertainty`. Real motion
need not be either.

Shapes: T frames of one point, with the timestamps `times` (T,).
"""

import numpy as np
from scipy.ndimage import convolve1d

from omni.apps.measure.filtering import frame_interval
from omni.apps.measure.uncertainty import (
    JITTER_WINDOW_FRAMES,
    MIN_JITTER_RATIO,
    RESIDUAL_TOLERANCE,
    compute_cubic_residuals,
    compute_removed_variance,
)

__all__ = ["estimate_removed_motion", "measure_noise_share"]

CHANCE_ALIGNMENT = 9.0
"""Rayleigh's statistic of the jitter's directions that noise exceeds in a few tracks of 100. That
of independent directions would be 4, but neighboring residuals share most of their positions."""

MIN_NOISE_SHARE = 0.25
"""Least share of the jitter that counts as noise, because an error ellipse can be too round."""

LOCAL_TOLERANCE = 3.0
"""Like `RESIDUAL_TOLERANCE`, for the few residuals within `JITTER_WINDOW_FRAMES`."""


def measure_noise_share(raw: np.ndarray, roots: np.ndarray, times: np.ndarray) -> float:
    """Return the jitter of a track in its quietest direction, relative to that in all.

    That direction is either fixed, as across a vibration, or turns with the path, as across an
    uneven gait. Only directions and medians count, so that one jump cannot decide.

    The positions `raw` (T, 2) are NaN where unknown. `roots` (T, 2, 2) are the square roots of
    their covariances.

    Returns:
        The share of the jitter that is noise; 1 unless it clearly has a direction.
    """
    residuals = compute_cubic_residuals(raw[None], times)[0]
    headings = np.zeros_like(raw)
    headings[2:-2] = raw[4:] - raw[:-4]
    # In these coordinates, the error ellipses are circles.
    whitened = np.linalg.pinv(np.nan_to_num(roots)) @ np.stack([residuals, headings], -1)
    jitter, heading = (whitened[:, 0] + 1j * whitened[:, 1]).T
    # Far less jitter than sigma predicts may be mere rounding, whose direction means nothing.
    is_rough = np.abs(jitter) > MIN_JITTER_RATIO**2
    if not is_rough.any():
        return 1.0
    candidates = np.stack([jitter, jitter * np.exp(-1j * np.angle(heading))])[:, is_rough]
    # Doubling the angles makes opposite directions equal.
    mean_axes = np.exp(2j * np.angle(candidates)).mean(1)
    best = np.abs(mean_axes).argmax()
    aligned = candidates[best] * np.exp(-0.5j * np.angle(mean_axes[best]))
    along, across = np.median(np.abs([aligned.real, aligned.imag]), axis=1)
    share = np.clip(np.sqrt(2) * across / np.hypot(along, across), MIN_NOISE_SHARE, 1)
    evidence = len(aligned) * np.abs(mean_axes[best]) ** 2 / CHANCE_ALIGNMENT
    return float(share ** _weigh_evidence(evidence))


def estimate_removed_motion(
    removed: np.ndarray, noise: np.ndarray, times: np.ndarray, cutoff: float
) -> np.ndarray:
    """Return the squared errors (3, T, 2, 2) that a filter causes by removing real motion.

    What it removes counts where that exceeds the track's noise: in a few frames, as at an impact,
    or in most, as in a vibration.

    `removed` (3, T, 2) is the unfiltered minus the filtered position, velocity and acceleration at
    `times` (T,), NaN where unknown or not filtered. `noise` (T,) is from `estimate_noise`, in the
    unit of the positions, and the filter's `cutoff` is in cycles per unit of time.
    """
    squares = np.nan_to_num(removed[..., None] * removed[..., None, :])
    interval = frame_interval(times)
    window = np.ones(JITTER_WINDOW_FRAMES)
    for order, is_known in enumerate(np.isfinite(removed[..., 0])):
        gain = compute_removed_variance(cutoff * interval, order) / interval ** (2 * order)
        observed = np.einsum("tii->t", squares[order]) / 2
        expected = np.where(is_known, gain * noise**2, 0).clip(1e-100)
        ratio = convolve1d(observed, window) / convolve1d(expected, window)
        # With a mean, one impact would make noise count as motion in all other frames.
        usual = np.median(ratio[is_known])
        evidence = np.maximum(ratio / LOCAL_TOLERANCE, usual / RESIDUAL_TOLERANCE)
        squares[order] *= _weigh_evidence(evidence)[:, None, None]
    return squares


def _weigh_evidence(ratio: np.ndarray) -> np.ndarray:
    """Return weights of 0 up to what chance explains, a `ratio` of 1, and of 1 from twice that."""
    return np.clip(ratio - 1, 0, 1)
