"""Split a video into overlapping windows of frames, each of which gets its own field.

This bounds the memory of a fit, and what one canonical volume has to hold: the extent of a pan or
zoom, and the surfaces that appear and deform. No window crosses a cut.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import TypeVar

import numpy as np

from omni.config import Config
from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import inside, length, pixel_centers, tolerance_scale
from omni.geometry.windows import split_into_windows
from omni.preprocess.global_motion import estimate_global_motion
from omni.storage.store import Store

__all__ = ["Windows", "measure_change", "plan_windows", "split_by_change"]

MAX_PAN_FRAME_SIDES = 1.5
"""Distance that the view may travel within a window, in frame widths or heights."""

MAX_ZOOM_FACTOR = 2.5
"""Change of scale that a window may contain."""

MIN_PAN_WINDOW_FRAMES = 16
"""Length below which camera motion does not shorten a window."""

MAX_CHANGE = 10.0
"""Sum of `measure_change` that a window may contain."""

MIN_CHANGE_WINDOW_FRAMES = 48
"""Limit below which change does not shorten the windows, because each handover loses points too."""

CHANGE_SPACING_PX = 8
"""Spacing of the points at which change is measured, at a 256 px short side."""

_Points = TypeVar("_Points")


def plan_windows(store: Store, config: Config) -> list[range]:
    """List the frames of each window in temporal order. Shots of a single frame get no window."""
    windows = []
    for start, stop in pairwise([0, *store.meta("frames")["cuts"], store.num_frames]):
        if stop - start > 1:
            parts = split_by_change(store, config, range(start, stop), config.model.window)
            windows += [range(start + part.start, start + part.stop) for part in parts]
    return windows or [range(store.num_frames)]


def split_by_change(
    store: Store, config: Config, frames: Sequence[int], max_frames: int
) -> list[range]:
    """Split frames of one shot into overlapping parts, in each of which the scene changes little.

    Returns:
        The indices into `frames` of each part, which has at most `max_frames` of them.
    """
    motion = estimate_global_motion(store, config.flow.cycle_threshold)[frames]
    change = measure_change(store)[frames]

    def count_frames(start: int) -> int:
        return _count_coverable_frames(motion[start:][:max_frames], change[start:][:max_frames])

    return split_into_windows(range(len(frames)), count_frames)


def measure_change(store: Store) -> np.ndarray:
    """Return how much (T,) of each frame differs from the previous one by more than affine motion.

    It is the fraction of the pixels that appear, plus the mean deformation, which is the second
    difference of the flow as a fraction of its step. A static scene has about 0.04 under a moving
    camera, and a running animal behind a fence 0.25. The result is cached in the store.
    """

    def compute() -> list[np.ndarray]:
        graph, scale = FlowGraph(store), tolerance_scale(store.size)
        step = max(1, round(CHANGE_SPACING_PX * scale))
        xy, change = pixel_centers(store.size)[::step, ::step], np.zeros(store.num_frames)
        for t in (t for t in range(store.num_frames) if graph.has_pair(t, t - 1)):
            before, error = graph.advect(t, t - 1, xy.reshape(-1, 2))
            appeared = (error > scale) | ~inside(before, store.size)
            flow = before.reshape(xy.shape) - xy
            bend = length(np.diff(flow, 2, 0))[:, 1:-1] + length(np.diff(flow, 2, 1))[1:-1]
            change[t] = appeared.mean() + np.minimum(bend / step, 1).sum() / max(1, bend.size)
            graph.release()
        return [change.astype(np.float32)]

    shapes = {"change": (store.num_frames,)}
    return store.load_or_compute("change", CHANGE_SPACING_PX, shapes, compute)[0]


def _count_coverable_frames(motion: np.ndarray, change: np.ndarray) -> int:
    """Count the leading frames that fit into one volume.

    Args:
        motion: (T, 2, 3) global motion in normalized coordinates.
        change: (T,) result of `measure_change`.
    """
    relative = np.linalg.inv(motion[0, :, :2]) @ motion
    log_zoom = np.log(np.abs(np.linalg.det(relative[..., :2]))) / 2
    view = np.column_stack([relative[..., 2] / 2, log_zoom])
    extent = np.maximum.accumulate(view) - np.minimum.accumulate(view)
    fits = (extent <= [MAX_PAN_FRAME_SIDES, MAX_PAN_FRAME_SIDES, np.log(MAX_ZOOM_FACTOR)]).all(1)
    by_view = max(int(fits.sum()), MIN_PAN_WINDOW_FRAMES)
    by_change = max(1 + int((change[1:].cumsum() <= MAX_CHANGE).sum()), MIN_CHANGE_WINDOW_FRAMES)
    return min(len(motion), by_view, by_change)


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
        first, last = self.spans[index][0] - before, self.spans[index][-1] + after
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
                    points, onward = start(batch), [1, -1]
                elif (held := waiting.get((batch, direction))) and (
                    self.find_next(held[0], direction) == window
                ):
                    del waiting[batch, direction]
                    points, onward = hand_over(held[1], held[0], window), [direction]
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

    def list_centers(self) -> list[float]:
        """List the middle of each window."""
        return [(span[0] + span[-1]) / 2 for span in self.spans]


def _break_ties(times: np.ndarray | float) -> np.ndarray:
    """Move times that lie halfway between two frames toward the one that they are rounded to."""
    return np.where(np.mod(times, 1) == 0.5, (times + np.rint(times)) / 2, times)
