"""Lead points through the windows of a video, which `omni.preprocess.windows` plans.

The home of a point is the window in which it is queried. From there, it is handed over from window
to window in a direction: -1 toward earlier frames, or 1 toward later frames.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, NamedTuple, Self

import numpy as np

__all__ = ["UNREACHED", "Route", "Windows"]

UNREACHED = -1
"""Stands for the window of a time to which no handovers lead."""

MAX_LOADED_FRAMES = 512
"""Limit on the total length of the windows that stay in memory, at about 2 MB per frame."""

MIN_LOADED_WINDOWS = 2
"""Windows that stay in memory whatever their length. A handover uses two for every batch."""


class Route(NamedTuple):
    """The window in which a batch of points starts, and the windows in which it is needed."""

    home: int
    needed: Collection[int]

    @classmethod
    def from_assignment(cls, home: int, assigned: np.ndarray) -> Self:
        """Create the route to the windows (M,) that `Windows.assign_times` has returned."""
        return cls(home, set(assigned.tolist()) - {UNREACHED})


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
        span = self.spans[index]
        if self.find_shared(index, -1):
            after_start = times >= span[0]
        else:
            after_start = _break_ties(times) >= span[0] - 0.5

        if self.find_shared(index, 1):
            before_end = times <= span[-1]
        else:
            before_end = _break_ties(times) <= span[-1] + 0.5
        return np.logical_and(after_start, before_end)

    def find_shared(self, index: int, direction: int) -> range:
        """Return the frames that a window shares with the previous (-1) or the next (1) one."""
        neighbor = index + direction
        if not 0 <= neighbor < len(self.spans):
            return range(0)
        earlier = self.spans[min(index, neighbor)]
        later = self.spans[max(index, neighbor)]
        return range(later.start, earlier.stop)

    def find_next(self, index: int, direction: int) -> int | None:
        """Return the earlier (-1) or later (1) window in which the points of a window continue."""
        if self.shots is None:
            return index + direction if self.find_shared(index, direction) else None

        stop = len(self.spans) if direction > 0 else -1
        for other in range(index + direction, stop, direction):
            if self.shots[other] == self.shots[index]:
                return other
        return None

    def assign_times(self, home: int, times: np.ndarray) -> np.ndarray:
        """Return the first window (M,) on the way from `home` that covers each time (M,).

        It is `UNREACHED` for times that no such window covers.
        """
        assigned = np.where(self.covers(home, times), home, UNREACHED)
        for direction in (-1, 1):
            window: int | None = home
            while window is not None:
                assigned[(assigned == UNREACHED) & self.covers(window, times)] = window
                window = self.find_next(window, direction)
        return assigned

    def sweep[Points](
        self,
        routes: Sequence[tuple[int, Collection[int]]],
        start: Callable[[int], Points],
        hand_over: Callable[[Points, int, int], Points],
        visit: Callable[[int, int, Points], Any] = lambda batch, window, points: points,
        map_batches: Callable[..., Iterator[Any]] = map,
        resumed: Mapping[int, tuple[int, Points]] = {},
    ) -> Iterator[tuple[int, int, Any]]:
        """Lead batches of points through the windows, in one forward and one backward pass.

        All batches visit a window together, so it is loaded at most twice however many there are.

        Args:
            routes: `Route` of each batch. Its windows must be reachable; see `assign_times`.
            start: Returns the points of a batch in its home window, given the batch's index.
            hand_over: Called as `hand_over(points, window, successor)`. Returns the points in the
                successor.
            visit: Called as `visit(batch, window, points)` in each window that a batch needs.
            map_batches: Replaces `map` for the batches of one window, which are independent.
            resumed: By batch, a window before all that it needs, and its points there.

        Yields:
            The index of a batch, a window in which it is needed, and the result of `visit`.
        """
        # By batch and direction: the last window that the batch has visited, and its points there.
        waiting: dict[tuple[int, int], tuple[int, Points]] = {}
        waiting |= {(batch, 1): entry for batch, entry in resumed.items()}
        forward = [(1, window) for window in range(len(self.spans))]
        backward = [(-1, window) for window in reversed(range(len(self.spans)))]

        def arrives(direction: int, window: int, batch: int) -> bool:
            if entry := waiting.get((batch, direction)):
                return self.find_next(entry[0], direction) == window
            home, needed = routes[batch]
            return home == window and direction > 0 and bool(needed)

        def enter(direction: int, window: int, batch: int) -> list[Any]:
            entry = waiting.pop((batch, direction), None)
            points = hand_over(entry[1], entry[0], window) if entry else start(batch)
            _, needed = routes[batch]
            for way in [direction] if entry else [1, -1]:
                if any((other - window) * way > 0 for other in needed):
                    waiting[batch, way] = window, points
            return [visit(batch, window, points)] if window in needed else []

        for direction, window in forward + backward:
            batches = [k for k in range(len(routes)) if arrives(direction, window, k)]
            visits = map_batches(partial(enter, direction, window), batches)
            for batch, found in zip(batches, visits, strict=True):
                yield from ((batch, window, each) for each in found)

    def find_seam(self, index: int, home: int) -> tuple[int, int] | None:
        """Return the two frames between which a window takes over the points from `home`, if any.

        The first is the outermost frame of the previous window.
        """
        if index == home:
            return None
        direction = 1 if index > home else -1
        shared = self.find_shared(index, -direction)
        if not shared:
            return None
        outermost = shared[-1] if direction > 0 else shared[0]
        return outermost, outermost + direction

    def find_seams(self, times: np.ndarray) -> np.ndarray:
        """Mark the times between two frames at which a track may change its window."""
        frames_before_seams = []
        for earlier, later in pairwise(self.spans):
            if later.start < earlier.stop:
                frames_before_seams += [later.start - 1, earlier.stop - 1]
        return np.isin(np.floor(times), frames_before_seams) & (times % 1 > 0)

    def count_cached(self) -> int:
        """Return how many windows stay in memory.

        Any choice of that many windows fits into `MAX_LOADED_FRAMES`, unless the two windows that
        a handover needs can exceed it.
        """
        longest_first = sorted(map(len, self.spans), reverse=True)
        num_fitting = sum(total <= MAX_LOADED_FRAMES for total in accumulate(longest_first))
        return max(MIN_LOADED_WINDOWS, num_fitting)


def _break_ties(times: np.ndarray | float) -> np.ndarray:
    """Move times that lie halfway between two frames toward the one that they are rounded to."""
    return np.where(np.mod(times, 1) == 0.5, (times + np.rint(times)) / 2, times)
