"""Compressed files of items, such as frames, and arrays that load such items when they are indexed.

A file of N items starts with the offsets of their starts and stops, as (N, 2) little-endian 64-bit
integers. Each item is a Zstandard frame with a checksum, which equal neighbors share.
"""

import operator
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator, Sequence
from compression import zstd
from functools import partial
from itertools import groupby
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from omni.errors import DamagedError
from omni.runtime.files import atomic_path
from omni.runtime.forking import ForkSafeLock
from omni.runtime.hashing import digest
from omni.runtime.threads import map_in_order
from omni.storage.codec import PairMaps

__all__ = ["EVICTABLE", "PAIR_STAGES", "LazyRows", "PackedFiles", "write_items"]

PAIR_STAGES = "flow", "evidence", "chained"
"""The stages whose items are frame pairs."""

EVICTABLE = ("cutouts",), ("frames",), ("seam",), PAIR_STAGES
"""The stages of a span whose packed files may be missing, in the order in which they are deleted.
Each group is computed again from the video when it is read."""

_RESTORE = "omni.pipeline.spans.restoring:restore"
"""The function that does so. It is not imported, because most readers do without it."""

CACHE_BYTES = 1 << 28
"""Size of the unpacked items that an open run keeps: the frames and labels of a window."""

_OPTIONS: dict[int, int] = {zstd.CompressionParameter.checksum_flag: 1}


def write_items(path: Path, items: Sequence[np.ndarray] | np.ndarray | PairMaps) -> None:
    """Write a file atomically; raise `OmniError` if that fails."""

    def compress(item: np.ndarray) -> bytes:
        return zstd.compress(np.ascontiguousarray(item).data, options=_OPTIONS)

    with atomic_path(path) as temporary, open(temporary, "xb") as file:
        file.seek(16 * len(items))
        offsets = []
        for data, repeats in groupby(map_in_order(compress, items)):
            start = file.tell()
            offsets += [(start, start + file.write(data))] * sum(1 for _ in repeats)
        file.seek(0)
        file.write(np.array(offsets, "<i8").tobytes())


def _read_item(path: Path, index: int, shape: Sequence[int], dtype: DTypeLike) -> np.ndarray | None:
    """Return an item of an untrusted file, or None if that is missing or damaged."""
    size = np.dtype(dtype).itemsize * int(np.prod(shape))
    try:
        with open(path, "rb") as file:
            file.seek(16 * index)
            start, stop = np.frombuffer(file.read(16), "<i8").tolist()
            file.seek(start)
            data = file.read(min(max(stop - start, 0), 2 * size + 1024))
        decompressor = zstd.ZstdDecompressor()
        item = np.frombuffer(bytearray(decompressor.decompress(data, size + 1)), dtype)
        return item.reshape(shape) if decompressor.eof else None
    except OSError, ValueError, zstd.ZstdError:
        return None


class PackedFiles:
    """The packed files in the `folder` of a store, which may be a span of the run `owner`.

    Attributes:
        cache: The items that were read last, which the spans of a run share.
    """

    def __init__(self, folder: Path, owner: Path | None):
        self._folder = folder
        self._owner = owner
        self.cache = _ItemCache()

    def locate(self, name: str, key: str) -> Path:
        """Return the file of a stage with some key, or of a part such as `seam.flow`."""
        return self._folder / f"{name}.{digest(key)[:8]}.pack"

    def can_restore(self, stage: str) -> bool:
        """Return whether the files of a stage are computed again if they are missing."""
        return self._owner is not None and any(stage in group for group in EVICTABLE)

    def restore(self, stage: str, is_restored: Callable[[], bool]) -> None:
        """Do so, unless another reader has been faster; raise `OmniError` if that fails."""
        resolve_name(_RESTORE)(self._folder.parent, self._owner, stage, is_restored)

    def read(
        self, name: str, key: str, index: int, shape: Sequence[int], dtype: DTypeLike
    ) -> np.ndarray:
        """Return an item; raise `OmniError` if it is damaged or missing, and cannot be restored."""

        def load() -> np.ndarray:
            path = self.locate(name, key)
            read = partial(_read_item, path, index, shape, dtype)
            stage = name.partition(".")[0]
            if (item := read()) is None and self.can_restore(stage):
                self.restore(stage, lambda: read() is not None)
                item = read()
            if item is None:
                run = self._owner or "RUN"
                raise DamagedError(f"{path} is missing or damaged: run `omni optimize {run}`")
            return item

        return self.cache.get((self._folder, name, key, index), load)


class _ItemCache:
    """The most recently read arrays, up to `CACHE_BYTES`. A copy is empty."""

    def __init__(self) -> None:
        self._items: OrderedDict[Hashable, np.ndarray] = OrderedDict()
        self._bytes = 0
        self._lock = ForkSafeLock()

    def __reduce__(self) -> tuple[type, tuple]:
        """Leave out the arrays."""
        return _ItemCache, ()

    def get(self, key: Hashable, load: Callable[[], np.ndarray]) -> np.ndarray:
        """Return the array of a key, which is loaded if it is missing."""
        with self._lock:
            if key in self._items:
                self._items.move_to_end(key)
                return self._items[key]
        item = load()
        with self._lock:
            self._bytes += (self._items.setdefault(key, item) is item) * item.nbytes
            while self._bytes > CACHE_BYTES:
                self._bytes -= self._items.popitem(last=False)[1].nbytes
        return item


class LazyRows:
    """A read-only array of `shape`, of which `load` returns one row. Indexing it gives arrays.

    >>> rows = LazyRows((9, 2), int, lambda t: np.array([t, -t]))
    >>> rows[-1].tolist(), rows[2:4, 1].tolist(), rows[[5, 3, 5], [0, 1, 1]].tolist()
    ([8, -8], [-2, -3], [5, -3, -5])
    """

    def __init__(self, shape: Sequence[int], dtype: DTypeLike, load: Callable[[int], np.ndarray]):
        self.shape = tuple(shape)
        self.ndim = len(shape)
        self.dtype = np.dtype(dtype)
        self._load = load

    def __len__(self) -> int:
        return self.shape[0]

    def __iter__(self) -> Iterator[np.ndarray]:
        return map(self._load, range(len(self)))

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> np.ndarray:
        return np.asarray(self[:], dtype)

    def __getitem__(self, index: Any) -> np.ndarray:
        first, *rest = index if isinstance(index, tuple) else (index,)
        if isinstance(first, int | np.integer):
            return self._load(range(len(self))[operator.index(first)])[*rest, ...]
        rows = np.arange(len(self))[first]
        if isinstance(first, slice) or any(isinstance(i, slice) or i is ... for i in rest):
            return self._gather(rows, [])[*[slice(None)] * rows.ndim, *rest]
        return self._gather(rows, rest)

    def _gather(self, rows: np.ndarray, indices: list[Any]) -> np.ndarray:
        """Index the leading axes by integer arrays, and load each row once."""
        rows, *indices = np.broadcast_arrays(rows, *indices)
        flat = [values.ravel() for values in indices]
        trailing = self.shape[1 + len(flat) :]
        result = np.empty((rows.size, *trailing), self.dtype)
        order = np.argsort(rows, axis=None, kind="stable")
        ascending = rows.ravel()[order]
        starts = np.flatnonzero(np.diff(ascending, prepend=-1))
        for t, cells in zip(ascending[starts].tolist(), np.split(order, starts)[1:], strict=True):
            result[cells] = self._load(t)[*(values[cells] for values in flat)]
        return result.reshape(*rows.shape, *trailing)
