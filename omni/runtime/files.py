"""Files that a crash leaves whole, and reading files that are not trusted."""

import errno
import io
import json
import math
import os
import shutil
import stat
import tempfile
import time
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.runtime.memory import require_memory

__all__ = [
    "open_archive",
    "file_crc32",
    "is_intact",
    "make_folder",
    "read_arrays",
    "read_json",
    "reject_folder",
    "remove",
    "replace",
    "atomic_path",
    "require_arrays",
    "sync_folder",
    "make_write_error",
    "write_atomic",
]

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_LONGEST_JSON = 256 << 20
_BLOCK = 1 << 22
_RETRY_SECONDS = 2.0
"""Seconds for which a file may be open in another program before Windows' refusal counts."""


def replace(source: Path, target: Path) -> None:
    """Rename a file or folder; a file of the new name is replaced.

    Raises:
        OSError: it cannot be done; on Windows also where another program has one of the two open.
    """
    _retry_on_windows(lambda: os.replace(source, target))


def remove(path: Path) -> None:
    """Remove a file, or a folder with all it holds, where there is one.

    Raises:
        OSError: as `replace`.
    """
    if path.is_dir() and not path.is_symlink():
        _retry_on_windows(lambda: shutil.rmtree(path))
    else:
        _retry_on_windows(lambda: path.unlink(missing_ok=True))


def _retry_on_windows(action: Callable[[], None]) -> None:
    """Try again while Windows refuses: readers, and scanners for viruses, are done in no time."""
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
    """Yield a path to write to; what is written there replaces a file when the block succeeds.

    Readers see the old content or the new one, also after a crash. Both paths have one extension,
    by which libraries choose the format. It may become a folder instead; one that is there is
    then removed first. What a killed process leaves in a run folder is removed by the next one
    that locks it.

    Args:
        path: of the result.
        folder: in which it is written, on the same disk; None: beside it.

    Raises:
        OSError: the folder is read-only, missing or full; see `make_write_error`.
    """
    temporary = (folder or path.parent) / f".{path.name}.{os.getpid()}.tmp{path.suffix}"
    try:
        remove(temporary)  # whatever it is: nothing is written through a link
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
    """Write a file so that readers see the old content or the new one, also after a crash.

    Raises:
        OmniError: the folder is read-only, missing or full; the old content is still there.
    """
    try:
        with atomic_path(path) as temporary, open(temporary, "xb") as file:
            file.write(data)
    except OSError as error:
        raise make_write_error(path, error) from None


def make_folder(folder: Path) -> None:
    """Make a folder where missing, and see that files can be written into it.

    Raises:
        OmniError: they cannot.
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
    """Check that a path can be that of a result, before the result is computed.

    Raises:
        OmniError: `path` is a folder.
    """
    if path.is_dir():
        raise OmniError(f"{path} is a folder: name a file in it with -o")


def sync_folder(folder: Path) -> None:
    """Make renames in a folder survive a power loss, where the file system can."""
    with suppress(OSError):
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def make_write_error(path: Path, error: OSError) -> OmniError:
    """The one clear sentence for a file that the system does not let us write."""
    if error.errno in _FULL:
        advice = "free some disk space and run the same command again, it continues"
    elif isinstance(error, PermissionError) and hasattr(error, "winerror"):
        advice = "close the program that has it open, or choose another folder with -o"
    else:
        advice = "choose another folder with -o"
    return OmniError(f"cannot write {path} ({error.strerror}): {advice}")


def read_json(path: Path) -> Any:
    """What a JSON file holds; None where it is missing, damaged, or no regular file (a pipe)."""
    try:
        if not path.is_file() or path.stat().st_size > _LONGEST_JSON:
            return None
        return json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, RecursionError, MemoryError):
        return None


def save_cached_arrays(path: Path, key: str, arrays: dict[str, np.ndarray]) -> None:
    """Write for `load_cached_arrays` what took long to compute; where that fails, nothing is kept."""
    file = io.BytesIO()
    np.savez(file, **{**arrays, key: np.array(True)})  # type: ignore[arg-type]
    with suppress(OmniError):
        write_atomic(path, file.getbuffer())


def load_cached_arrays(path: Path, key: str) -> dict[str, np.ndarray]:
    """What `save_cached_arrays` wrote last, untrusted; empty where that had another key."""
    with suppress(OmniError):
        return read_arrays(path, (key,))
    return {}


def file_crc32(path: Path) -> int:
    """CRC-32 of a file's content."""
    value = 0
    with open(path, "rb") as file:
        while block := file.read(_BLOCK):
            value = zlib.crc32(block, value)
    return value


_verified: dict[tuple, bool] = {}
"""Files checked by this process, by what changes when a file is written to."""


def is_intact(path: Path, size: int, crc32: int) -> bool:
    """Whether a file has this size and checksum, read once for as long as it does not change."""
    try:
        status = path.stat()
        if status.st_size != size or not stat.S_ISREG(status.st_mode):
            return False
        seen = path, status.st_ino, size, status.st_mtime_ns, crc32
        if seen not in _verified:
            _verified[seen] = file_crc32(path) == crc32
    except (OSError, ValueError):
        return False
    return _verified[seen]


def open_archive(path: Path) -> zipfile.ZipFile:
    """Open a zip file whose unpacked members, all together, fit in half of the memory.

    A member never unpacks to more than the size in the directory of the archive, so that the
    directory alone bounds what reading can take, whatever the members' own headers declare.

    Raises:
        OmniError: they do not fit.
        zipfile.BadZipFile, OSError, ValueError: no zip file.
    """
    archive = zipfile.ZipFile(path)
    try:
        total = sum(member.file_size for member in archive.infolist())
        require_memory(2 * total, f"{path}, unpacked,", "use a smaller file, or more memory")
    except BaseException:
        archive.close()
        raise
    return archive


def read_arrays(
    path: Path | str, required: tuple[str, ...], text: tuple[str, ...] = ()
) -> dict[str, np.ndarray]:
    """Every array of real numbers or booleans in an untrusted `.npz`, and of `text` those named.

    The size declared by an array's header must be exactly that of its file in the archive, and all
    arrays together must fit in memory, before anything is unpacked.

    Raises:
        OmniError: no such file, no readable `.npz`, or a `required` array is missing.
    """
    path = Path(path)
    if not path.is_file():
        raise OmniError(f"{path} does not exist: give the path of an .npz file")
    arrays = {}
    try:
        with open_archive(path) as archive:
            for member in archive.infolist():
                name = member.filename.removesuffix(".npy")
                array = _read_array(archive, member)
                if array.dtype.kind not in "SU" or name in text:
                    arrays[name] = array
    except OmniError:
        raise
    except Exception as error:  # a damaged or hostile archive can fail anywhere in its readers
        reason = " ".join(str(error).split())[:200] or type(error).__name__
        raise OmniError(f"{path} is not a readable .npz of plain arrays ({reason})") from None
    require_arrays(path, arrays, required)
    return arrays


def require_arrays(path: Path | str, arrays: dict[str, np.ndarray], names: Sequence[str]) -> None:
    """Check that all arrays of these names are there.

    Raises:
        OmniError: some are missing; it names the file.
    """
    if missing := [name for name in names if name not in arrays]:
        held = f"{', '.join(arrays)!r:.200}"
        raise OmniError(f"{path} lacks {', '.join(missing)} (it holds {held})")


def _read_array(archive: zipfile.ZipFile, member: zipfile.ZipInfo) -> np.ndarray:
    with archive.open(member) as file:
        version = np.lib.format.read_magic(file)
        header = np.lib.format.read_array_header_1_0
        if version != (1, 0):
            header = np.lib.format.read_array_header_2_0
        shape, _, dtype = header(file)
        held = member.file_size - file.tell()
    if dtype.kind not in "SU" and (dtype.kind not in "biuf" or dtype.itemsize > 8):
        raise ValueError(f"{member.filename} holds {dtype}, not numbers")
    if min(shape, default=0) < 0 or math.prod(shape) * dtype.itemsize != held:
        raise ValueError(f"{member.filename} promises {shape} {dtype} in {held} bytes")
    with archive.open(member) as file:
        return np.lib.format.read_array(file, allow_pickle=False)
