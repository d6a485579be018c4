"""Frame weights that discount pauses in motion.

A camera or animal may stay still for most of a video. Without weights, such a pause would dominate
temporal averages and uniformly sampled frames. Shapes: T frames.
"""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, length

__all__ = ["frame_weights", "sample_weighted_frames"]

STATIC_SPEED_PX = 0.05
"""Speed per frame below which points count as static, at a 256 px short side."""
MOVING_SPEED_PX = 0.3
"""Speed per frame above which a frame has full weight, at a 256 px short side."""
SPEED_RADIUS_FRAMES = 2
"""Half-width of the window over which speed is measured, which averages out jitter."""


def frame_weights(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Weight frames by whether a group of points is moving.

    Args:
        xy: (..., T, K, 2) pixel positions of the K points in each group.
        size: (h, w) of the frames.

    Returns:
        (..., T) float32 weights. Moving frames have weight 1, and all static frames together have a
            total weight of 1.

    >>> path = np.repeat(np.r_[np.zeros(10), 1:4][:, None, None], 2, -1)
    >>> frame_weights(path, (256, 256))[[0, -1]].tolist()
    [0.125, 1.0]
    """
    times = np.arange(xy.shape[-3])
    before = xy.take(times - SPEED_RADIUS_FRAMES, -3, mode="clip")
    after = xy.take(times + SPEED_RADIUS_FRAMES, -3, mode="clip")
    speed = length(after - before).mean(-1) * (
        REFERENCE_SIDE_PX / min(size) / (2 * SPEED_RADIUS_FRAMES)
    )
    stillness = ((MOVING_SPEED_PX - speed) / (MOVING_SPEED_PX - STATIC_SPEED_PX)).clip(0, 1)
    return (1 - stillness + stillness / np.maximum(stillness.sum(-1, keepdims=True), 1)).astype(
        np.float32
    )


def sample_weighted_frames(weights: np.ndarray, count: int) -> np.ndarray:
    """Select at most `count` frame indices, evenly spaced in the cumulative `weights` (T,).

    >>> sample_weighted_frames(np.array([0.1, 0.1, 0.1, 0.1, 1, 1]), 3).tolist()
    [0, 4, 5]
    """
    frames = np.flatnonzero(weights)
    elapsed = np.cumsum(weights[frames], dtype=np.float64)
    index = np.interp(np.linspace(elapsed[0], elapsed[-1], count), elapsed, np.arange(len(frames)))
    return np.unique(frames[index.round().astype(int)])
