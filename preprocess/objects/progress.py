"""Show and save the progress of a stage that labels frames with SAM 2."""

import threading
from collections.abc import Iterable

import numpy as np
from tqdm import tqdm

from omni.preprocess.objects.segmenter import SEGMENTED_SPACING_FRAMES, Segmenter
from omni.storage.partial import PartialStage
from omni.storage.store import Store

__all__ = ["LabelingProgress"]


class LabelingProgress:
    """Advances a bar once per frame: when SAM 2 has passed it or it is finished.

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
        self._lock = threading.Lock()

    def watch(self, segmenter: Segmenter, frames: np.ndarray) -> None:
        """Count the visits of a segmenter, given the index in the video of each of its frames."""

        def count_visit(k: int) -> None:
            # Most frames are never visited, so a visit stands for those since the previous one.
            previous = frames[max(0, k - SEGMENTED_SPACING_FRAMES)]
            self._count(slice(previous, frames[k] + 1))

        segmenter.on_visit = count_visit

    def finish(self, frames: Iterable[int]) -> None:
        """Save some frames as complete."""
        for t in frames:
            self._stage.mark_done(t)
            self._count(slice(t, t + 1))
        self._stage.flush()
        self._store.release()

    def _count(self, frames: slice) -> None:
        """Advance the bar by those of some frames that have not been counted."""
        with self._lock:
            if num_new := np.count_nonzero(~self._is_counted[frames]):
                self._is_counted[frames] = True
                self._bar.update(int(num_new))
