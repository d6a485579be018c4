"""Gap filling and zero-phase low-pass filtering of tracks whose frames may be unevenly spaced.

Shapes: N points, T frames with the increasing timestamps `times` (T,).

Source: Winter, Biomechanics and Motor Control of Human Movement, 2009.
"""

import numpy as np
from numpy.polynomial import polynomial

from omni.errors import OmniError

__all__ = [
    "MIN_SEGMENT_FRAMES",
    "check_cutoff",
    "check_max_gap",
    "fill_gaps",
    "frame_interval",
    "impulse_response",
    "low_pass",
]

TWO_PASS_CUTOFF_RATIO = 0.802
"""Cutoff of a second-order Butterworth filter run forward and backward, relative to one pass."""

MAX_CUTOFF_PER_FRAME = 0.5 * TWO_PASS_CUTOFF_RATIO
"""Cutoff, in cycles per frame, at which a single pass reaches the Nyquist frequency."""

MIN_CUTOFF_PER_FRAME = 1e-4
"""Lowest cutoff, in cycles per frame. It bounds the length of the impulse response."""

MIN_SEGMENT_FRAMES = 8
"""Shorter segments of a track are not filtered."""

MAX_GAP_INTERVALS = 8.5
"""Longest time between two frames that is interpolated, in median frame intervals."""


def frame_interval(times: np.ndarray) -> float:
    """Return the median interval of timestamps (T,), or 1 for a single frame."""
    return float(np.median(np.diff(times))) if len(times) > 1 else 1.0


def check_cutoff(cutoff: float | None, times: np.ndarray, time_unit: str = "s") -> None:
    """Check that a filter with this cutoff exists for timestamps (T,) in `s` or `frame`.

    Raises:
        OmniError: The timestamps do not increase, or the cutoff is out of range.
    """
    if not (np.isfinite(times).all() and (np.diff(times) > 0).all()):
        raise OmniError("timestamps must be finite and increasing: use frame numbers if unknown")
    interval = frame_interval(times)
    if cutoff and not MIN_CUTOFF_PER_FRAME <= cutoff * interval < MAX_CUTOFF_PER_FRAME:
        unit = "Hz" if time_unit == "s" else "cycles per frame (set --fps to use Hz)"
        raise OmniError(
            f"invalid --cutoff {cutoff:g} for this frame rate: use 0 for no filter, or a value "
            f"between {MIN_CUTOFF_PER_FRAME / interval:.4g} and "
            f"{MAX_CUTOFF_PER_FRAME / interval:.4g} {unit}"
        )


def check_max_gap(max_gap: int) -> None:
    """Raise `OmniError` if the length of the longest interpolated gap is negative."""
    if max_gap < 0:
        raise OmniError(f"invalid --fill-gaps {max_gap}: give a number of frames, or 0 for none")


def fill_gaps(
    xy: np.ndarray, covariances: np.ndarray, times: np.ndarray, max_gap: int
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Close gaps with the cubic through two positions on either side, or through as many as exist.

    Nothing is extrapolated. The error of a new position is that of the positions around the gap,
    plus the distance of the cubic from a straight line: the more a path bends, the less is known.

    The positions `xy` (N, T, 2) are NaN where unknown, and have `covariances` (N, T, 2, 2). The
    longest gap to close has `max_gap` frames, among which dropped frames count too.

    Returns:
        Copies of `xy` and `covariances` with the new positions, and the (N, T) mask of those.
    """
    xy = xy.copy()
    covariances = covariances.copy()
    interpolated = np.zeros(xy.shape[:2], bool)
    times = times / frame_interval(times)
    for k, is_known in enumerate(np.isfinite(xy).all(-1)):
        known = np.flatnonzero(is_known)
        for index in np.flatnonzero(np.diff(known) > 1):
            start, end = known[index : index + 2]
            duration = times[end] - times[start]
            if max(end - start, round(duration)) > max_gap + 1:
                continue
            gap = np.arange(start + 1, end)
            nodes = np.intersect1d(known, [start - 1, start, end, end + 1])
            phase = (times - times[start]) / duration
            coefficients = polynomial.polyfit(phase[nodes], xy[k, nodes], len(nodes) - 1)
            path = polynomial.polyval(phase[gap], coefficients).T
            u = phase[gap, None]
            line = (1 - u) * xy[k, start] + u * xy[k, end]
            # An S-shaped path crosses the line in the middle, where the least is known.
            bend = np.abs(path - line).max() * 4 * u * (1 - u)
            ends = (1 - u[..., None]) * covariances[k, start] + u[..., None] * covariances[k, end]
            xy[k, gap] = path
            covariances[k, gap] = ends + bend[..., None] ** 2 * np.eye(2)
            interpolated[k, gap] = True
    return xy, covariances, interpolated


def low_pass(
    positions: np.ndarray, times: np.ndarray, cutoff: float
) -> tuple[np.ndarray, np.ndarray]:
    """Filter each segment of a track between occlusions and long gaps in the recording.

    The `positions` (T, 2) are NaN where the point is occluded. The `cutoff` is in cycles per unit
    of time, and 0 disables the filter.

    Returns:
        The positions (T, 2), and a mask (T,) of those that were filtered.
    """
    result = positions.copy()
    applied = np.zeros(len(positions), bool)
    interval = frame_interval(times)
    if not 0 < cutoff * interval < MAX_CUTOFF_PER_FRAME:
        return result, applied
    visible = np.flatnonzero(np.isfinite(positions[:, 0]))
    gaps = (np.diff(visible) > 1) | (np.diff(times[visible]) > MAX_GAP_INTERVALS * interval)
    for segment in np.split(visible, np.flatnonzero(gaps) + 1):
        if len(segment) >= MIN_SEGMENT_FRAMES:
            result[segment] = _filter_segment(positions[segment], times[segment], cutoff, interval)
            applied[segment] = True
    return result, applied


def impulse_response(cutoff: float) -> np.ndarray:
    """Return the filter's weights on evenly spaced frames, for a cutoff in cycles per frame."""
    radius = 8 if cutoff <= 0 else round(3 / cutoff) + 8
    impulse = np.zeros((2 * radius + 1, 2))
    impulse[radius] = 1
    return low_pass(impulse, np.arange(2 * radius + 1), cutoff)[0][:, 0]


def _filter_segment(
    track: np.ndarray, times: np.ndarray, cutoff: float, interval: float
) -> np.ndarray:
    """Filter positions (T, 2) on an even time grid whose spacing is at most `interval`."""
    from scipy.interpolate import CubicSpline

    if np.abs(np.diff(times) / interval - 1).max() < 1e-6:
        return _filter_even(track, cutoff * interval)
    count = max(len(times), int(np.ceil(np.ptp(times) / interval - 1e-6)) + 1)
    grid = np.linspace(times[0], times[-1], count)
    filtered = _filter_even(CubicSpline(times, track)(grid), float(cutoff * (grid[1] - grid[0])))
    return CubicSpline(grid, filtered)(times)


def _filter_even(track: np.ndarray, cutoff: float) -> np.ndarray:
    """Filter evenly spaced positions (T, 2), with a cutoff in cycles per sample."""
    # Importing scipy.signal would add a fifth to the startup time of every command.
    from scipy.signal import butter, sosfiltfilt

    sections = butter(2, cutoff / MAX_CUTOFF_PER_FRAME, output="sos")
    margin = min(len(track) - 1, round(1 / cutoff))
    # The filter starts with zero velocity, which would slow down a short segment.
    trend = np.linspace(track[0], track[-1], len(track))
    # Within less than a period, the curvature of a cubic at its ends is mostly amplified noise.
    degree = 3 if cutoff * len(track) >= 1 else 2
    padded = _pad_signal(track - trend, max(MIN_SEGMENT_FRAMES, margin // 2), margin, degree)
    return trend + sosfiltfilt(sections, padded, 0, padtype=None)[margin:-margin]


def _pad_signal(track: np.ndarray, fitted: int, margin: int, degree: int) -> np.ndarray:
    """Extend positions (T, 2) by `margin` samples at both ends.

    Odd reflection alone would force the acceleration to 0 at the ends, so the curvature of a
    polynomial through the outermost `fitted` samples is added.
    """
    ends = []
    for signal in (track[::-1], track):
        last = np.arange(-min(fitted, len(track)) + 1, 1)
        curvature = polynomial.polyfit(last, signal[last - 1], degree)[2]
        ahead = np.arange(1, margin + 1)[:, None]
        ends.append(2 * signal[-1] - signal[-2 : -margin - 2 : -1] + 2 * curvature * ahead**2)
    return np.concatenate([ends[0][::-1], track, ends[1]])
