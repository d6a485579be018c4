"""Split shots into windows, which bound the memory of segmentation and are its unit of resuming."""

import numpy as np

__all__ = ["split_windows"]

MAX_WINDOW_FRAMES = 41
"""Largest number of frames in a window. Their embeddings take 8 MB each at SAM 2's full size."""


def split_windows(shots: np.ndarray) -> list[list[list[int]]]:
    """List the frames of each window of each shot, given the shot ID (T,) of each frame.

    >>> split_windows(np.array([0, 0, 1, 0]))
    [[[0, 1, 3]], [[2]]]
    """
    return [
        [window.tolist() for window in np.array_split(frames, -(-len(frames) // MAX_WINDOW_FRAMES))]
        for frames in (np.flatnonzero(shots == shot) for shot in np.unique(shots))
    ]
