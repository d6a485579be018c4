"""Propagate tracking errors through filtering and differentiation.

The errors along a track are modeled as a first-order autoregressive process. Shapes: N points, T
frames with the timestamps `times` (T,).
"""

from functools import lru_cache

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy.ndimage import convolve1d

from omni.apps.measure.filtering import frame_interval, impulse_response, low_pass
from omni.apps.shared.regions import extend_values
from omni.geometry.coords import length
from omni.geometry.covariance import standard_deviations

__all__ = [
    "compute_covariance_roots",
    "compute_cubic_residuals",
    "compute_removed_variance",
    "estimate_noise",
    "find_lowest_cutoff",
    "propagate_errors",
]

CORRELATION_TIME_FRAMES = 6.0
"""Exponential decay time of the autocorrelation of tracking errors, from synthetic clips."""

CUBIC_RESIDUAL_KERNEL = np.array([1, -4, 6, -4, 1]) / 6
"""Kernel for the deviation of a sample from the cubic through its four neighbors."""

DIFFERENCE_KERNEL = (-0.5, 0.0, 0.5)
"""Kernel for a central difference."""

JITTER_EXPONENT = 0.3
"""Errors of derivatives scale with this power of the ratio of observed to expected jitter."""

MIN_JITTER_RATIO = 0.03
"""Floor added to the ratio of observed to expected jitter."""

JITTER_WINDOW_FRAMES = 7
"""Length of the window in which jitter is measured."""

JUMP_RATIO = 20.0
"""A residual this many times both the median and the expected jitter is a tracking jump."""

CANDIDATE_CUTOFFS = np.geomspace(0.02, 0.3, 25)
"""Cutoffs tried by the automatic selection, in cycles per frame."""

RESIDUAL_TOLERANCE = 1.5
"""Accepted ratio of observed to expected mean squared residual, allowing for sampling noise."""


def propagate_errors(
    raw: np.ndarray,
    roots: np.ndarray,
    times: np.ndarray,
    cutoffs: np.ndarray,
    interpolated: np.ndarray,
    noise_shares: np.ndarray,
) -> np.ndarray:
    """Compute the covariances (3, N, T, 2, 2) of position, velocity and acceleration.

    Each frame is treated as part of an evenly spaced track with the local frame interval.

    The unfiltered positions `raw` (N, T, 2) at `times` (T,) are NaN where unknown, and have
    covariances with the square `roots` (N, T, 2, 2). Their `cutoffs` (N, T) are in cycles per unit
    of time. The `interpolated` ones (N, T) are smooth only because they were not seen.
    `noise_shares` (N,) are the shares of the tracks' RMS jitter that are noise, and not motion.
    """
    seen = np.where(interpolated[..., None], np.nan, raw)
    jitter, jump = _measure_roughness(seen, roots, times, noise_shares)
    jitter = np.maximum(jitter, interpolated)[..., None, None]
    jump = jump[..., None, None]
    intervals = np.broadcast_to(_local_intervals(times), cutoffs.shape)
    visible = np.isfinite(raw[..., 0])
    result = np.full((3, *roots.shape), np.nan)
    for cutoff, interval in set(zip(cutoffs[visible], intervals[visible], strict=True)):
        selected = visible & (cutoffs == cutoff) & (intervals == interval)
        rows = selected.any(1)  # each point may have a cutoff of its own
        weights = impulse_response(cutoff * interval)
        # Jitter counts as far as the filter passes it: the central weight is the mean gain.
        noise = jitter[rows] ** (JITTER_EXPONENT * weights.max())
        for order in range(3):
            scaled = roots[rows] * np.maximum(noise if order else 1.0, jump[rows])
            result[order][selected] = _filter_covariance(scaled, weights)[selected[rows]]
            weights = np.convolve(weights, DIFFERENCE_KERNEL) / interval
    return result


def _local_intervals(times: np.ndarray) -> np.ndarray:
    """Return the even spacing (T,) at which `_differentiate` would amplify tracking drift equally.

    Values are rounded to quarter octaves around the median interval, so that few are distinct.
    """
    median = frame_interval(times)
    if len(times) < 3:
        return np.full(len(times), median)
    before = np.diff(times)[:-1]
    after = np.diff(times)[1:]
    local = (before + after) / (np.sqrt(2) * np.hypot(before / after, after / before))
    return np.pad(median * 2 ** (np.round(4 * np.log2(local / median)) / 4), 1, mode="edge")


def compute_cubic_residuals(positions: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return the offset (N, T, 2) of each position from the cubic through its four neighbors.

    This is the fourth divided difference, scaled to the noise gain of `CUBIC_RESIDUAL_KERNEL`.
    """
    residuals = np.full(positions.shape, np.nan)
    if len(times) >= (size := len(CUBIC_RESIDUAL_KERNEL)):
        windows = sliding_window_view(times, size)
        weights = 1 / (windows[:, :, None] - windows[:, None] + np.eye(size)).prod(-1)
        weights *= np.linalg.norm(CUBIC_RESIDUAL_KERNEL) / np.linalg.norm(weights, axis=1)[:, None]
        neighbors = sliding_window_view(positions, size, axis=1)
        residuals[:, 2:-2] = np.einsum("ntck,tk->ntc", neighbors, weights)
    return residuals


def _filter_covariance(roots: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """Return the (N, T, 2, 2) covariances of positions filtered with the kernel `weights`.

    The error in each frame is its covariance square root, `roots` (N, T, 2, 2), times an
    autoregressive process with unit variance.
    """
    decay = np.exp(-1 / CORRELATION_TIME_FRAMES)
    total = np.zeros_like(roots)
    state = np.zeros_like(roots)
    frames = np.arange(roots.shape[1]) - len(weights) // 2
    for k, weight in enumerate(weights):
        state = decay * state + weight * roots.take(frames + k, 1, mode="clip")
        total += (1 - decay**2) * state @ state
    return total + decay**2 * state @ state


def compute_covariance_roots(covariances: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Return the symmetric square roots of (N, T, 2, 2) covariances.

    Positions that are not `visible` (N, T) take the covariance of the nearest visible frame. They
    are excluded from filtering, so their large errors must not affect their neighbors.
    """
    pairs = zip(covariances, visible, strict=True)
    covariances = np.stack([extend_values(*pair) for pair in pairs])
    xx = covariances[..., :1, :1]
    yy = covariances[..., 1:, 1:]
    xy = covariances[..., :1, 1:]
    sqrt_determinant = np.sqrt((xx * yy - xy**2).clip(0))
    trace = np.sqrt(xx + yy + 2 * sqrt_determinant).clip(1e-300)
    return (covariances + sqrt_determinant * np.eye(2)) / trace


def _measure_roughness(
    positions: np.ndarray, roots: np.ndarray, times: np.ndarray, noise_shares: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Compare the observed jitter of tracks with the jitter that their covariances predict.

    A predicted standard deviation does not distinguish drift from jitter and can miss brief
    tracking failures. Residuals from a local cubic reveal both.

    Returns:
        The (N, T) local RMS ratio of observed to expected residuals, times the `noise_shares` (N,)
        and 1 where unknown, and the (N, T) ratio at tracking jumps, 0 elsewhere.
    """
    residuals = length(compute_cubic_residuals(positions, times))
    expected = length(standard_deviations(_filter_covariance(roots, CUBIC_RESIDUAL_KERNEL)))
    ratio = np.ma.masked_invalid(residuals) / expected
    median_ratio = np.ma.median(ratio, 1, keepdims=True).filled(1).clip(1)
    known = 1.0 - np.ma.getmaskarray(ratio)
    ratio = ratio.filled(0)
    squares = convolve1d(ratio**2, np.ones(JITTER_WINDOW_FRAMES), 1)
    count = convolve1d(known, np.ones(JITTER_WINDOW_FRAMES), 1)
    noise = noise_shares[:, None] * np.sqrt(squares / count.clip(1))
    jitter = np.where(count > 0, MIN_JITTER_RATIO + noise, 1)
    return jitter, ratio * (ratio > JUMP_RATIO * median_ratio)


def find_lowest_cutoff(raw: np.ndarray, sigma: np.ndarray, times: np.ndarray) -> float:
    """Find the strongest low-pass filter that removes no more than the expected tracking noise.

    The point has the positions `raw` (T, 2), NaN where unknown, and the standard deviations `sigma`
    (T,). Source: the discrepancy principle (Morozov, 1966).

    Returns:
        The cutoff in cycles per unit of time; 0 (no filter) if the point moves too fast for any
        cutoff, or is never known for long enough.
    """
    error = estimate_noise(raw, _raise_to_median(sigma, raw), times)[:, None]
    for candidate in CANDIDATE_CUTOFFS.tolist():
        cutoff = candidate / frame_interval(times)
        positions, filtered = low_pass(raw, times, cutoff)
        if not filtered.any():
            break
        residuals = ((raw - positions) / error)[filtered]
        if np.mean(residuals**2) <= RESIDUAL_TOLERANCE * compute_removed_variance(candidate):
            return cutoff
    return 0.0


def estimate_noise(
    raw: np.ndarray, sigma: np.ndarray, times: np.ndarray, noise_share: float = 1.0
) -> np.ndarray:
    """Return the standard deviations (T,) of errors that would jitter as a track does.

    They do not exceed sigma (T,), which also covers drift: a smooth track has little noise to lose.
    Only the `noise_share` of the RMS jitter of the positions `raw` (T, 2) counts.
    """
    expected = np.trace(_filter_covariance(np.eye(2)[None, None], CUBIC_RESIDUAL_KERNEL)[0, 0])
    ratios = length(compute_cubic_residuals(raw[None], times)[0]) / _raise_to_median(sigma, raw)
    if np.isnan(ratios).all():
        return sigma
    ratio = noise_share * np.sqrt(np.nanmean(ratios**2) / expected)
    return sigma * ratio.clip(MIN_JITTER_RATIO, 1)


def _raise_to_median(sigma: np.ndarray, raw: np.ndarray) -> np.ndarray:
    """Return sigma (T,), but at least its median over the known positions (T, 2)."""
    # Filtering spreads errors into the query frame, whose own sigma is near zero.
    return np.maximum(sigma, np.median(sigma[np.isfinite(raw[:, 0])]))


@lru_cache(maxsize=256)
def compute_removed_variance(cutoff: float, order: int = 0) -> float:
    """Return what a cutoff removes from a derivative of tracking noise of unit variance.

    The unit of time is one frame, and the `order` of the position itself is 0.
    """
    weights = -impulse_response(cutoff)
    weights[len(weights) // 2] += 1
    for _ in range(order):
        weights = np.convolve(weights, DIFFERENCE_KERNEL)
    return float(_filter_covariance(np.eye(2)[None, None], weights)[0, 0, 0, 0])
