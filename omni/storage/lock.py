"""Exclusive lock on a run folder.

`filelock` takes the operating system's lock on `RUN/lock`, which ends with its process, however
that ends. The empty file may remain, and means nothing.

Workers hold no lock, and can outlive a killed command, as Slurm jobs do. The holder therefore
writes a fencing token to `RUN/lock.owner`. `require_lock` checks it before a result is saved, so
that such a worker does not replace the results of the next command.
"""

import errno
import json
import logging
import os
import re
import secrets
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from pathlib import Path

import psutil
from filelock import BaseFileLock, FileLock, SoftFileLock, Timeout

from omni.errors import BusyError, OmniError
from omni.runtime.files import make_write_error, read_json, remove
from omni.runtime.forking import PerProcess
from omni.runtime.tasks import POLL_SECONDS, raise_if_canceled
from omni.storage.layout import RunPaths

__all__ = ["borrow_lock", "is_locked", "lock_run", "read_lock", "require_lock", "wait_for_turn"]

log = logging.getLogger(__name__)

WAIT_SECONDS = 0.1
"""Time to wait for the lock, because `is_locked` holds it for a moment."""

_NO_LOCKS_ERRNOS = errno.ENOSYS, errno.ENOLCK, errno.ENOTSUP, errno.EOPNOTSUPP
"""Errors of file systems without locks, such as Lustre without the mount option `flock`."""

_TEMPORARY_NAME = re.compile(r"\..+\.(\d{1,9})\.tmp(\.(?!txt$)\w+)?")
"""Matches the temporary files of `atomic_path` and captures the process ID. Text files are
excluded, because they may be the user's notes."""

_held_locks: PerProcess[dict[Path, dict]] = PerProcess(dict)
"""Owner record of each lock held by this process, by resolved folder."""

_own_locks: ContextVar[tuple[dict, ...]] = ContextVar("own_locks", default=())
"""Those of them that the current thread has taken, or the one that has started its task."""


@contextmanager
def lock_run(run: Path, wait: float = WAIT_SECONDS) -> Iterator[None]:
    """Lock a run folder, creating it if necessary. It is reentrant for a thread and its tasks.

    Raises:
        BusyError: Another process or thread still holds the lock after `wait` seconds.
        OmniError: The folder is not writable.
    """
    folder = run.resolve()
    held = _held_locks.get()
    if held.get(folder) in _own_locks.get():
        yield
        return
    paths = RunPaths(folder)
    with ExitStack() as stack:
        try:
            folder.mkdir(parents=True, exist_ok=True)
            lock = _acquire(paths.lock, wait)
            stack.callback(lock.release)
            owner = stack.enter_context(_record_owner(paths))
        except Timeout:
            raise BusyError(
                f"run folder {folder} is in use by {_describe_owner(paths)}: wait for that "
                "process, or use another run folder"
            ) from None
        except OSError as error:
            raise make_write_error(run, error) from None
        held[folder] = owner
        stack.callback(held.pop, folder)
        stack.callback(_own_locks.reset, _own_locks.set((*_own_locks.get(), owner)))
        _remove_orphaned_files(paths)
        yield


@contextmanager
def wait_for_turn(run: Path) -> Iterator[None]:
    """Admit one reader at a time to a block that computes a missing result; the others wait.

    The block must check whether the result is still missing, and call `lock_run` before it writes.
    Readers do not wait at that lock itself: a command can hold it for hours, and its holder may be
    waiting for the reader.

    Raises:
        OmniError: The folder is not writable.
    """
    lock = None
    has_waited = False
    while lock is None:
        raise_if_canceled()
        try:
            run.mkdir(parents=True, exist_ok=True)
            lock = _acquire(RunPaths(run.resolve()).queue_lock, POLL_SECONDS)
        except Timeout:
            if not has_waited:
                log.info("waiting for another query, which computes a missing result of %s", run)
            has_waited = True
        except OSError as error:
            raise make_write_error(run, error) from None
    try:
        yield
    finally:
        lock.release()


def is_locked(run: Path) -> bool:
    """Return whether a process holds the lock of a run folder.

    Testing the lock needs write access. Without it, a killed owner still counts.
    """
    paths = RunPaths(run)
    if not paths.lock_owner.exists():
        return False
    try:
        _acquire(paths.lock, timeout=0).release()
    except OSError:  # includes `Timeout`
        return True
    return False


def read_lock(run: Path) -> dict | None:
    """Return the owner record of this process's lock on a run folder, or None if it has none."""
    return _held_locks.get().get(run.resolve())


@contextmanager
def borrow_lock(run: Path, owner: dict | None) -> Iterator[None]:
    """Make `require_lock` check the lock of a worker's parent process; see `read_lock`."""
    folder = run.resolve()
    held = _held_locks.get()
    if owner is None or folder in held:
        yield
        return
    held[folder] = owner
    try:
        yield
    finally:
        del held[folder]


def require_lock(run: Path) -> None:
    """Verify, before writing to a run folder, that it still belongs to this process's command.

    Does nothing if this process has neither locked the folder nor borrowed its lock.

    Raises:
        OmniError: The command has released the lock, or another one has taken it.
    """
    paths = RunPaths(run)
    owner = read_lock(run)
    if owner is not None and _is_lost(paths.lock_owner, owner):
        raise OmniError(
            f"{run} was taken over by {_describe_owner(paths)}, so nothing was written: wait for "
            "that process, then run the same command again"
        )


def _acquire(path: Path, timeout: float) -> BaseFileLock:
    """Return the acquired lock; raise `Timeout` if it is still held after `timeout` seconds."""
    # The built-in fallback covers only ENOSYS, and takes a remaining `lock` for a held one.
    lock: BaseFileLock = FileLock(path, fallback_to_soft=False)
    try:
        lock.acquire(timeout)
    except OSError as error:
        if error.errno not in _NO_LOCKS_ERRNOS:
            raise
        soft_path = path.with_name(f"{path.name}.soft")
        _warn_of_soft_lock(soft_path.name)
        lock = SoftFileLock(soft_path)
        lock.acquire(timeout)
    return lock


@cache  # once per process
def _warn_of_soft_lock(name: str) -> None:
    log.warning(
        "this file system has no locks: if a folder stays in use after its command was killed, "
        "delete the file %s in it",
        name,
    )


@contextmanager
def _record_owner(paths: RunPaths) -> Iterator[dict]:
    """Name this process as the owner, in a separate file: Windows cannot read a locked one."""
    owner = {"host": socket.gethostname(), "pid": os.getpid(), "token": secrets.token_hex(8)}
    remove(paths.lock_owner)  # never write through an existing link
    paths.lock_owner.write_text(json.dumps(owner), encoding="utf-8")
    try:
        yield owner
    finally:
        if read_json(paths.lock_owner) == owner:
            with suppress(OSError):
                remove(paths.lock_owner)


def _is_lost(path: Path, owner: dict) -> bool:
    """Return whether the record was removed or replaced. An I/O error does not count as a loss."""
    try:
        return not path.is_file() or path.read_bytes() != json.dumps(owner).encode()
    except OSError:
        return False


def _describe_owner(paths: RunPaths) -> str:
    owner = read_json(paths.lock_owner)
    if not isinstance(owner, dict):
        return "another process"
    pid = str(owner.get("pid", "?"))[:80]
    host = str(owner.get("host", "?"))[:80]
    return f"process {pid} on {host}"


def _remove_orphaned_files(paths: RunPaths) -> None:
    """Remove the temporary files of processes that no longer exist."""
    for folder in (paths.folder, paths.store, paths.long_tracks, *paths.spans.glob("*/store")):
        for path in folder.glob(".*"):
            match = _TEMPORARY_NAME.fullmatch(path.name)
            if match and not psutil.pid_exists(int(match[1])):
                with suppress(OSError):
                    remove(path)
