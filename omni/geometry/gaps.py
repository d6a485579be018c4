"""Locate and bridge the gaps between the frames in which a track is known.

Shapes: N points, T frames.
"""

import numpy as np

__all__ = ["NO_FRAME", "bridge_gaps", "count_frames_to_known", "find_known_neighbors"]

NO_FRAME = 10**6
"""Sentinel index after all frames; its negative lies before all frames."""


def find_known_neighbors(known: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Find the nearest known frame at or before, and at or after, each frame.

    Args:
        known: (N, T) mask of the known frames.

    Returns:
        Two (N, T) arrays of frame indices, with `-NO_FRAME` and `NO_FRAME` where there is none.

    >>> [row.tolist() for row in find_known_neighbors(np.array([[False, True, False]]))]
    [[[-1000000, 1, 1]], [[1, 1, 1000000]]]
    """
    times = np.arange(known.shape[1])
    before = np.maximum.accumulate(np.where(known, times, -NO_FRAME), axis=1)
    after = np.minimum.accumulate(np.where(known, times, NO_FRAME)[:, ::-1], axis=1)[:, ::-1]
    return before, after


def count_frames_to_known(known: np.ndarray) -> np.ndarray:
    """Count the frames from each entry of an (N, T) mask to the nearest True entry in its row.

    >>> count_frames_to_known(np.array([[True, False, False, True]])).tolist()
    [[0, 1, 1, 0]]
    """
    times = np.arange(known.shape[1])
    before, after = find_known_neighbors(known)
    return np.minimum(times - before, after - times)


def bridge_gaps(xy: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Interpolate positions linearly in the frames where they are unknown.

    Before the first and after the last known frame, the position stays constant.

    Args:
        xy: (N, T, 2) positions.
        known: (N, T) mask of the positions to keep.

    Returns:
        (N, T, 2) float32 positions.
    """
    times = np.arange(known.shape[1])
    before, after = find_known_neighbors(known)
    first = np.where(before < 0, after, before)
    last = np.where(after == NO_FRAME, before, after)
    fraction = (times - first) / np.maximum(last - first, 1)
    rows = np.arange(len(known))[:, None]
    bridged = xy[rows, first] + fraction[..., None] * (xy[rows, last] - xy[rows, first])
    return np.where(known[..., None], xy, bridged).astype(np.float32)
