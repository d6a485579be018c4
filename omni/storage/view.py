"""The base of the stores that present some frames of another, renumbered from 0."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from omni.geometry.timeline import Timeline
from omni.storage.joining import Spans
from omni.storage.store import Store

__all__ = ["StoreView"]


class StoreView(Store):
    """The metadata of ascending frames of a store. Subclasses provide the arrays."""

    def __init__(self, parent: Store, frames: Sequence[int] | np.ndarray):
        self.run = parent.run
        self.folder = parent.folder
        self.owner = parent.owner
        self.manifest = parent.manifest
        self.spans = Spans()
        self._parent = parent
        self._frames = np.array(frames)
        self._arrays = {}
        self._maps = {}
        pairs = parent.pairs
        self._pair_indices = np.flatnonzero(np.isin(pairs, self._frames).all(1))
        self._pairs = self._frames.searchsorted(pairs[self._pair_indices])

    @property
    def pairs(self) -> np.ndarray:
        """(K, 2) pairs whose frames are both in the view."""
        return self._pairs

    def read_sigma(self, t: int) -> dict[int, list[float]]:
        """Return the parent's error model of the flow around a frame."""
        return self._parent.read_sigma(int(self._frames[t]))

    @property
    def key_frames(self) -> np.ndarray:
        """Indices of the parent's key frames in the view."""
        return np.flatnonzero(np.isin(self._frames, self._parent.key_frames))

    @property
    def described_frames(self) -> np.ndarray:
        """Indices of the frames with descriptors of their own."""
        return np.flatnonzero(np.isin(self._frames, self._parent.described_frames))

    @property
    def appearance_channels(self) -> int:
        """Length of the learned descriptors; 0 if there are none."""
        return self._parent.appearance_channels

    def read_appearance(self, t: int) -> np.ndarray:
        """Return the learned descriptors of one of the `described_frames`."""
        return self._parent.read_appearance(int(self._frames[t]))

    @property
    def shots(self) -> np.ndarray:
        """Shot ID (T,) of each frame."""
        return self._parent.shots[self._frames]

    @property
    def damaged_frames(self) -> np.ndarray:
        """Bool mask (T,) of the damaged frames."""
        return self._parent.damaged_frames[self._frames]

    @property
    def timeline(self) -> Timeline:
        """Source frame numbers and timestamps, with times that count the frames of the view."""
        timeline = self._parent.timeline.subset(self._frames)
        return replace(timeline, times=np.arange(len(self._frames), dtype=timeline.times.dtype))

    def release(self) -> None:
        """Release the resident memory of the parent's arrays."""
        self._parent.release()
