"""Split a video into overlapping windows of frames, each of which gets its own field.

This bounds the memory of a fit, and the size of the canonical volume during a pan or zoom. No
window crosses a cut.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from omni.config import Config
from omni.preprocess.global_motion import estimate_global_motion
from omni.storage.store import Store

__all__ = ["Windows", "plan_windows"]

OVERLAP_FRACTION = 0.2
"""Fraction of a window that it shares with the next one."""

MAX_PAN_FRAME_SIDES = 1.5
"""Distance that the view may travel within a window, in frame widths or heights."""

MAX_ZOOM_FACTOR = 2.5
"""Change of scale that a window may contain."""

MIN_PAN_WINDOW_FRAMES = 16
"""Length below which camera motion does not shorten a window."""


def plan_windows(store: Store, config: Config) -> list[range]:
    """List the frames of each window in temporal order. Shots of a single frame get no window."""
    motion, windows = estimate_global_motion(store, config.flow.cycle_threshold), []
    for start, stop in pairwise([0, *store.meta("frames")["cuts"], store.num_frames]):
        while (remaining := stop - start) > 1:
            longest = _count_coverable_frames(motion[start:stop][: config.model.window])
            if longest == remaining:
                windows.append(range(start, stop))
                break
            # Equal lengths avoid a short last window.
            overlap = max(1, round(OVERLAP_FRACTION * longest))
            count = -(-(remaining - overlap) // (longest - overlap))
            step = -(-(remaining - overlap) // count)
            windows.append(range(start, start + step + overlap))
            start += step
    return windows or [store.span]


def _count_coverable_frames(motion: np.ndarray) -> int:
    """Count the leading frames of normalized global motion (T, 2, 3) that fit into one volume."""
    relative = np.linalg.inv(motion[0, :, :2]) @ motion
    log_zoom = np.log(np.abs(np.linalg.det(relative[..., :2]))) / 2
    view = np.column_stack([relative[..., 2] / 2, log_zoom])
    extent = np.maximum.accumulate(view) - np.minimum.accumulate(view)
    fits = (extent <= [MAX_PAN_FRAME_SIDES, MAX_PAN_FRAME_SIDES, np.log(MAX_ZOOM_FACTOR)]).all(1)
    return min(len(motion), max(int(fits.sum()), MIN_PAN_WINDOW_FRAMES))


@dataclass(frozen=True)
class Windows:
    """The frames of each window, in temporal order."""

    spans: Sequence[range]

    def find(self, times: np.ndarray | float) -> np.ndarray:
        """Return the window (...) where each time is farthest from an end, or the nearest one."""
        margins = [np.minimum(times - span[0], span[-1] - times) for span in self.spans]
        return np.argmax(margins, 0)

    def covers(self, index: int, times: np.ndarray | float) -> np.ndarray:
        """Return a mask of the times in a window. At a cut, they belong to their nearest frame."""
        before, after = (0 if self.find_shared(index, side) else 0.5 for side in (-1, 1))
        first, last = self.spans[index][0] - before, self.spans[index][-1] + after
        return np.logical_and(times >= first, times <= last)

    def find_shared(self, index: int, direction: int) -> range:
        """Return the frames that a window shares with the previous (-1) or the next (1) one."""
        if not 0 <= index + direction < len(self.spans):
            return range(0)
        earlier, later = (self.spans[k] for k in sorted([index, index + direction]))
        return range(later.start, earlier.stop)

    def find_seams(self, times: np.ndarray) -> np.ndarray:
        """Mark the times between two frames at which a track may change its window."""
        pairs = [(a, b) for a, b in pairwise(self.spans) if b.start < a.stop]
        before = [frame for a, b in pairs for frame in (b.start - 1, a.stop - 1)]
        return np.isin(np.floor(times), before) & (times % 1 > 0)

    def list_centers(self) -> list[float]:
        """List the middle of each window."""
        return [(span[0] + span[-1]) / 2 for span in self.spans]
