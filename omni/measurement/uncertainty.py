"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are low-pass filtered and differentiated at their timestamps, never across frames in which
a point is occluded. Shapes: N points, T frames.
"""

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy.ndimage import convolve1d, distance_transform_edt

from omni.geometry.coords import length
from omni.geometry.covariance import standard_deviations
from omni.measurement.filtering import (
    frame_interval,
    impulse_response,
    low_pass,
)

__all__ = ["compute_covariance_roots", "find_lowest_cutoff", "propagate_errors"]

CORRELATION_TIME_FRAMES = 6.0
"""Errors of one track that lie n frames apart have about the correlation exp(-n / LASTING), as
measured on generated clips (docs/experiments/measurement.md)."""

CUBIC_RESIDUAL_KERNEL = np.array([1, -4, 6, -4, 1]) / 6
"""Weights of five frames that tell how far the third is from the cubic through the others."""

JITTER_EXPONENT, MIN_JITTER_RATIO, JITTER_WINDOW_FRAMES = 0.3, 0.03, 7
"""Errors of speeds grow with this power of a track's jitter over what its standard deviations
explain; the least such ratio; and the frames in which it is measured."""

JUMP_RATIO = 20.0
"""How many times a track's usual jitter, and what its standard deviations explain, is a jump."""

CANDIDATE_CUTOFFS = np.geomspace(0.02, 0.3, 25)
"""Cycles per frame among which the cutoff is chosen."""

RESIDUAL_TOLERANCE = 1.5
"""How many times the mean square that errors explain may be taken away: it varies by chance."""


def propagate_errors(
    raw: np.ndarray, roots: np.ndarray, times: np.ndarray, cutoffs: np.ndarray
) -> np.ndarray:
    """Compute the covariances (3, N, T, 2, 2) of position, velocity and acceleration.

    Each frame is treated as part of an evenly spaced track with the local frame interval.

    Args:
        raw: (N, T, 2) unfiltered positions, NaN where occluded.
        roots: (N, T, 2, 2) square roots of their covariances.
        times: (T,) timestamps.
        cutoffs: (N, T) cutoff applied to each position, in cycles per unit of time.
    """
    jitter, jump = (each[..., None, None] for each in _measure_roughness(raw, roots, times))
    intervals = np.broadcast_to(_local_intervals(times), cutoffs.shape)
    visible, result = np.isfinite(raw[..., 0]), np.full((3, *roots.shape), np.nan)
    for cutoff, interval in set(zip(cutoffs[visible], intervals[visible], strict=True)):
        selected = visible & (cutoffs == cutoff) & (intervals == interval)
        weights = impulse_response(cutoff * interval)
        # Jitter counts as far as the filter passes it: the central weight is the mean gain.
        noise = jitter ** (JITTER_EXPONENT * weights.max())
        for order in range(3):
            scaled = roots * np.maximum(noise if order else 1.0, jump)
            result[order][selected] = _filter_covariance(scaled, weights)[selected]
            weights = _differentiate_kernel(weights) / interval
    return result


def _local_intervals(times: np.ndarray) -> np.ndarray:
    """Return the even spacing (T,) at which `_differentiate` would amplify tracking drift equally.

    Values are rounded to quarter octaves around the median interval, so that few are distinct.
    """
    median = frame_interval(times)
    if len(times) < 3:
        return np.full(len(times), median)
    before, after = np.diff(times)[:-1], np.diff(times)[1:]
    local = (before + after) / (np.sqrt(2) * np.hypot(before / after, after / before))
    return np.pad(median * 2 ** (np.round(4 * np.log2(local / median)) / 4), 1, mode="edge")


def _cubic_residuals(positions: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return the distance (N, T) of each position from the cubic through its four neighbors.

    This is the fourth divided difference, scaled to the noise gain of CUBIC.
    """
    residuals = np.full(positions.shape[:2], np.nan)
    if len(times) >= len(CUBIC_RESIDUAL_KERNEL):
        windows = sliding_window_view(times, len(CUBIC_RESIDUAL_KERNEL))
        weights = 1 / (
            windows[:, :, None] - windows[:, None] + np.eye(len(CUBIC_RESIDUAL_KERNEL))
        ).prod(-1)
        weights *= np.linalg.norm(CUBIC_RESIDUAL_KERNEL) / np.linalg.norm(
            weights, axis=1, keepdims=True
        )
        neighbors = sliding_window_view(positions, len(CUBIC_RESIDUAL_KERNEL), axis=1)
        residuals[:, 2:-2] = length(np.einsum("ntck,tk->ntc", neighbors, weights))
    return residuals


def _differentiate_kernel(weights: np.ndarray) -> np.ndarray:
    """Weights of the frames around in the central difference of what has some weights."""
    padded = np.pad(weights, 2)
    return (padded[:-2] - padded[2:]) / 2


def _filter_covariance(roots: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """Covariances (N, T, 2, 2) of sums with some weights of the positions around each frame.

    Errors differ from frame to frame, as they do near a query: they are the `roots` (N, T, 2, 2)
    of their covariances times an autoregressive process, whose innovations are independent.
    """
    kept, total, lasting = (
        np.exp(-1 / CORRELATION_TIME_FRAMES),
        np.zeros_like(roots),
        np.zeros_like(roots),
    )
    frames = np.arange(roots.shape[1]) - len(weights) // 2
    for k, weight in enumerate(weights):
        lasting = kept * lasting + weight * roots.take(frames + k, 1, mode="clip")
        total += (1 - kept**2) * lasting @ lasting
    return total + kept**2 * lasting @ lasting


def compute_covariance_roots(errors: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Symmetric square roots of covariances (N, T, 2, 2).

    A place that is not `visible` (N, T) enters no sum, and neither may its large error: it gets
    that of the nearest one that is.
    """
    nearest = [distance_transform_edt(~seen, return_indices=True)[1][0] for seen in visible]
    errors = errors[np.arange(len(errors))[:, None], nearest]
    xx, yy, both = errors[..., :1, :1], errors[..., 1:, 1:], errors[..., :1, 1:]
    area = np.sqrt((xx * yy - both**2).clip(0))
    return (errors + area * np.eye(2)) / np.sqrt(xx + yy + 2 * area).clip(1e-300)


def _measure_roughness(
    places: np.ndarray, roots: np.ndarray, times: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """How many times farther than their errors explain places are from the cubic through others.

    A standard deviation does not say whether a track drifts or jitters, and need not know that it
    is lost for some frames. The track itself shows both.

    Returns:
        (N, T) that ratio in the frames nearby, 1 where it is unknown; (N, T) that of a jump, 0
        where there is none.
    """
    away = _cubic_residuals(places, times)
    ratio = np.ma.masked_invalid(away) / length(
        standard_deviations(_filter_covariance(roots, CUBIC_RESIDUAL_KERNEL))
    )
    usual = np.ma.median(ratio, 1, keepdims=True).filled(1).clip(1)
    known, ratio = 1.0 - np.ma.getmaskarray(ratio), ratio.filled(0)
    squares, count = (
        convolve1d(each, np.ones(JITTER_WINDOW_FRAMES), 1) for each in (ratio**2, known)
    )
    jitter = np.where(count > 0, MIN_JITTER_RATIO + np.sqrt(squares / count.clip(1)), 1)
    return jitter, ratio * (ratio > JUMP_RATIO * usual)


def find_lowest_cutoff(raw: np.ndarray, sigma: np.ndarray, times: np.ndarray) -> float:
    """Find the lowest cutoff, in cycles per unit of time, whose residuals the errors explain.

    Returns the maximum over all points, or 0 (no filter) if a point moves too fast for any cutoff.

    Source: the discrepancy principle (Morozov, 1966).
    """
    chosen, explained = 0.0, []
    for cutoff in CANDIDATE_CUTOFFS:
        weights = -impulse_response(cutoff)
        weights[len(weights) // 2] += 1
        explained.append(
            RESIDUAL_TOLERANCE * _filter_covariance(np.eye(2)[None, None], weights)[0, 0, 0, 0]
        )
    for path, size in zip(raw, sigma[..., None], strict=True):
        # A filter spreads the errors of all frames, also to a query, which has none of its own.
        error = np.maximum(size, np.median(size[np.isfinite(path[:, 0])]))
        for cutoff, most in zip(CANDIDATE_CUTOFFS / frame_interval(times), explained, strict=True):
            away = (path - low_pass(path[None], times, cutoff)[0][0]) / error
            if np.nanmean(away**2) <= most:
                break
        else:
            return 0.0
        chosen = max(chosen, float(cutoff))
    return chosen
