"""The key frames of a store, presented as a video of their own.

The expensive stages see only this view, so their gaps and windows count key frames. Unlike a
window, it copies nothing: the flows between key frames come first in the store's arrays.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, cast

import numpy as np

from omni.geometry.cutout import Cutout
from omni.storage.codec import LazyPairMaps, PairMaps
from omni.storage.results import ArrayFile
from omni.storage.store import Store
from omni.storage.view import StoreView

__all__ = ["select_key_frames", "select_rows"]


def select_key_frames(store: Store) -> Store:
    """Return a view of the key frames, renumbered from 0, or the store itself if all frames are.

    Its arrays with one row per frame are those of `select_rows`.
    """
    return store if len(store.key_frames) == store.num_frames else _KeyFrameStore(store)


def select_rows(values: np.ndarray, rows: np.ndarray) -> np.ndarray:
    """Return `values[rows]` without loading it. It can only be indexed, assigned and iterated.

    >>> values = np.zeros(5, int)
    >>> select_rows(values, np.array([0, 3]))[1] = 7
    >>> values.tolist()
    [0, 0, 0, 7, 0]
    """
    is_identity = np.array_equal(rows, np.arange(len(values)))
    return values if is_identity else cast(np.ndarray, _Rows(values, rows))


class _Rows:
    def __init__(self, values: np.ndarray, rows: np.ndarray):
        self._values = values
        self._rows = rows
        self.shape = (len(rows), *values.shape[1:])
        self._mmap = getattr(values, "_mmap", None)  # for `release_pages`

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[np.ndarray]:
        return (self._values[row] for row in self._rows)

    def __getitem__(self, index: Any) -> np.ndarray:
        first, *rest = index if isinstance(index, tuple) else (index,)
        return self._values[self._rows[first], *rest]

    def __setitem__(self, row: int, values: np.ndarray) -> None:
        self._values[self._rows[row]] = values


class _KeyFrameStore(StoreView):
    def __init__(self, parent: Store):
        super().__init__(parent, parent.key_frames)

    @property
    def durations(self) -> np.ndarray:
        return np.diff(self._frames, append=self._parent.num_frames)

    def open_cutouts(self, frames: Sequence[int] | None = None) -> list[tuple[Cutout, Store]]:
        wanted = None if frames is None else self._frames[frames].tolist()
        return [
            (replace(cutout, frames=self._frames.searchsorted(cutout.frames)), store)
            for cutout, store in self._parent.open_cutouts(wanted)
        ]

    def _locate_cache(self, name: str, settings: object, last: int) -> ArrayFile:
        return self._parent._locate_cache(f"key-{name}", settings, self._frames[last])

    def read_array(self, name: str) -> np.ndarray:
        return select_rows(self._parent.read_array(name), self._frames)

    def read_pair_maps(self, name: str) -> PairMaps:
        if name not in self._maps:
            maps = self._parent.read_pair_maps(name)
            self._maps[name] = (
                LazyPairMaps(maps.values, self.pairs, self.size, lambda k, _: maps[k])
                if isinstance(maps, LazyPairMaps)
                else PairMaps(maps.values, self.pairs, self.size)
            )
        return self._maps[name]
