"""Resumable writing of arrays that are mapped into memory."""

import json
import math
import os
import secrets
import stat
import zlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import DamagedError
from omni.runtime.files import (
    describe_file,
    file_crc32,
    read_json,
    remove,
    replace,
    sync_folder,
    write_atomic,
)
from omni.runtime.memory import release_pages

__all__ = ["PartialStage"]

_BLOCK_BYTES = 1 << 22


class PartialStage:
    """A stage in progress: memory-mapped arrays and a checksum for each finished item.

    After a power loss, an item counts as done only if its data matches its checksum. Disk space is
    reserved up front, because writing to a memory map on a full disk kills the process.

    Args:
        folder: Folder for the array files.
        key: Key of the stage. Partial work with another key is discarded.
        arrays: Shape and dtype of each array, by name.
        items: Number of items if each is one row of every array. Otherwise, the index of each item
            in every array, such as a slice of rows.

    Attributes:
        key: Key of the stage.
        arrays: Writable memory maps by name.
        done: Boolean mask of the finished items, including those of an interrupted attempt.
        meta: JSON-serializable metadata to store in the manifest.
        attachments: Other files in the folder that are part of the result, if they exist.
    """

    def __init__(
        self, folder: Path, key: str, arrays: dict[str, tuple], items: int | Sequence[Any]
    ):
        self.key = key
        self._folder = folder
        self._names = list(arrays)
        self._indices = range(items) if isinstance(items, int) else items
        items = len(self._indices)
        state_path = self._state_path
        expected = {"key": key, "arrays": _serialize_layout(arrays), "items": items}
        if read_json(state_path) != expected or not self._restore(arrays, items):
            remove(state_path)
            for name, (shape, dtype) in arrays.items():
                _allocate(self._partial_path(name), dtype, shape)
            remove(self._checksums_path)  # never write through an existing link
            self._checksums_path.write_bytes(bytes(8 * items))
            write_atomic(state_path, json.dumps(expected).encode())
        self.arrays = {
            name: np.lib.format.open_memmap(self._partial_path(name), "r+") for name in arrays
        }
        self._checksums = np.memmap(
            self._checksums_path, dtype=np.uint64, mode="r+", shape=(items,)
        )
        self.meta: dict[str, Any] = {}
        self.attachments: list[Path] = []
        self.done = self._checksums > 0
        for item in np.flatnonzero(self.done).tolist():
            self.done[item] = self._is_intact(item)

    @property
    def _state_path(self) -> Path:
        # One file per stage, because another stage may run before an interrupted one resumes.
        return self._folder / f"{self._names[0]}.partial.json"

    @property
    def _checksums_path(self) -> Path:
        return self._folder / f"{self._names[0]}.done"

    def _partial_path(self, name: str) -> Path:
        return self._folder / f"{name}.partial.npy"

    def _restore(self, arrays: dict[str, tuple], items: int) -> bool:
        """Undo the renames of an interrupted `close`; return whether the files allow resuming."""
        if (
            not _is_unshared_file(self._checksums_path)
            or self._checksums_path.stat().st_size != 8 * items
        ):
            return False
        for name in arrays:
            final = self._folder / f"{name}.npy"
            if not self._partial_path(name).is_file() and final.is_file():
                with suppress(PermissionError):  # on Windows, another process may have it mapped
                    replace(final, self._partial_path(name))
        return all(
            _is_unshared_file(self._partial_path(name))
            and _read_header(self._partial_path(name)) == (tuple(shape), np.dtype(dtype))
            for name, (shape, dtype) in arrays.items()
        )

    def _compute_checksum(self, item: int) -> int:
        """Return 1 + the CRC-32 of an item across all arrays; 0 is reserved for unwritten items."""
        checksum = 0
        index = self._indices[item]
        for array in self.arrays.values():
            checksum = zlib.crc32(np.ascontiguousarray(array[index]).data, checksum)
        return 1 + checksum

    def _is_intact(self, item: int) -> bool:
        checksum = self._compute_checksum(item)
        release_pages(self.arrays.values())  # or checking all items would load the whole stage
        return bool(self._checksums[item] == checksum)

    def mark_done(self, item: int) -> None:
        """Mark `item` as finished. Call this after writing it to every array."""
        self._checksums[item] = self._compute_checksum(item)
        self.done[item] = True

    def flush(self) -> None:
        """Flush all written data to disk and release its memory."""
        for array in self.arrays.values():
            array.flush()
        self._checksums.flush()
        release_pages(self.arrays.values())

    def release(self) -> None:
        """Flush and unmap the files, because Windows cannot rename a mapped file."""
        self.flush()
        self.arrays.clear()
        del self._checksums

    def close(self) -> dict[str, dict[str, Any]]:
        """Verify the arrays and rename them to their final names.

        Returns:
            The size and checksum of each file, by file name.

        Raises:
            DamagedError: An item changed after it was marked as finished.
        """
        written = np.flatnonzero(self._checksums).tolist()
        damaged = not all(map(self._is_intact, written))
        self.release()
        if damaged:
            raise DamagedError(
                f"{self._partial_path(self._names[0])} was changed while it was written: stop any "
                "other process that writes there, or check the disk, then run the command again"
            )
        partial = [self._partial_path(name) for name in self._names]
        file_records = [
            {"bytes": path.stat().st_size, "crc32": file_crc32(path)} for path in partial
        ]
        files = map(self._rename_to_final, self._names)
        records = dict(zip(files, file_records, strict=True))
        sync_folder(self._folder)
        return records | {p.name: file for p in self.attachments if (file := describe_file(p))}

    def _rename_to_final(self, name: str) -> str:
        """Rename a finished array and return its file name.

        The name gets a random suffix if Windows refuses to replace a mapped file.
        """
        final = f"{name}.npy"
        try:
            replace(self._partial_path(name), self._folder / final)
        except PermissionError:
            final = f"{name}.{secrets.token_hex(4)}.npy"
            replace(self._partial_path(name), self._folder / final)
        return final

    def discard(self) -> None:
        """Remove all files of a released stage that served only as temporary storage."""
        self.remove_resume_files()
        for name in self._names:
            remove(self._partial_path(name))

    def remove_resume_files(self) -> None:
        """Remove the bookkeeping files once the stage is recorded in the manifest."""
        for path in (self._state_path, self._checksums_path):
            remove(path)


def _is_unshared_file(path: Path) -> bool:
    """Return whether `path` is a regular file that is neither a symbolic link nor hard-linked."""
    try:
        status = path.lstat()
    except OSError:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_nlink == 1


def _serialize_layout(arrays: dict[str, tuple]) -> dict[str, list]:
    return {name: [list(shape), np.dtype(dtype).str] for name, (shape, dtype) in arrays.items()}


def _allocate(path: Path, dtype: Any, shape: tuple[int, ...]) -> None:
    """Create a zero-filled `.npy` file and reserve its disk space.

    Raises:
        OSError: The disk is full or not writable.
    """
    remove(path)
    header = {"descr": np.dtype(dtype).str, "fortran_order": False, "shape": tuple(shape)}
    with open(path, "wb") as file:
        np.lib.format.write_array_header_1_0(file, header)
        file.flush()
        num_bytes = math.prod(shape) * np.dtype(dtype).itemsize
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(file.fileno(), file.tell(), num_bytes)
        else:  # write zeros, because a sparse file would reserve no space
            for start in range(0, num_bytes, _BLOCK_BYTES):
                file.write(bytes(min(_BLOCK_BYTES, num_bytes - start)))


def _read_header(path: Path) -> tuple[tuple[int, ...], np.dtype] | None:
    """Return the shape and dtype of a complete, C-ordered `.npy` file, otherwise None."""
    try:
        with open(path, "rb") as file:
            np.lib.format.read_magic(file)
            shape, fortran, dtype = np.lib.format.read_array_header_1_0(file)
            size = file.tell() + math.prod(shape) * dtype.itemsize
            is_complete = os.fstat(file.fileno()).st_size == size
    except Exception:  # a hostile header can fail anywhere in numpy's parser
        return None
    return (shape, dtype) if is_complete and not fortran else None
