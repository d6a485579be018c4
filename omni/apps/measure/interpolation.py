"""Interpolate the short gaps of tracks, and estimate the errors of the result.

Shapes: N points, T frames.
"""

from typing import NamedTuple

import numpy as np
from numpy.polynomial import polynomial

from omni.apps.measure.filtering import frame_interval
from omni.errors import OmniError

__all__ = ["FilledTracks", "check_max_gap", "fill_gaps"]


class FilledTracks(NamedTuple):
    """Tracks whose short gaps are closed.

    Attributes:
        xy: (N, T, 2) positions, NaN in the gaps that remain.
        covariances: (N, T, 2, 2) covariances of their errors.
        interpolated: (N, T) mask of the new positions.
    """

    xy: np.ndarray
    covariances: np.ndarray
    interpolated: np.ndarray


def check_max_gap(max_gap: int) -> None:
    """Raise `OmniError` if the length of the longest interpolated gap is negative."""
    if max_gap < 0:
        raise OmniError(f"invalid --fill-gaps {max_gap}: give a number of frames, or 0 for none")


def fill_gaps(
    xy: np.ndarray, covariances: np.ndarray, times: np.ndarray, max_gap: int
) -> FilledTracks:
    """Close gaps with the cubic through two positions on either side, or through as many as exist.

    Nothing is extrapolated. The error of a new position is that of the positions around the gap,
    plus the distance of the cubic from a straight line: the more a path bends, the less is known.

    Args:
        xy: (N, T, 2) positions, NaN where unknown.
        covariances: (N, T, 2, 2) covariances of their errors.
        times: (T,) increasing timestamps.
        max_gap: Length of the longest gap to close, in frames. Dropped frames count too.
    """
    filled = FilledTracks(xy.copy(), covariances.copy(), np.zeros(xy.shape[:2], bool))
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
            filled.xy[k, gap] = path
            filled.covariances[k, gap] = ends + bend[..., None] ** 2 * np.eye(2)
            filled.interpolated[k, gap] = True
    return filled
