"""Derive the frame numbers and the frame rate of a video file from its timestamps."""

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from omni.geometry.timeline import Timeline

__all__ = ["infer_timeline"]

_MIN_REGULAR_FRACTION = 0.75
"""Fraction of the frame intervals that must be equal for the frame rate to count as constant."""
_MAX_ROUNDING_SECONDS = 1e-3
"""Coarsest timestamp rounding. A container with a longer time base counts whole frames."""
_MIN_PAUSE_FRAMES = 2.6
"""Gaps of at least this length are pauses, which need not last a whole number of frames."""


def infer_timeline(
    timestamps: Sequence[float | None], tick_seconds: float, declared_fps: float
) -> Timeline:
    """Derive frame numbers, times and the frame rate from presentation timestamps.

    At a constant rate, frames are numbered by their time and the container's rounding is undone. At
    a variable rate, frames are numbered consecutively and keep their timestamps.

    Args:
        timestamps: Presentation time of each frame in seconds; None where the file has none.
        tick_seconds: Time base of the stream.
        declared_fps: Frame rate in the header, or 0 if unknown.
    """
    tick_seconds = min(tick_seconds, _MAX_ROUNDING_SECONDS)
    count = len(timestamps)
    known = [second for second in timestamps if second is not None]
    intervals = np.diff(known) if len(known) == count else np.zeros(0)
    regular = _select_regular_intervals(intervals, tick_seconds)
    measured = regular if len(regular) else intervals[intervals > 0]
    rate = 1 / float(measured.mean()) if len(measured) else 0.0
    # Rounding errors of consecutive intervals cancel; each excluded interval may add one tick.
    rounding = (1 + len(intervals) - len(measured)) * tick_seconds * rate / max(1, len(measured))
    rate = (
        declared_fps
        if math.isclose(declared_fps, rate, rel_tol=0.01 + rounding)
        else rate or declared_fps
    )
    timeline = Timeline.uniform(count, rate or math.nan)
    if len(regular):
        steps = np.maximum(1, np.rint(intervals * rate))
        timeline = replace(timeline, numbers=np.concatenate([[0], np.cumsum(steps)]))
    if len(intervals) != count - 1 or (intervals <= 0).any():
        return timeline
    seconds = np.concatenate([[0.0], np.cumsum(intervals)])
    uniform_seconds = timeline.numbers / timeline.fps
    is_uniform = len(regular) and np.abs(seconds - uniform_seconds).max() <= 1.01 * tick_seconds
    return replace(timeline, seconds=uniform_seconds if is_uniform else seconds)


def _select_regular_intervals(intervals: np.ndarray, tick_seconds: float) -> np.ndarray:
    """Return the frame intervals that match a constant frame rate; empty if the rate varies.

    At a constant rate, dropped frames leave gaps that are whole multiples of the regular interval,
    up to the timestamp resolution `tick_seconds`.
    """
    positive = intervals[intervals > 0]
    if not len(positive):
        return positive
    regular = positive[
        np.abs(positive - np.median(positive)) < 0.1 * np.median(positive) + tick_seconds
    ]
    if len(regular) < _MIN_REGULAR_FRACTION * len(positive):
        return positive[:0]
    ratio = positive / regular.mean()
    ratio = ratio[ratio < _MIN_PAUSE_FRAMES]
    uneven = np.abs(ratio - np.rint(ratio)) > 0.3 + tick_seconds / regular.mean()
    return positive[:0] if uneven.any() else regular
