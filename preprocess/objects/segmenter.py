"""Apply SAM 2 to the frames of a video, encoding each frame once for all objects and prompts."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

if TYPE_CHECKING:  # torch takes seconds to import, and a static scene does not need it
    from omni.pretrained.sam2 import Embedding, Memory, Sam2

__all__ = ["FrameMask", "Segmenter"]

RECENT_FRAMES = 1
"""Number of the latest frames showing an object that SAM 2 attends to, besides the anchors."""


class FrameMask(NamedTuple):
    """The bool mask of an object in frame `t`, at any resolution."""

    t: int
    mask: np.ndarray


class Segmenter:
    """SAM 2 with a cache of encoded frames.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        load_network: Function that loads SAM 2. It is called on first use, if at all.
        on_encode: Called with the index of each frame that has been encoded.
    """

    def __init__(
        self,
        frames: np.ndarray,
        load_network: Callable[[], "Sam2"],
        on_encode: Callable[[int], None] = lambda t: None,
    ):
        self._frames, self._load_network, self._on_encode = frames, load_network, on_encode
        self._embeddings: dict[int, Embedding] = {}

    @cached_property
    def _network(self) -> "Sam2":
        return self._load_network()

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
        return self._network.memorize(self._embed(seen.t), seen.mask)

    def follow(
        self, frames: Iterable[int], anchors: Sequence["Memory"], recent: Sequence["Memory"] = ()
    ) -> Iterator[tuple[int, np.ndarray]]:
        """Follow an object through `frames`, and yield each index with its mask logits (s, s).

        Frames in which the object is hidden are not remembered, so that an occlusion of any length
        does not displace its last appearance. See `Sam2.track` for the memories.
        """
        memories, remaining = deque(recent, RECENT_FRAMES), deque(frames)
        while remaining:
            t = remaining.popleft()
            logits, memory = self._network.track(self._embed(t), anchors, memories, bool(remaining))
            if (logits > 0).any():
                memories.append(memory)
            yield t, logits
