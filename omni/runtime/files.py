"""Crash-safe writing of files and safe reading of untrusted files."""

import errno
import io
import json
import math
import os
import shutil
import stat
import struct
import tempfile
import time
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from omni.errors import OmniError
from omni.runtime.memory import available_memory, require_memory

__all__ = [
    "atomic_path",
    "file_crc32",
    "is_intact",
    "load_cached_arrays",
    "make_folder",
    "make_write_error",
    "open_archive",
    "read_arrays",
    "read_json",
    "reject_folder",
    "remove",
    "replace",
    "report_read_errors",
    "require_arrays",
    "save_cached_arrays",
    "sync_folder",
    "write_atomic",
]

_Item = TypeVar("_Item")

_DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_MAX_JSON_BYTES = 256 << 20
_BLOCK_BYTES = 1 << 22
_RETRY_SECONDS = 2.0
"""Time to keep retrying on Windows while another program has a file open."""


def replace(source: Path, target: Path) -> None:
    """Rename a file or folder, replacing any file at `target`.

    Raises:
        OSError: Renaming failed, for example because a Windows program has either path open.
    """
    _retry_on_windows(lambda: os.replace(source, target))


def remove(path: Path) -> None:
    """Remove a file or folder tree if it exists.

    Raises:
        OSError: Removal failed, for example because a Windows program has the file open.
    """
    if path.is_dir() and not path.is_symlink():
        _retry_on_windows(lambda: shutil.rmtree(path))
    else:
        _retry_on_windows(lambda: path.unlink(missing_ok=True))


def _retry_on_windows(action: Callable[[], None]) -> None:
    """Call `action`, retrying while a reader or virus scanner briefly has the file open."""
    deadline = time.monotonic() + _RETRY_SECONDS
    while True:
        try:
            return action()
        except PermissionError as error:
            if not hasattr(error, "winerror") or time.monotonic() > deadline:
                raise
        time.sleep(0.02)


@contextmanager
def atomic_path(path: Path, folder: Path | None = None) -> Iterator[Path]:
    """Yield a temporary path that atomically replaces `path` when the block succeeds.

    Readers see either the old or the new content, even after a crash. The temporary path has the
    same extension, so libraries can infer the format. If the block creates a folder instead of a
    file, the old `path` is removed first, which is not atomic. `lock_run` deletes temporary files
    that a killed process left in a run folder.

    Args:
        path: Final path of the output.
        folder: Folder for the temporary file, on the same file system. Defaults to `path.parent`.

    Raises:
        OSError: The folder is read-only, missing or full; see `make_write_error`.
    """
    temporary = (folder or path.parent) / f".{path.name}.{os.getpid()}.tmp{path.suffix}"
    try:
        remove(temporary)  # never write through an existing link
        yield temporary
        if temporary.is_dir():
            remove(path)
        else:
            with open(temporary, "rb+") as file:
                os.fsync(file.fileno())
        replace(temporary, path)
        sync_folder(path.parent)
    finally:
        with suppress(OSError):
            remove(temporary)


def write_atomic(path: Path, data: bytes | memoryview) -> None:
    """Write a file so that readers see either the old or the new content, even after a crash.

    Raises:
        OmniError: The folder is read-only, missing or full. The old content is preserved.
    """
    try:
        with atomic_path(path) as temporary, open(temporary, "xb") as file:
            file.write(data)
    except OSError as error:
        raise make_write_error(path, error) from None


def make_folder(folder: Path) -> None:
    """Create a folder if necessary and verify that it is writable.

    Raises:
        OmniError: The folder cannot be created or written to.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder):
            pass
    except OSError as error:
        raise OmniError(
            f"cannot write into {folder} ({error.strerror}): choose another folder with -o"
        ) from None


def reject_folder(path: Path) -> None:
    """Raise `OmniError` if the path of an output file is an existing folder."""
    if path.is_dir():
        raise OmniError(f"{path} is a folder: name a file in it with -o")


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries so that renames survive a power loss, where supported."""
    with suppress(OSError):
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def make_write_error(path: Path, error: OSError) -> OmniError:
    """Convert a failure to write `path` into an `OmniError` that suggests a remedy."""
    if error.errno in _DISK_FULL_ERRNOS:
        advice = "free some disk space and run the same command again to resume"
    elif isinstance(error, PermissionError) and hasattr(error, "winerror"):
        advice = "close the program that has it open, or choose another folder with -o"
    else:
        advice = "choose another folder with -o"
    return OmniError(f"cannot write {path} ({error.strerror}): {advice}")


def report_read_errors(items: Iterable[_Item], *kinds: type[Exception]) -> Iterator[_Item]:
    """Yield items that are produced lazily, so that their writer is not blamed for their failure.

    Raises:
        OmniError: Producing an item raised one of `kinds`, or an `OSError` other than a full disk.
    """
    caught: tuple[type[Exception], ...] = (OSError, *kinds)
    try:
        yield from items
    except caught as error:
        if getattr(error, "errno", None) in _DISK_FULL_ERRNOS:
            raise
        name = getattr(error, "filename", None) or "an input"
        reason = getattr(error, "strerror", None) or error
        raise OmniError(
            f"cannot read {name} ({reason}): check that it still exists and is readable"
        ) from None


def read_json(path: Path) -> Any:
    """Parse a JSON file; return None if it is missing, invalid, too large or not a regular file."""
    try:
        if not path.is_file() or path.stat().st_size > _MAX_JSON_BYTES:
            return None
        return json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, RecursionError, MemoryError):
        return None


def save_cached_arrays(path: Path, key: str, arrays: dict[str, np.ndarray]) -> None:
    """Cache arrays in an `.npz` file under `key`, ignoring write errors."""
    file = io.BytesIO()
    np.savez(file, **{**arrays, key: np.array(True)})  # type: ignore[arg-type]
    with suppress(OmniError):
        write_atomic(path, file.getbuffer())


def load_cached_arrays(path: Path, key: str) -> dict[str, np.ndarray]:
    """Load the output of `save_cached_arrays`; the caller must validate the arrays.

    Returns an empty dict if the file is missing, corrupt or was saved under another key.
    """
    with suppress(OmniError):
        return read_arrays(path, (key,))
    return {}


def file_crc32(path: Path) -> int:
    """Compute the CRC-32 of a file's content."""
    checksum = 0
    with open(path, "rb") as file:
        while block := file.read(_BLOCK_BYTES):
            checksum = zlib.crc32(block, checksum)
    return checksum


_verified: dict[tuple, bool] = {}
"""Cached results of `is_intact`, by path, inode, size, modification time and checksum."""


def is_intact(path: Path, size: int, crc32: int) -> bool:
    """Return whether a file has the given size in bytes and checksum.

    The result is cached until the file changes.
    """
    try:
        status = path.stat()
        if status.st_size != size or not stat.S_ISREG(status.st_mode):
            return False
        cache_key = path, status.st_ino, size, status.st_mtime_ns, crc32
        if cache_key not in _verified:
            _verified[cache_key] = file_crc32(path) == crc32
    except (OSError, ValueError):
        return False
    return _verified[cache_key]


def open_archive(path: Path) -> zipfile.ZipFile:
    """Open a zip file after checking that its contents fit in half of the available memory.

    A member never unpacks to more than its size in the central directory, so the check holds even
    if the member's own header is forged.

    Raises:
        OmniError: The contents are too large.
        zipfile.BadZipFile: The file is not a zip archive.
        OSError: The file cannot be read.
    """
    archive = zipfile.ZipFile(path)
    try:
        unpacked_bytes = sum(member.file_size for member in archive.infolist())
        require_memory(
            2 * unpacked_bytes, f"unpacking {path}", "use a smaller file or free some memory"
        )
    except BaseException:
        archive.close()
        raise
    return archive


def read_arrays(
    path: Path | str, required: tuple[str, ...], text: tuple[str, ...] = (), may_map: bool = False
) -> dict[str, np.ndarray]:
    """Read the numeric and boolean arrays of an untrusted `.npz` file.

    Declared sizes are checked against the archive and the available memory before unpacking.

    Args:
        path: File to read.
        required: Names of the arrays that must be present.
        text: Names of the string arrays to include. Other string arrays are skipped.
        may_map: Whether to return read-only memory maps if the file is uncompressed and would fill
            more than a quarter of the available memory.

    Raises:
        OmniError: The file is missing, invalid or too large, or lacks a required array.
    """
    path = Path(path)
    if not path.is_file():
        raise OmniError(f"{path} does not exist: give the path of an .npz file")
    arrays = {}
    try:
        mapped = may_map and 4 * path.stat().st_size > available_memory() and _is_stored(path)
        with zipfile.ZipFile(path) if mapped else open_archive(path) as archive:
            for member in archive.infolist():
                name = member.filename.removesuffix(".npy")
                array = _read_array(archive, member, path if mapped else None)
                if array.dtype.kind not in "SU" or name in text:
                    arrays[name] = array
    except OmniError:
        raise
    except Exception as error:  # a damaged or hostile archive can fail anywhere in its readers
        reason = " ".join(str(error).split())[:200] or type(error).__name__
        raise OmniError(
            f"{path} is not a readable .npz of plain arrays ({reason}): copy it again from "
            "its source, or write it with numpy.savez without object arrays"
        ) from None
    require_arrays(path, arrays, required)
    return arrays


def require_arrays(path: Path | str, arrays: dict[str, np.ndarray], names: Sequence[str]) -> None:
    """Raise an `OmniError` that names `path` if any of `names` is missing from `arrays`."""
    if missing := [name for name in names if name not in arrays]:
        present = f"{', '.join(arrays)!r:.200}"
        raise OmniError(f"{path} lacks {', '.join(missing)} (it holds {present})")


def _is_stored(path: Path) -> bool:
    """Return whether all members of a zip file are uncompressed."""
    with zipfile.ZipFile(path) as archive:
        return all(member.compress_type == zipfile.ZIP_STORED for member in archive.infolist())


def _read_array(archive: zipfile.ZipFile, member: zipfile.ZipInfo, path: Path | None) -> np.ndarray:
    """Validate one `.npy` member and read it, or map it if the archive's `path` is given."""
    with archive.open(member) as file:
        version = np.lib.format.read_magic(file)
        read_header = np.lib.format.read_array_header_1_0
        if version != (1, 0):
            read_header = np.lib.format.read_array_header_2_0
        shape, fortran, dtype = read_header(file)
        data_bytes = member.file_size - file.tell()
    if dtype.kind not in "SU" and (dtype.kind not in "biuf" or dtype.itemsize > 8):
        raise ValueError(f"{member.filename} holds {dtype}, not numbers")
    if min(shape, default=0) < 0 or math.prod(shape) * dtype.itemsize != data_bytes:
        raise ValueError(f"{member.filename} declares {shape} {dtype} but has {data_bytes} bytes")
    with archive.open(member) as file:
        if path is None or not shape or not data_bytes:
            return np.lib.format.read_array(file, allow_pickle=False)
        while file.read(_BLOCK_BYTES):  # reading to the end verifies the checksum
            pass
    with open(path, "rb") as raw:
        # The member follows its local header, which ends with the lengths of two more fields.
        raw.seek(member.header_offset + 26)
        end = sum(struct.unpack("<HH", raw.read(4))) + raw.tell() + member.file_size
    return np.memmap(path, dtype, "r", end - data_bytes, shape, "F" if fortran else "C")
