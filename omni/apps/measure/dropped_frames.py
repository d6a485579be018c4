"""Find the frames that a source has dropped or repeated, as a change of frame rate does.

Such a source usually has even timestamps, so only its motion tells: whatever moves steadily takes
one step that is a multiple of the steps before and after it, or none at all.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

import cv2
import numpy as np

from omni.apps.measure.filtering import frame_interval
from omni.geometry.coords import REFERENCE_SIDE_PX, length, pixel_centers, remap_image
from omni.io.tracks.api import Tracks

__all__ = ["find_uneven_steps", "warn_about_dropped_frames"]

log = logging.getLogger(__name__)

MIN_DROPPED_RATIO = 1.6
"""Ratio of a step to its neighbors from which a frame seems to be missing, which doubles it."""

MAX_REPEATED_RATIO = 0.2
"""Ratio of the change in the pixels to that of the adjacent steps, below which a frame repeats."""

MIN_STEP_PX = 0.7
"""Motion per frame, at `REFERENCE_SIDE_PX`, below which the noise of the flow hides the ratio."""

MAX_VELOCITY_CHANGE = 0.5
"""Largest difference between two velocities of a steady motion, relative to its speed."""

MIN_STEADY_FRACTION = 0.003
"""Fraction of a frame that must move steadily. With less, the measured points judge a step."""

MIN_AGREEMENT = 0.6
"""Fraction of the steadily moving points that must take a long step."""

SAMPLE_STRIDE_PX = 4
"""Spacing of the pixels that are followed."""

MIN_DIRECTION_COSINE = 0.97
"""Cosine of the largest turn of a long step. A track that jumps does so in any direction."""

VERSION = 1
"""Part of the key of the cached `_judge_steps`. Raise it whenever they would differ."""

type Cache = Callable[..., Sequence[np.ndarray]]
"""`Store.load_or_compute` of the run that the frames belong to."""


def warn_about_dropped_frames(
    frames: Iterable[np.ndarray], times: np.ndarray, tracks: Tracks, cache: Cache | None = None
) -> None:
    """Warn if frames are missing by their timestamps, or by the motion; see `find_uneven_steps`.

    The `tracks` are the measured points, which are `visible` where they are believed.
    """
    format_frames = tracks.timeline.format_frames
    skips = np.flatnonzero(np.diff(times) > MIN_DROPPED_RATIO * frame_interval(times))
    if len(skips):
        log.warning(
            "by its timestamps, the source has dropped frames after frame %s; speeds allow for it",
            format_frames(skips.tolist()),
        )
    xy = np.where(tracks.visible[..., None], tracks.tracks, np.nan)
    xy = xy * REFERENCE_SIDE_PX / min(tracks.size)
    dropped, repeated = find_uneven_steps(frames, times, xy, cache)
    faults = [
        f"{fault} frames after frame {format_frames(steps)}"
        for fault, steps in (("dropped", dropped), ("repeated", repeated))
        if steps
    ]
    if faults:
        log.warning(
            "the source seems to have %s: the motion is uneven there, but the timestamps are not, "
            "so speeds and accelerations ripple. Measure the original recording, or smooth more "
            "with a lower --cutoff",
            " and ".join(faults),
        )


def find_uneven_steps(
    frames: Iterable[np.ndarray], times: np.ndarray, xy: np.ndarray, cache: Cache | None = None
) -> tuple[list[int], list[int]]:
    """Compare each step of a video with the steps before and after it.

    The T uint8 RGB `frames` (h, w, 3) have increasing `times` (T,). Tracks `xy` (N, T, 2), at
    `REFERENCE_SIDE_PX` and NaN where unknown, stand in for objects that are too small or too fast
    for the flow. `cache` keeps what the frames show for the next call.

    Returns:
        The indices of the frames after which a frame seems to be dropped, and to be repeated.
    """
    intervals = np.diff(times) / frame_interval(times)

    def judge() -> list[np.ndarray]:
        return [_judge_steps(frames, intervals)]

    # The flow takes longer than all the rest of a measurement, and is the same for any points.
    settings = VERSION, intervals.round(6).tolist()
    shapes = {"steps": (len(intervals), 2)}
    (verdicts,) = cache("uneven_steps", settings, shapes, judge) if cache else judge()
    dropped = []
    repeated = []
    for t in range(1, len(intervals) - 1):
        long_share, is_repeated = verdicts[t]
        if long_share < 0:
            velocities = np.diff(xy[:, t - 1 : t + 3], axis=1) / intervals[t - 1 : t + 2, None]
            if not len(is_long := _find_long_steps(velocities)):
                continue
            long_share = is_long.mean()
        if is_repeated:
            repeated.append(t)
        elif long_share > MIN_AGREEMENT:
            dropped.append(t)
    return dropped, repeated


def _judge_steps(frames: Iterable[np.ndarray], intervals: np.ndarray) -> np.ndarray:
    """Compare the steps of T frames with their neighbors, given their relative durations (T - 1,).

    Returns:
        (T - 1, 2) share of the steadily moving pixels that take a long step, or -1 if too few move
        steadily; and 1 where the frame hardly changes, or else 0.
    """
    verdicts = np.zeros((len(intervals), 2))
    # A run's own flow will not do: it skips to key frames.
    estimator = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    flows: deque[np.ndarray] = deque(maxlen=3)
    changes = []
    for last, (first, second) in enumerate(pairwise(map(_convert_to_gray, frames))):
        flows.append(estimator.calc(first, second, None))  # type: ignore[call-overload]
        changes.append(cv2.absdiff(first, second).mean())
        if len(flows) < 3:
            continue
        t = last - 1
        motion = _follow_pixels(flows) / intervals[t - 1 : t + 2, None]
        is_long = _find_long_steps(motion)
        is_steady = len(is_long) >= MIN_STEADY_FRACTION * len(motion)
        is_repeated = changes[t] < MAX_REPEATED_RATIO * min(changes[t - 1], changes[t + 1])
        verdicts[t] = is_long.mean() if is_steady else -1, is_repeated
    return verdicts


def _convert_to_gray(frame: np.ndarray) -> np.ndarray:
    """Return the gray levels of an RGB frame, with a short side of `REFERENCE_SIDE_PX`."""
    scale = REFERENCE_SIDE_PX / min(frame.shape[:2])
    gray = cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY)
    return cv2.resize(gray, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)


def _follow_pixels(flows: Sequence[np.ndarray]) -> np.ndarray:
    """Return the steps (M, S, 2) of a grid of pixels along S consecutive flows (h, w, 2)."""
    xy = pixel_centers(flows[0].shape[:2], SAMPLE_STRIDE_PX)
    steps = []
    for flow in flows:
        steps.append(remap_image(flow, xy))
        xy = xy + steps[-1]
    return np.stack(steps, -2).reshape(-1, len(flows), 2)


def _find_long_steps(velocities: np.ndarray) -> np.ndarray:
    """Flag the points whose second of three velocities (M, 3, 2) is a multiple of the others.

    Returns:
        One flag for each point that moves steadily, which may be none.
    """
    before, middle, after = np.moveaxis(velocities, 1, 0)
    expected = (before + after) / 2
    speed = length(expected)
    steady = (speed > MIN_STEP_PX) & (length(after - before) < MAX_VELOCITY_CHANGE * speed)
    along = (middle * expected).sum(-1)[steady] / speed[steady]
    is_straight = along > MIN_DIRECTION_COSINE * length(middle[steady])
    return is_straight & (along > MIN_DROPPED_RATIO * speed[steady])
