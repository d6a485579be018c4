"""The grid of points that is tracked when no queries are given."""

import numpy as np

from omni.storage.store import Store

__all__ = ["make_default_queries"]

MIN_SHOT_FRAMES = 12
"""Minimum length of a shot that gets its own grid."""


def make_default_queries(store: Store, frame: int, stride: int) -> np.ndarray:
    """Place a grid in one frame, and another in the middle of every other long shot.

    Args:
        store: Preprocessed data of the run.
        frame: Frame index of the first grid.
        stride: Spacing of a single grid in original pixels. It is increased for several grids, so
            that the total number of points stays about the same.

    Returns:
        (N, 3) queries (t, y, x).
    """
    shots = store.shots
    frames = [frame]
    for shot in np.unique(shots):
        indices = np.flatnonzero(shots == shot)
        if shot != shots[frame] and len(indices) >= MIN_SHOT_FRAMES:
            frames.append(indices[len(indices) // 2])
    spacing = round(stride * len(frames) ** 0.5)
    return np.concatenate([store.region.grid_queries(t, spacing) for t in frames])
