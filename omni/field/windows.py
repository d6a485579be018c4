"""Split a video into overlapping windows of frames, each of which gets its own field.

This bounds the memory of a fit, and the size of the textures during a pan or zoom. No window
crosses a cut.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Self

import numpy as np

from omni.config import Config
from omni.field.model.field import Field
from omni.preprocess.global_motion import estimate_global_motion
from omni.storage.store import Store

__all__ = ["FieldWindows", "plan_windows"]

OVERLAP_FRACTION = 0.2
"""Fraction of a window that it shares with the next one."""

MAX_PAN_FRAME_SIDES = 1.5
"""Distance that the view may travel within a window, in frame widths or heights."""

MAX_ZOOM_FACTOR = 2.5
"""Change of scale that a window may contain."""

MIN_PAN_WINDOW_FRAMES = 16
"""Length below which camera motion does not shorten a window."""

CACHED_WINDOWS = 3
"""Number of fields that are kept in memory."""


def plan_windows(store: Store, config: Config) -> list[range]:
    """List the frames of each window in temporal order. Shots of a single frame get no window."""
    if config.model.type == "neural":
        return [store.span]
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
    """Count the leading frames of normalized global motion (T, 2, 3) that fit into one texture."""
    relative = np.linalg.inv(motion[0, :, :2]) @ motion
    log_zoom = np.log(np.abs(np.linalg.det(relative[..., :2]))) / 2
    view = np.column_stack([relative[..., 2] / 2, log_zoom])
    extent = np.maximum.accumulate(view) - np.minimum.accumulate(view)
    fits = (extent <= [MAX_PAN_FRAME_SIDES, MAX_PAN_FRAME_SIDES, np.log(MAX_ZOOM_FACTOR)]).all(1)
    return min(len(motion), max(int(fits.sum()), MIN_PAN_WINDOW_FRAMES))


class FieldWindows:
    """The fitted fields of a video's windows, loaded on demand.

    Args:
        spans: Frames of each window. A field counts its frames from the start of its window.
        load: Function that loads the field of a window by its index.
    """

    def __init__(self, spans: Sequence[range], load: Callable[[int], Field]):
        self.spans, self._load = spans, lru_cache(CACHED_WINDOWS)(load)

    @classmethod
    def single(cls, field: Field) -> Self:
        """Wrap a field that covers the whole video."""
        return cls([range(field.num_frames)], lambda index: field)

    def __len__(self) -> int:
        return len(self.spans)

    def __getitem__(self, index: int) -> Field:
        """Return the field of a window; raise `OmniError` if its file is missing or damaged."""
        return self._load(range(len(self))[index])

    def find(self, times: np.ndarray | float) -> np.ndarray:
        """Return the window (...) where each time is farthest from an end, or the nearest one."""
        margins = [np.minimum(times - span[0], span[-1] - times) for span in self.spans]
        return np.argmax(margins, 0)

    def covers(self, index: int, times: np.ndarray) -> np.ndarray:
        """Return a mask of the times whose nearest frame lies in the window `index`."""
        return (np.rint(times) >= self.spans[index][0]) & (np.rint(times) <= self.spans[index][-1])
