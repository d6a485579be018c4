"""Some of a store's frames, presented as a video of its own."""

from collections.abc import Sequence

import numpy as np

from omni.geometry.cutout import Cutout
from omni.storage.codec import COARSE_SPACING_PX, PairMaps
from omni.storage.results import ArrayFile
from omni.storage.store import Store
from omni.storage.view import StoreView

__all__ = ["select_window"]


def select_window(store: Store, span: Sequence[int]) -> Store:
    """Return a read-only view of at least two ascending frames, which are renumbered from 0.

    The frames are consecutive, except that they may skip the cutaways of their shot.
    """
    consecutive = range(span[0], span[-1] + 1)
    span = consecutive if len(consecutive) == len(span) else span
    is_whole = span == store.span and isinstance(store.frames, np.ndarray)  # see `select_rows`
    return store if is_whole else _StoreWindow(store, span)


class _StoreWindow(StoreView):
    """The frames `span` of a store, with a copy of the flows between them."""

    def __init__(self, parent: Store, span: Sequence[int]):
        super().__init__(parent, span)
        self._span = span

    @property
    def span(self) -> Sequence[int]:
        return self._span

    @property
    def flow_times(self) -> np.ndarray:
        return self._parent.flow_times[self.span]

    @property
    def durations(self) -> np.ndarray:
        return self._parent.durations[self.span]

    def open_cutouts(self, frames: Sequence[int] | None = None) -> list[tuple[Cutout, Store]]:
        cutouts = []
        for cutout, store in self._parent.open_cutouts(self.span):
            kept = np.flatnonzero(np.isin(cutout.frames, self.span))
            if len(kept) > 1:
                own = np.searchsorted(self.span, cutout.frames[kept])
                part = Cutout(cutout.label, own, cutout.corners[kept], cutout.zoom[kept])
                cutouts.append((part, select_window(store, kept.tolist())))
        return cutouts

    def _locate_cache(self, name: str, settings: object, last: int) -> ArrayFile:
        name = f"window-{self.span[0]}-{self.span[-1] + 1}-{name}"
        return self._parent._locate_cache(name, [settings, len(self.span)], self.span[-1])

    def read_array(self, name: str) -> np.ndarray:
        values = self._parent.read_array(name)
        if isinstance(self.span, range) and isinstance(values, np.ndarray):
            return values[self.span.start : self.span.stop]
        if name not in self._arrays:
            self._arrays[name] = values[self.span]
        return self._arrays[name]

    def read_pair_maps(self, name: str) -> PairMaps:
        if name not in self._maps:
            maps = self._parent.read_pair_maps(name)
            height, width = self.size
            pairs = self.key_frames.searchsorted(self.pairs)
            values = np.empty_like(
                maps.values, shape=(PairMaps.layout(pairs, self.size)[-1], *maps.values.shape[1:])
            )
            copy = PairMaps(values, pairs, self.size)
            for k, original in enumerate(map(maps.__getitem__, self._pair_indices.tolist())):
                if original.shape != copy[k].shape:  # frames around a cutaway have become adjacent
                    original = original.repeat(COARSE_SPACING_PX, 0).repeat(COARSE_SPACING_PX, 1)
                copy[k][:] = original[:height, :width]
            self._maps[name] = copy
            self.release()
        return self._maps[name]
