"""Write files so that a crash cannot damage them, verify checksums, and read untrusted JSON."""

import errno
import json
import os
import shutil
import stat
import tempfile
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from omni.errors import OmniError
from omni.runtime.limits import MAX_JSON_BYTES

__all__ = [
    "atomic_path",
    "describe_file",
    "file_crc32",
    "find_recorded",
    "format_bytes",
    "is_intact",
    "make_folder",
    "make_write_error",
    "read_json",
    "reject_folder",
    "record_path",
    "remove",
    "remove_others",
    "replace",
    "report_read_errors",
    "require_disk_space",
    "sync_folder",
    "write_atomic",
]


_DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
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


def remove_others(folder: Path, pattern: str, keep: Iterable[Path]) -> None:
    """Remove what matches `pattern` in a folder, except `keep`.

    A folder that is a symbolic link is left alone, since it may hold files that are not ours.
    """
    if not folder.is_symlink():
        for path in set(folder.glob(pattern)) - set(keep):
            remove(path)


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
        OmniError: The block or the renaming raised an `OSError`, as in a folder that is read-only,
            missing or full. A block that also reads must use `report_read_errors`.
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
    except OSError as error:
        raise make_write_error(path, error) from None
    finally:
        with suppress(OSError):
            remove(temporary)


def write_atomic(path: Path, data: bytes | memoryview) -> None:
    """Write a file so that readers see either the old or the new content, even after a crash.

    Raises:
        OmniError: The folder is read-only, missing or full. The old content is preserved.
    """
    with atomic_path(path) as temporary, open(temporary, "xb") as file:
        file.write(data)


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
    return OmniError(f"cannot write {path} ({error.strerror or error}): {advice}")


def report_read_errors[Item](items: Iterable[Item], *kinds: type[Exception]) -> Iterator[Item]:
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
        if not path.is_file() or path.stat().st_size > MAX_JSON_BYTES:
            return None
        return json.loads(path.read_text(encoding="utf-8"))
    except OSError, ValueError, RecursionError, MemoryError:
        return None


def file_crc32(path: Path) -> int:
    """Compute the CRC-32 of a file's content."""
    checksum = 0
    with open(path, "rb") as file:
        while block := file.read(_BLOCK_BYTES):
            checksum = zlib.crc32(block, checksum)
    return checksum


_checksums: dict[tuple, int] = {}
"""Checksums by path, inode, size and modification time."""


def describe_file(path: Path) -> dict[str, int] | None:
    """Return the size `bytes` and the checksum `crc32` of a regular file, or else None.

    The checksum is cached until the file changes.
    """
    try:
        status = path.stat()
        if not stat.S_ISREG(status.st_mode):
            return None
        version = path, status.st_ino, status.st_size, status.st_mtime_ns
        if version not in _checksums:
            _checksums[version] = file_crc32(path)
    except OSError, ValueError:
        return None
    return {"bytes": status.st_size, "crc32": _checksums[version]}


def is_intact(path: Path, size: int, crc32: int) -> bool:
    """Return whether a file has the given size in bytes and checksum."""
    with suppress(OSError, ValueError):
        if path.stat().st_size == size:  # a hostile file may be too large to read
            return describe_file(path) == {"bytes": size, "crc32": crc32}
    return False


def require_disk_space(folder: Path, num_bytes: int, purpose: str, advice: str) -> None:
    """Check for disk space, because writing to a memory map on a full disk kills the process.

    Args:
        folder: Folder to write to. It need not exist.
        num_bytes: Additional space that is needed.
        purpose: Subject of the error message, such as "the decoded video".
        advice: Remedy to suggest in the error message, besides freeing space.

    Raises:
        OmniError: Less space is free.
    """
    existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    free = shutil.disk_usage(existing).free
    if free < num_bytes:
        raise OmniError(
            f"not enough disk space: {purpose} needs {format_bytes(num_bytes)}, but only "
            f"{format_bytes(free)} are free in {existing}. Free up space, {advice}"
        )


def format_bytes(count: float) -> str:
    """Format a size in MB or GB.

    >>> format_bytes(2.5e6), format_bytes(3e8)
    ('2.5 MB', '0.3 GB')
    """
    return f"{count / 1e9:.1f} GB" if count >= 1e8 else f"{count / 1e6:.1f} MB"


def record_path(path: Path, folder: Path) -> str:
    """Express a path relative to a folder if possible, so that both can be moved together."""
    full = os.path.join(os.path.realpath(path.parent), path.name)
    try:
        return Path(os.path.relpath(full, os.path.realpath(folder))).as_posix()
    except ValueError:  # different drives on Windows
        return full


def find_recorded(recorded: object, folder: Path) -> Path:
    """Return the absolute path that an untrusted result of `record_path` stands for."""
    name = str(recorded).replace("\0", "")
    return Path(os.path.normpath(os.path.join(os.path.realpath(folder), name)))
