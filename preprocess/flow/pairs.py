"""Which ordered pairs of frames get a flow.

Frames are counted within their shot. A shot that returns after another one goes on where it was
left, so that points are followed across an interruption of any length.
"""

from collections.abc import Container
from itertools import pairwise

import numpy as np

__all__ = ["schedule_pairs", "composition_path"]

FACTORS = {"log": 2, "sparse": 4}
"""Between a gap and the next: the second takes half the time and space, and costs about an AJ
(docs/experiments/chains.md)."""


def schedule_pairs(
    num_frames: int, kind: str, max_gap: int, shots: np.ndarray | None = None
) -> np.ndarray:
    """Ordered pairs `(K, 2)` int64 (source, target), near ones first, each within a shot.

    Every pair comes with its reverse, and those that lead along a far one (see `composition_path`) come before
    it, so that far flows can start from the composition of near ones.

    Args:
        num_frames: T.
        kind: `log` for gaps 1, 2, 4, ... up to `max_gap` (about 2 T log2 max_gap pairs), `sparse`
            for 1, 4, 16, ..., `exhaustive` for all T (T - 1) pairs.
        max_gap: longest gap in frames, unless exhaustive; at least 1 is used.
        shots: (T,) shot of each frame, None for a single one.

    >>> schedule(5, "sparse", 4).tolist()
    [[0, 1], [1, 0], [1, 2], [2, 1], [2, 3], [3, 2], [3, 4], [4, 3], [0, 4], [4, 0]]
    """
    shots = np.zeros(num_frames, np.int64) if shots is None else shots
    frames = [np.flatnonzero(shots == shot) for shot in np.unique(shots)]
    pairs = [np.empty((0, 2), np.int64)]
    for gap in _gaps(num_frames, kind, max_gap):
        ends = [np.stack([shot[:-gap], shot[gap:]], 1) for shot in frames]
        forward = np.concatenate(ends)
        forward = forward[np.argsort(forward[:, 0])]
        pairs.append(np.stack([forward, forward[:, ::-1]], 1).reshape(-1, 2))
    return np.concatenate(pairs)


def composition_path(
    source: int,
    target: int,
    linked: Container[tuple[int, int]],
    shots: np.ndarray | None = None,
) -> list[int]:
    """The frames through which the flow between two of a shot is composed, both ends included.

    Args:
        source: first frame.
        target: last frame.
        linked: pairs with flow, of which the longest up to half of this one are used.
        shots: as for `schedule_pairs`.

    >>> way(8, 0, {(8, 4), (4, 0)})
    [8, 4, 0]
    """
    shots = np.zeros(max(source, target) + 1, np.int64) if shots is None else shots
    frames = np.flatnonzero(shots == shots[source])
    first, last = np.searchsorted(frames, (source, target)).tolist()
    sign = 1 if last > first else -1
    for gap in range((abs(last - first) + 1) // 2, 0, -1):
        found = frames[[*range(first, last, sign * gap), last]].tolist()
        if all(pair in linked for pair in pairwise(found)):
            return found
    return [source, target]


def _gaps(num_frames: int, kind: str, max_gap: int) -> list[int]:
    if kind == "exhaustive":
        return list(range(1, num_frames))
    gaps = [1]
    while FACTORS[kind] * gaps[-1] <= max_gap:
        gaps.append(FACTORS[kind] * gaps[-1])
    # Where a short video has no room for a gap, half of it still leads over a few bad frames.
    shorter = [gap if gap < num_frames else max(1, gap // 2) for gap in gaps]
    return sorted({gap for gap in shorter if gap < num_frames})
