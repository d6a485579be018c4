"""A range of a store's frames, presented as a video of its own."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import numpy as np

from omni.geometry.cutout import Cutout
from omni.geometry.timeline import Timeline
from omni.storage.codec import PairMaps
from omni.storage.store import Store

__all__ = ["select_window"]


def select_window(store: Store, span: range) -> Store:
    """Return a read-only view of at least two consecutive frames, which are renumbered from 0."""
    return store if span == store.span else _StoreWindow(store, span)


class _StoreWindow(Store):
    """The frames `span` of a store, with a copy of the flows between them."""

    def __init__(self, parent: Store, span: range):
        self.run, self.folder, self.manifest = parent.run, parent.folder, parent.manifest
        self._parent, self._span, self._maps = parent, span, {}
        self._pair_indices = np.flatnonzero(np.isin(parent.pairs, span).all(1))

    @property
    def span(self) -> range:
        return self._span

    @property
    def pairs(self) -> np.ndarray:
        return self._parent.pairs[self._pair_indices] - self.span.start

    @property
    def shots(self) -> np.ndarray:
        return self._parent.shots[self.span]

    @property
    def damaged_frames(self) -> np.ndarray:
        return self._parent.damaged_frames[self.span]

    @property
    def timeline(self) -> Timeline:
        timeline = self._parent.timeline.at(np.array(self.span))
        return replace(timeline, times=timeline.times - self.span.start)

    def open_cutouts(self) -> list[tuple[Cutout, Store]]:
        cutouts = []
        for cutout, store in self._parent.open_cutouts():
            kept = range(*np.searchsorted(cutout.frames, [self.span.start, self.span.stop]))
            if len(kept) > 1:
                frames = cutout.frames[kept] - self.span.start
                part = Cutout(cutout.label, frames, cutout.corners[kept], cutout.zoom[kept])
                cutouts.append((part, select_window(store, kept)))
        return cutouts

    def load_or_compute(
        self,
        name: str,
        settings: object,
        shapes: Mapping[str, tuple[int, ...]],
        compute: Callable[[], Sequence[np.ndarray]],
        is_valid: Callable[..., bool] = lambda *arrays: True,
    ) -> Sequence[np.ndarray]:
        name = f"window-{self.span.start}-{self.span.stop}-{name}"
        return super().load_or_compute(name, settings, shapes, compute, is_valid)

    def release(self) -> None:
        self._parent.release()

    def _load_array(self, name: str) -> np.ndarray:
        return self._parent._load_array(name)[self.span.start : self.span.stop]

    def _load_pair_maps(self, name: str) -> PairMaps:
        if name not in self._maps:
            maps = self._parent._load_pair_maps(name)
            parts = [maps.values[maps.starts[k] : maps.starts[k + 1]] for k in self._pair_indices]
            self._maps[name] = PairMaps(np.concatenate(parts), self.pairs, self.size)
            self.release()
        return self._maps[name]
