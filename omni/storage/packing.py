"""Compressed files of items, such as frames, and arrays that load such items when they are indexed.

A file of N items starts with N + 1 little-endian 64-bit offsets. Each item is a Zstandard frame
with a checksum.
"""

import operator
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator, Sequence
from compression import zstd
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from omni.runtime.files import atomic_path
from omni.runtime.forking import ForkSafeLock
from omni.runtime.threads import map_in_order
from omni.storage.codec import PairMaps

__all__ = ["ItemCache", "LazyRows", "read_item", "write_items"]

CACHE_BYTES = 1 << 28
"""Size of the unpacked items that an open run keeps: the frames and labels of a window."""

_OPTIONS: dict[int, int] = {zstd.CompressionParameter.checksum_flag: 1}


def write_items(path: Path, items: Sequence[np.ndarray] | np.ndarray | PairMaps) -> None:
    """Write a file atomically; raise `OmniError` if that fails."""

    def compress(item: np.ndarray) -> bytes:
        return zstd.compress(np.ascontiguousarray(item).data, options=_OPTIONS)

    with atomic_path(path) as temporary, open(temporary, "xb") as file:
        offsets = [file.seek(8 * (len(items) + 1))]
        offsets += [file.tell() for _ in map(file.write, map_in_order(compress, items))]
        file.seek(0)
        file.write(np.array(offsets, "<i8").tobytes())


def read_item(path: Path, index: int, shape: Sequence[int], dtype: DTypeLike) -> np.ndarray | None:
    """Return an item of an untrusted file, or None if that is missing or damaged."""
    size = np.dtype(dtype).itemsize * int(np.prod(shape))
    try:
        with open(path, "rb") as file:
            file.seek(8 * index)
            start, stop = np.frombuffer(file.read(16), "<i8").tolist()
            file.seek(start)
            data = file.read(min(max(stop - start, 0), 2 * size + 1024))
        decompressor = zstd.ZstdDecompressor()
        item = np.frombuffer(bytearray(decompressor.decompress(data, size + 1)), dtype)
        return item.reshape(shape) if decompressor.eof else None
    except OSError, ValueError, zstd.ZstdError:
        return None


class ItemCache:
    """The most recently read arrays, up to `CACHE_BYTES`. A copy is empty."""

    def __init__(self) -> None:
        self._items: OrderedDict[Hashable, np.ndarray] = OrderedDict()
        self._bytes = 0
        self._lock = ForkSafeLock()

    def __reduce__(self) -> tuple[type, tuple]:
        """Leave out the arrays."""
        return ItemCache, ()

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
