"""Split consecutive frames into windows of bounded and similar length."""

from collections.abc import Callable
from math import ceil

__all__ = ["count_shared_frames", "split_into_windows"]

OVERLAP_FRACTION = 0.2
"""Fraction of a window that it shares with the next one."""

MIN_OVERLAP_FRAMES = 3
"""Number of frames that windows share at least, unless that is more than half of them. A handover
needs several, to see a point that is occluded in some, or else the motion of its surface."""


def split_into_windows(
    frames: range, max_frames: int | Callable[[int], int], overlap: bool = True, covered: int = 0
) -> list[range]:
    """List the frames of each window in temporal order.

    Both ends of the windows increase strictly, and no frame is in more than two windows.

    Args:
        frames: Consecutive frames to cover.
        max_frames: Largest length of a window, or a function that returns it given the window's
            first frame.
        overlap: Whether adjacent windows share frames; see `count_shared_frames`.
        covered: Number of leading frames that an earlier window has too.

    Examples:
        >>> split_into_windows(range(100), 50)
        [range(0, 40), range(30, 70), range(60, 100)]
        >>> split_into_windows(range(10), 4, overlap=False)
        [range(0, 4), range(4, 7), range(7, 10)]
    """

    def get_limit(start: int) -> int:
        return max_frames(start) if callable(max_frames) else max_frames

    windows = []
    start = frames.start
    while start < frames.stop:
        remaining = frames.stop - start
        longest = get_limit(start)
        if remaining <= longest:
            windows.append(range(start, frames.stop))
            break

        # Equal lengths avoid a short last window.
        shared = count_shared_frames(longest) if overlap else 0
        count = ceil((remaining - shared) / (longest - shared))
        stop = start + max(covered, shared, ceil((remaining - shared) / count)) + shared
        windows.append(range(start, stop))
        # A much shorter successor, as in a whip pan, must still have room for its other neighbor.
        while shared > 1 and get_limit(stop - shared) < shared + min(shared, frames.stop - stop):
            shared -= 1
        start = stop - shared
        covered = shared
    return windows


def count_shared_frames(num_frames: int) -> int:
    """Return how many frames a window of up to `num_frames` shares with the next one."""
    return max(round(OVERLAP_FRACTION * num_frames), min(MIN_OVERLAP_FRAMES, num_frames // 2))
