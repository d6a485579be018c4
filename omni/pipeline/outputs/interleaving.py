"""Recognize a video whose frames alternate between channels, as a microscope's stack may."""

import numpy as np

from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.flow.alignment import make_thumbnail

__all__ = ["count_channels"]

MAX_CHANNELS = 6
"""Longest cycle that is looked for, in frames."""

MAX_DIFFERENCE_RATIO = 0.5
"""Difference between frames of one channel, relative to that between adjacent frames. Only a
vibration brings that of ordinary video below 1."""

NUM_SAMPLES = 12
"""Number of frames that are compared with later ones."""


def count_channels(frames: np.ndarray) -> int:
    """Return after how many `(T, h, w, 3)` uint8 frames their appearance repeats, or else 1."""
    for count in range(2, min(MAX_CHANNELS, len(frames) // 2) + 1):
        differences = []
        for t in evenly_spaced_indices(len(frames) - count, NUM_SAMPLES):
            first, *later = (make_thumbnail(frames[t + gap]).astype(int) for gap in (0, 1, count))
            differences.append([np.abs(other - first).mean() for other in later])
        adjacent, same_channel = np.median(differences, axis=0)
        if same_channel < MAX_DIFFERENCE_RATIO * adjacent:
            return count
    return 1
