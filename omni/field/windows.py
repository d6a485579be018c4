"""Lead points through the windows of a video, which `omni.preprocess.windows` plans."""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import TypeVar

import numpy as np

__all__ = ["Windows"]

MAX_LOADED_FRAMES = 512
"""Total length of the windows that later queries find in memory, at about 2 MB per frame."""

_Points = TypeVar("_Points")


@dataclass(frozen=True)
class Windows:
    """The windows of a video, and the routes on which points pass through them.

    Attributes:
        spans: Frames of each window, in temporal order.
        shots: Shot of each window, if points are to continue where their shot resumes after a
            cutaway. Without it, they pass only between windows that overlap.
    """

    spans: Sequence[range]
    shots: Sequence[int] | None = None

    def find(self, times: np.ndarray | float) -> np.ndarray:
        """Return the window (...) where each time is farthest from an end, or the nearest one."""
        times = _break_ties(times)
        margins = [np.minimum(times - span[0], span[-1] - times) for span in self.spans]
        return np.argmax(margins, 0)

    def covers(self, index: int, times: np.ndarray | float) -> np.ndarray:
        """Return a mask of the times in a window. At a cut, they belong to their nearest frame."""
        before, after = (0 if self.find_shared(index, side) else 0.5 for side in (-1, 1))
        first = self.spans[index][0] - before
        last = self.spans[index][-1] + after
        start, stop = (_break_ties(times) if margin else times for margin in (before, after))
        return np.logical_and(start >= first, stop <= last)

    def find_shared(self, index: int, direction: int) -> range:
        """Return the frames that a window shares with the previous (-1) or the next (1) one."""
        if not 0 <= index + direction < len(self.spans):
            return range(0)
        earlier, later = (self.spans[k] for k in sorted([index, index + direction]))
        return range(later.start, earlier.stop)

    def find_next(self, index: int, direction: int) -> int | None:
        """Return the earlier (-1) or later (1) window in which the points of a window continue."""
        if self.shots is None:
            return index + direction if self.find_shared(index, direction) else None
        others = range(index + direction, len(self.spans) if direction > 0 else -1, direction)
        return next((other for other in others if self.shots[other] == self.shots[index]), None)

    def assign_times(self, home: int, times: np.ndarray) -> np.ndarray:
        """Return the first window (M,) that covers each time on the way from `home`, or else -1."""
        assigned = np.where(self.covers(home, times), home, -1)
        for direction in (-1, 1):
            window: int | None = home
            while window is not None:
                assigned[(assigned < 0) & self.covers(window, times)] = window
                window = self.find_next(window, direction)
        return assigned

    def sweep(
        self,
        routes: Sequence[tuple[int, Collection[int]]],
        start: Callable[[int], _Points],
        hand_over: Callable[[_Points, int, int], _Points],
    ) -> Iterator[tuple[int, int, _Points]]:
        """Lead batches of points through the windows, in one forward and one backward pass.

        All batches visit a window together, so it is loaded at most twice however many there are.

        Args:
            routes: The home window of each batch, and the windows in which it is needed. These must
                be among those of `assign_times`.
            start: Returns the points of a batch in its home window, given the batch's index.
            hand_over: Returns points in the next window, given them, their window and that one.

        Yields:
            The index of a batch, a window in which it is needed, and its points in that window.
        """
        waiting: dict[tuple[int, int], tuple[int, _Points]] = {}  # by batch and direction
        indices = range(len(self.spans))
        for direction, window in [*((1, k) for k in indices), *((-1, k) for k in indices[::-1])]:
            for batch, (home, needed) in enumerate(routes):
                if home == window and direction > 0 and needed:
                    points = start(batch)
                    onward = [1, -1]
                elif (held := waiting.get((batch, direction))) and (
                    self.find_next(held[0], direction) == window
                ):
                    del waiting[batch, direction]
                    points = hand_over(held[1], held[0], window)
                    onward = [direction]
                else:
                    continue
                for way in onward:
                    if any((other - window) * way > 0 for other in needed):
                        waiting[batch, way] = window, points
                if window in needed:
                    yield batch, window, points

    def find_seam(self, index: int, home: int) -> tuple[int, int] | None:
        """Return the two frames between which a window takes over the points from `home`, if any.

        The first is the outermost frame of the previous window.
        """
        if index == home or not (shared := self.find_shared(index, 1 if home > index else -1)):
            return None
        return (shared[0], shared[0] - 1) if home > index else (shared[-1], shared[-1] + 1)

    def find_seams(self, times: np.ndarray) -> np.ndarray:
        """Mark the times between two frames at which a track may change its window."""
        pairs = [(a, b) for a, b in pairwise(self.spans) if b.start < a.stop]
        before = [frame for a, b in pairs for frame in (b.start - 1, a.stop - 1)]
        return np.isin(np.floor(times), before) & (times % 1 > 0)

    def count_cached(self) -> int:
        """Return how many windows stay in memory: at least a query's, and both of a handover."""
        return max(3, MAX_LOADED_FRAMES * len(self.spans) // sum(map(len, self.spans)))

    def list_centers(self) -> list[float]:
        """List the middle of each window."""
        return [(span[0] + span[-1]) / 2 for span in self.spans]


def _break_ties(times: np.ndarray | float) -> np.ndarray:
    """Move times that lie halfway between two frames toward the one that they are rounded to."""
    return np.where(np.mod(times, 1) == 0.5, (times + np.rint(times)) / 2, times)
