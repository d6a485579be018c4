"""Weights of frames by which a pause counts little, however long it is.

Cameras stand still before they pan, and animals rest for minutes before they go. Means over all
frames of such a video, and frames picked from it at equal intervals, describe the pause alone.

Letters: T frames.
"""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, length

__all__ = ["frame_weights", "weighted_time_offsets", "sample_weighted_frames"]

NOISE, MOVING = 0.05, 0.3
"""Pixels a frame, at a short side of 256, up to which points rest, and from which they move."""

SPAN = 2
"""Frames before and after over which speed is measured: jitter does not add up, as motion does."""


def frame_weights(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Weights `(..., T)` float32: 1 where a group of points moves; its pauses count as one frame.

    Args:
        xy: (..., T, K, 2) positions of the K points of each group, pixels.
        size: (h, w) of the frames.

    >>> path = np.repeat(np.r_[np.zeros(10), 1:4][:, None, None], 2, -1)
    >>> frame_weights(path, (256, 256))[[0, -1]].tolist()
    [0.125, 1.0]
    """
    times = np.arange(xy.shape[-3])
    before, after = (xy.take(times + step, -3, mode="clip") for step in (-SPAN, SPAN))
    speed = length(after - before).mean(-1) * (REFERENCE_SIDE_PX / min(size) / (2 * SPAN))
    rests = ((MOVING - speed) / (MOVING - NOISE)).clip(0, 1)
    return (1 - rests + rests / np.maximum(rests.sum(-1, keepdims=True), 1)).astype(np.float32)


def weighted_time_offsets(weights: np.ndarray, frames: np.ndarray) -> np.ndarray:
    """Time `(N, T)` from `frames` (N,) to every frame, as the sum of the weights `(N, T)` between.

    >>> frames_since(np.array([[1, 1, 0.25, 0.25, 1]]), np.array([1])).tolist()
    [[-1.0, 0.0, 0.25, 0.5, 1.5]]
    """
    passed = weights.cumsum(1)
    return passed - passed[np.arange(len(frames)), frames, None]


def sample_weighted_frames(weights: np.ndarray, count: int) -> np.ndarray:
    """At most `count` frames, from the first to the last, at equal intervals of weights `(T,)`.

    >>> spread_frames(np.array([0.1, 0.1, 0.1, 0.1, 1, 1]), 3).tolist()
    [0, 4, 5]
    """
    frames = np.flatnonzero(weights)
    passed = np.cumsum(weights[frames], dtype=np.float64)
    index = np.interp(np.linspace(passed[0], passed[-1], count), passed, np.arange(len(frames)))
    return np.unique(frames[index.round().astype(int)])
