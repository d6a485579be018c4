"""Show and save the progress of a stage that labels frames with SAM 2."""

from collections.abc import Iterable

from tqdm import tqdm

from omni.storage.partial import PartialStage
from omni.storage.store import Store

__all__ = ["LabelingProgress"]


class LabelingProgress:
    """Advances a bar once per frame: when it is encoded or finished, whichever comes first.

    Frames are finished only a window at a time, which takes many seconds.

    Args:
        store: The video.
        stage: Stage with one item per frame.
        bar: Progress bar over the frames.
    """

    def __init__(self, store: Store, stage: PartialStage, bar: tqdm):
        self._store = store
        self._stage = stage
        self._bar = bar
        self._is_counted = stage.done.copy()

    def count(self, t: int) -> None:
        """Advance the bar, unless a frame has been counted."""
        self._bar.update(int(not self._is_counted[t]))
        self._is_counted[t] = True

    def finish(self, frames: Iterable[int]) -> None:
        """Save some frames as complete."""
        for t in frames:
            self._stage.mark_done(t)
            self.count(t)
        self._stage.flush()
        self._store.release()
