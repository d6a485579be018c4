"""Apply SAM 2 to the frames of a video, encoding each frame once for all objects and prompts."""

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from omni.runtime.threads import run_tasks

if TYPE_CHECKING:  # torch takes seconds to import, and a static scene does not need it
    from omni.pretrained.sam2 import Embedding, Sam2
    from omni.pretrained.sam2_memory import Memory, Timing

__all__ = ["Course", "FrameMask", "Segmenter"]

RECENT_FRAMES = 1
"""Number of the latest frames showing an object that SAM 2 attends to, besides the anchors."""


class FrameMask(NamedTuple):
    """The bool mask of an object in frame `t`, at any resolution."""

    t: int
    mask: np.ndarray


class Course(NamedTuple):
    """An object to follow.

    Attributes:
        frames: Frames to visit, in order.
        anchors: At least one memory of a trusted mask.
        recent: Memories of the frames that lead up to the first one, nearest last.
    """

    frames: Sequence[int]
    anchors: Sequence["Memory"]
    recent: Sequence["Memory"] = ()


class Segmenter:
    """SAM 2 with a cache of encoded frames.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        load_network: Function that loads SAM 2. It is called on first use, if at all.
        on_encode: Called with the index of each frame that has been encoded.
        threads: Number of calls that `map` runs at once.
    """

    def __init__(
        self,
        frames: np.ndarray,
        load_network: Callable[[], "Sam2"],
        on_encode: Callable[[int], None] = lambda t: None,
        threads: int = 1,
    ):
        self._frames, self._load_network, self._on_encode = frames, cache(load_network), on_encode
        self._embeddings: dict[int, Embedding] = {}
        self._threads, self._lock = threads, threading.Lock()

    @property
    def _network(self) -> "Sam2":
        with self._lock:
            return self._load_network()

    def map(self, work: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
        """Apply a function that uses this segmenter to independent items, in parallel."""
        return list(run_tasks(work, list(items), self._threads))

    def _embed(self, t: int) -> "Embedding":
        if t not in self._embeddings:
            self._embeddings[t] = self._network.embed(self._frames[t])
            self._on_encode(t)
        return self._embeddings[t]

    def retain(self, frames: Collection[int]) -> None:
        """Free the embeddings of all other frames."""
        self._embeddings = {t: value for t, value in self._embeddings.items() if t in frames}

    def propose(self, t: int, prompt: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return candidate mask logits (3, s, s) in frame `t` and their predicted IoU (3,).

        Args:
            t: Frame index.
            prompt: One point (1, 2) or the corners of a box (2, 2), as (x, y) in [0, 1].
        """
        embedding = self._embed(t)
        xy = prompt * embedding.size[::-1]
        if len(xy) == 1:
            return self._network.propose(embedding, xy.tolist())
        return self._network.propose(embedding, box=xy.ravel().tolist())

    def memorize(self, seen: FrameMask) -> "Memory":
        """Encode a known mask for `follow`."""
        encoded = self.map(lambda t: self._network.memorize(self._embed(t), [seen.mask]), [seen.t])
        return encoded[0][1][0]

    def follow(self, courses: Sequence[Course]) -> list[dict[int, np.ndarray]]:
        """Follow objects, and return the mask logits (s, s) of each by frame.

        Objects that visit the same frame next go through the network together. Frames in which an
        object is hidden are not remembered, so that an occlusion of any length does not displace
        its last appearance.
        """
        visited = {t for course in courses for t in course.frames}
        self.map(self._embed, sorted(visited - set(self._embeddings.copy())))
        # As a task, the network uses one thread, so its rounding does not depend on the cores.
        return self.map(self._follow, [courses])[0]

    def _follow(self, courses: Sequence[Course]) -> list[dict[int, np.ndarray]]:
        results: list[dict[int, np.ndarray]] = [{} for _ in courses]
        remaining = [deque(course.frames) for course in courses]
        recent = [deque(course.recent, RECENT_FRAMES) for course in courses]
        while any(remaining):
            t = max(remaining, key=len)[0]  # longer courses catch up with shorter ones
            batch = [k for k, frames in enumerate(remaining) if frames and frames[0] == t]
            for k in batch:
                remaining[k].popleft()
            logits, memories = self._network.track(
                self._embed(t),
                [[*courses[k].anchors, *recent[k]] for k in batch],
                [_time_consecutively(len(courses[k].anchors), len(recent[k])) for k in batch],
                remember=any(remaining[k] for k in batch),
            )
            for index, k in enumerate(batch):
                results[k][t] = logits[index]
                if remaining[k] and (logits[index] > 0).any():
                    recent[k].append(memories[index])
        return results


def _time_consecutively(num_anchors: int, num_recent: int) -> "Timing":
    """Present the anchors and the recent memories as the frames just before the current one."""
    from omni.pretrained.sam2_memory import Timing

    ages = tuple(range(num_anchors + num_recent, 0, -1))
    return Timing(ages[:num_anchors], ages[num_anchors:])
