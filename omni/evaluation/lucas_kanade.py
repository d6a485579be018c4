"""The baseline `lk`: OpenCV's pyramidal Lucas-Kanade tracker, chained in the original frames."""

import cv2
import numpy as np

from omni.geometry.coords import inside, length
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.runtime.spooling import spool_frames

__all__ = ["track_lucas_kanade"]

WINDOW_PX = 21
"""Side of the patch."""

MAX_LEVEL = 4
"""Coarsest level of the image pyramid."""

MAX_CYCLE_ERROR_PX = 1.0
"""Forward-backward error at which a track ends."""


def track_lucas_kanade(video: VideoSource, query_points: np.ndarray) -> Tracks:
    """Track valid queries (N, 3) t, y, x from their nearest frames, forward and backward in time.

    Returns:
        Tracks in original pixels, which stay invisible after their first failure. Sigma is NaN.

    Raises:
        OmniError: The video cannot be decoded.
    """
    starts = np.rint(query_points[:, 0]).astype(int)
    times = range(len(video))
    xy = np.repeat(query_points[:, None, :0:-1], len(video), 1).astype(np.float32)
    visible = starts[:, None] == times
    grays = (cv2.cvtColor(v, cv2.COLOR_RGB2GRAY) for v in video)
    with spool_frames(grays, len(video)) as frames:
        for t, step in [(t, 1) for t in times[:-1]] + [(t, -1) for t in times[:0:-1]]:
            rows = step * (t - starts) >= 0
            if rows.any():
                there = _move(frames[t], frames[t + step], xy[rows, t])
                xy[rows, t + step] = there
                error = length(_move(frames[t + step], frames[t], there) - xy[rows, t])
                holds = (error < MAX_CYCLE_ERROR_PX) & inside(there, video.size)
                visible[rows, t + step] = visible[rows, t] & holds
    flags = visible.astype(np.float32)
    return Tracks(
        xy, visible, flags, flags, flags * np.nan, query_points, video.size, video.timeline
    )


def _move(source: np.ndarray, target: np.ndarray, xy: np.ndarray) -> np.ndarray:
    start = np.ascontiguousarray(xy - 0.5)
    window = (WINDOW_PX, WINDOW_PX)
    found = cv2.calcOpticalFlowPyrLK(
        source, target, start, start.copy(), winSize=window, maxLevel=MAX_LEVEL
    )
    return found[0].reshape(-1, 2) + np.float32(0.5)
