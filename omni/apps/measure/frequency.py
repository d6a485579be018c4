"""Estimate the frequency at which a point oscillates."""

import numpy as np
from scipy.optimize import minimize_scalar

from omni.apps.measure.filtering import MIN_SEGMENT_FRAMES

__all__ = ["estimate_frequency"]


def estimate_frequency(positions: np.ndarray, times: np.ndarray) -> tuple[float, float]:
    """Fit a sinusoid and a linear trend to (T, 2) positions.

    Source: least-squares periodogram for unevenly spaced samples (Lomb, 1976).

    Returns:
        The frequency and its standard error in cycles per unit of time; NaN for a short track.
    """
    known = np.isfinite(positions[:, 0])
    t = times[known] - times[known].mean()
    values = positions[known]
    if len(t) < MIN_SEGMENT_FRAMES:
        return np.nan, np.nan
    span = float(np.ptp(t))
    step = float(np.median(np.diff(t)))

    def build_basis(frequency: float) -> np.ndarray:
        """Build the design matrix of a linear trend plus a sinusoid."""
        angle = 2 * np.pi * frequency * t
        return np.stack([np.ones_like(t), t, np.cos(angle), np.sin(angle)], -1)

    def compute_cost(frequency: float) -> float:
        terms = build_basis(frequency)
        return float(((values - terms @ np.linalg.lstsq(terms, values, rcond=None)[0]) ** 2).sum())

    # Search from 0.7 cycles per recording to the Nyquist frequency. A peak is about 1 / span wide,
    # so steps of a tenth of that cannot miss it.
    grid = np.arange(0.7 / span, 0.5 / step, 0.1 / span)
    best = grid[np.argmin([compute_cost(candidate) for candidate in grid])]
    bounds = best - 0.1 / span, best + 0.1 / span
    peak = float(minimize_scalar(compute_cost, bounds=bounds, method="bounded").x)
    terms = build_basis(peak)
    weights = np.linalg.lstsq(terms, values, rcond=None)[0]
    jacobian = 2 * np.pi * t[:, None] * (terms[:, 3:] * -weights[2] + terms[:, 2:3] * weights[3])
    jacobian -= terms @ np.linalg.lstsq(terms, jacobian, rcond=None)[0]
    noise = compute_cost(peak) / max(1, 2 * len(t) - 9)
    return peak, float(np.sqrt(noise / max((jacobian**2).sum(), 1e-300)))
