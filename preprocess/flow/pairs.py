"""Schedule the ordered frame pairs for which flow is computed.

Gaps count frames within a shot. A shot that resumes after an interruption is treated as contiguous,
so points can be tracked across interruptions of any length.
"""

from collections.abc import Container
from itertools import pairwise

import numpy as np

__all__ = [
    "CACHED_FRAMES",
    "composition_path",
    "levels_by_gap",
    "order_pairs",
    "schedule_pairs",
]

GAP_GROWTH_FACTORS = {"log": 2, "sparse": 4}
"""Ratio of successive gaps. `sparse` halves time and disk space, and loses about one point of
Average Jaccard.
"""

CACHED_FRAMES = 64
"""Number of frames whose derived data is kept. It suits `order_pairs` with as many pairs."""


def schedule_pairs(
    num_frames: int, kind: str, max_gap: int, shots: np.ndarray | None = None
) -> np.ndarray:
    """List `(K, 2)` int64 (source, target) frame pairs within each shot, by increasing gap.

    Each pair is followed by its reverse, and comes after all pairs on its `composition_path`, so
    that long-range flow can be initialized from shorter flows.

    Args:
        num_frames: Number of frames T.
        kind: `log` for gaps 1, 2, 4, ... (about 2 T log2 max_gap pairs), `sparse` for gaps
            1, 4, 16, ..., or `exhaustive` for all T (T - 1) pairs.
        max_gap: Largest gap in frames; ignored by `exhaustive`. Gap 1 is always included.
        shots: (T,) shot ID of each frame, or None for a single shot.

    >>> schedule_pairs(5, "sparse", 4).tolist()
    [[0, 1], [1, 0], [1, 2], [2, 1], [2, 3], [3, 2], [3, 4], [4, 3], [0, 4], [4, 0]]
    """
    shots = np.zeros(num_frames, np.int64) if shots is None else shots
    frames = [np.flatnonzero(shots == shot) for shot in np.unique(shots)]
    pairs = [np.empty((0, 2), np.int64)]
    for gap in _list_gaps(num_frames, kind, max_gap):
        ends = [np.stack([shot[:-gap], shot[gap:]], 1) for shot in frames]
        forward = np.concatenate(ends)
        forward = forward[np.argsort(forward[:, 0])]
        pairs.append(np.stack([forward, forward[:, ::-1]], 1).reshape(-1, 2))
    return np.concatenate(pairs)


def levels_by_gap(pairs: np.ndarray) -> list[list[int]]:
    """Group the indices of `(K, 2)` frame pairs by gap, in ascending order."""
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    return [np.flatnonzero(gaps == gap).tolist() for gap in np.unique(gaps)]


def order_pairs(pairs: np.ndarray, width: int) -> list[list[int]]:
    """Group the indices of `(K, 2)` frame pairs into levels, which need only earlier levels.

    Each takes the `width` earliest pairs that wait for no shorter one. Narrow levels thus finish
    all gaps of a frame while it is cached, and wide ones take a whole gap at once.

    >>> pairs = np.array([(0, 1), (1, 2), (2, 3), (3, 4), (0, 2), (1, 3), (2, 4)])
    >>> order_pairs(pairs, 2), order_pairs(pairs, 7)
    ([[0, 1], [4, 2], [5, 3], [6]], [[0, 1, 2, 3], [4, 5, 6]])
    """
    gaps = np.ptp(pairs, axis=1)
    waiting = np.lexsort((gaps, pairs.max(1)))
    levels = []
    while len(waiting):
        ready = np.flatnonzero(gaps[waiting] == np.minimum.accumulate(gaps[waiting]))[:width]
        levels.append(waiting[ready].tolist())
        waiting = np.delete(waiting, ready)
    return levels


def composition_path(
    source: int,
    target: int,
    available: Container[tuple[int, int]],
    shots: np.ndarray | None = None,
) -> list[int]:
    """List the frames through which shorter flows connect `source` to `target`, inclusive.

    The path uses the longest available steps of at most half the distance, rounded up. If there
    are no such steps, it is `[source, target]`.

    Args:
        source: Index of the first frame.
        target: Index of the last frame, in the same shot.
        available: The (source, target) pairs that have flow.
        shots: (T,) shot ID of each frame, or None for a single shot.

    >>> composition_path(8, 0, {(8, 4), (4, 0)})
    [8, 4, 0]
    """
    shots = np.zeros(max(source, target) + 1, np.int64) if shots is None else shots
    frames = np.flatnonzero(shots == shots[source])
    first, last = np.searchsorted(frames, (source, target)).tolist()
    sign = 1 if last > first else -1
    for gap in range((abs(last - first) + 1) // 2, 0, -1):
        path = frames[[*range(first, last, sign * gap), last]].tolist()
        if all(pair in available for pair in pairwise(path)):
            return path
    return [source, target]


def _list_gaps(num_frames: int, kind: str, max_gap: int) -> list[int]:
    """List the frame gaps of a schedule in ascending order; see `schedule_pairs`."""
    if kind == "exhaustive":
        return list(range(1, num_frames))
    gaps = [1]
    while GAP_GROWTH_FACTORS[kind] * gaps[-1] <= max_gap:
        gaps.append(GAP_GROWTH_FACTORS[kind] * gaps[-1])
    # If a gap exceeds the length of the video, half of it can still bridge a few bad frames.
    shorter = [gap if gap < num_frames else max(1, gap // 2) for gap in gaps]
    return sorted({gap for gap in shorter if gap < num_frames})
