"""Exclusive lock on a run folder, including across machines that share a file system.

`RUN/lock` records the owner's host, process ID and start time, and a unique token. On the owner's
machine, the lock is stale as soon as the process has exited. From another machine or container, or
after a reboot, it is stale if the owner's heartbeat (touching the file) stops. Clocks of different
machines are never compared, so clock skew is harmless.

An owner whose lock was taken over while it was suspended is interrupted at its next heartbeat.
Until then, `require_lock` prevents it from writing.

`filelock.SoftFileLease` (4.2) has a similar design, but would leave runs locked after a crash: it
never reclaims an empty lock file, and on Linux its takeover needs an atomic name exchange, which
NFS and SMB lack.
"""

import _thread
import json
import logging
import os
import re
import secrets
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from omni.errors import BusyError, OmniError
from omni.runtime.files import make_write_error, read_json, remove, replace
from omni.storage.layout import RunPaths

__all__ = ["borrow_lock", "lock_run", "read_lock", "require_lock"]

log = logging.getLogger(__name__)

HEARTBEAT_SECONDS = 5.0
"""Interval at which the owner touches the lock file."""
STALE_AFTER_SECONDS = 60.0
"""Time without a heartbeat after which the lock of another machine is taken over."""
TAKEOVER_DELAY_SECONDS = 0.2
"""Delay before a takeover is verified. Of two simultaneous takeovers, the last writer wins."""
CLOCK_TOLERANCE_SECONDS = 5.0
"""Tolerance for comparing boot and process start times, which shift with clock corrections."""

_TEMPORARY_NAME = re.compile(r"\..+\.(\d+)\.tmp(\.(?!txt$)\w+)?")
"""Matches the temporary files of `atomic_path` and captures the process ID. Text files are
excluded, because they may be the user's notes."""

_held_locks: dict[Path, tuple[int, dict]] = {}
"""Thread ID and owner record of each lock held by this process, by resolved folder."""


@contextmanager
def lock_run(run: Path, wait_for_heartbeat: bool = True) -> Iterator[None]:
    """Lock a run folder, creating it if necessary. The lock is reentrant within a thread.

    Args:
        run: Folder to lock.
        wait_for_heartbeat: Whether to wait up to `STALE_AFTER_SECONDS` to determine if another
            machine's lock is stale. If False, such a lock counts as held.

    Raises:
        BusyError: Another process or thread holds the lock.
        OmniError: The folder is not writable.
    """
    folder, thread = run.resolve(), threading.get_ident()
    if folder in _held_locks and _held_locks[folder][0] == thread:
        yield
        return
    path, owner = RunPaths(folder).lock, _make_owner_record()
    try:
        folder.mkdir(parents=True, exist_ok=True)
        _acquire(path, owner, wait_for_heartbeat)
    except OSError as error:
        raise make_write_error(run, error) from None
    _held_locks[folder] = thread, owner
    stop = threading.Event()
    heartbeat_thread = threading.Thread(
        target=_send_heartbeats, args=(path, owner, stop), daemon=True
    )
    try:
        _remove_orphaned_files(folder)
        heartbeat_thread.start()
        yield
    finally:
        stop.set()
        if heartbeat_thread.is_alive():
            heartbeat_thread.join()
        del _held_locks[folder]
        if read_json(path) == owner:
            with suppress(OSError):
                remove(path)


def read_lock(run: Path) -> dict | None:
    """Return the owner record of this process's lock on a run folder, or None if it has none."""
    return _held_locks.get(run.resolve(), (0, None))[1]


@contextmanager
def borrow_lock(run: Path, owner: dict | None) -> Iterator[None]:
    """Make `require_lock` check the lock of a worker's parent process; see `read_lock`."""
    folder = run.resolve()
    if owner is None or folder in _held_locks:
        yield
        return
    _held_locks[folder] = 0, owner
    try:
        yield
    finally:
        del _held_locks[folder]


def is_locked(run: Path) -> bool:
    """Return whether a run folder is locked, without waiting for a heartbeat.

    A lock left by a dead process on this machine does not count.
    """
    path = RunPaths(run).lock
    return path.exists() and not _is_stale(path, read_json(path), wait_for_heartbeat=False)


def require_lock(run: Path) -> None:
    """Verify, before writing to a run folder, that this process has not lost its lock.

    Does nothing if this process did not lock the folder.

    Raises:
        OmniError: The lock was removed or taken over.
    """
    folder = run.resolve()
    if folder in _held_locks and _is_lost(RunPaths(folder).lock, _held_locks[folder][1]):
        raise OmniError(
            f"{run} was taken over by {_describe_owner(read_json(folder / 'lock'))} while this "
            "process was suspended: nothing was written; wait for the other process, then run the "
            "same command again"
        )


def _acquire(path: Path, own_record: dict[str, Any], wait_for_heartbeat: bool) -> None:
    """Create the lock file or take over a stale one; raise `BusyError` if it is held."""
    while not _try_create(path, own_record):
        heartbeat, owner = _read_heartbeat(path), read_json(path)
        if not _is_stale(path, owner, wait_for_heartbeat):
            raise BusyError(
                f"run folder {path.parent} is in use by {_describe_owner(owner)}: wait for that "
                "process, or "
                f"choose another folder with -o (if that process no longer exists, delete {path})"
            )
        if _read_heartbeat(path) != heartbeat or not os.path.lexists(path):
            continue  # it was released, or another process took it over first
        log.warning(
            "%s was left by %s, which has stopped: taking over", path, _describe_owner(owner)
        )
        # One rename, so that the lock is never missing in between.
        temporary = path.with_name(f".lock.{own_record['token']}.{os.getpid()}.tmp")
        temporary.write_text(json.dumps(own_record), encoding="utf-8")
        replace(temporary, path)
        time.sleep(TAKEOVER_DELAY_SECONDS)
        if read_json(path) == own_record:
            return


def _try_create(path: Path, own_record: dict[str, Any]) -> bool:
    """Create the lock file exclusively; return False if it already exists."""
    try:
        file = open(path, "x", encoding="utf-8")
    except FileExistsError:
        return False
    try:
        with file:
            file.write(json.dumps(own_record))
    except OSError:  # a full disk must not leave a lock without an owner
        path.unlink()
        raise
    return True


def _make_owner_record() -> dict[str, Any]:
    """Return the content of a new lock file for this process."""
    return {
        "host": socket.gethostname(),
        "kernel": _pid_namespace(),
        "booted": psutil.boot_time(),
        "pid": os.getpid(),
        "started": _process_start_time(os.getpid()),
        "token": secrets.token_hex(8),
    }


def _is_lost(path: Path, own_record: dict[str, Any]) -> bool:
    """Return whether the lock was removed or replaced. An I/O error does not count as a loss."""
    try:
        return not path.is_file() or json.loads(path.read_text(encoding="utf-8")) != own_record
    except OSError:
        return False
    except (ValueError, RecursionError):
        return True


def _describe_owner(owner: Any) -> str:
    if not isinstance(owner, dict):
        return "an unknown process"
    pid, host = (str(owner.get(key, "?"))[:80] for key in ("pid", "host"))
    return f"process {pid} on {host}"


def _is_stale(path: Path, owner: Any, wait_for_heartbeat: bool) -> bool:
    """Return whether a local owner has exited, or a remote owner's heartbeat has stopped."""
    if isinstance(owner, dict) and _is_local(owner):
        started = _process_start_time(owner.get("pid"))
        # A different start time means that the process ID was reused.
        return started is None or not _times_match(owner.get("started"), started)
    if not wait_for_heartbeat:
        return False
    log.info("%s is held by %s: checking whether it is still running", path, _describe_owner(owner))
    before, deadline = _read_heartbeat(path), time.monotonic() + STALE_AFTER_SECONDS
    while time.monotonic() < deadline:
        time.sleep(min(1.0, STALE_AFTER_SECONDS / 20))
        if _read_heartbeat(path) != before:
            return False
    return True


def _read_heartbeat(path: Path) -> tuple[int, int, int] | None:
    """Return a value that changes whenever the lock file is touched, replaced or removed."""
    try:
        # Opening makes network file systems query the server, not their cache; a pipe would block.
        descriptor = os.open(path, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))
    except OSError:
        return None
    try:
        status = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    return status.st_mtime_ns, status.st_ino, status.st_size


def _send_heartbeats(path: Path, own_record: dict[str, Any], stop: threading.Event) -> None:
    """Touch the lock until `stop` is set; interrupt the main thread if the lock is lost."""
    while not stop.wait(HEARTBEAT_SECONDS):
        if _is_lost(path, own_record):
            log.error("%s was taken over by another process: stopping", path)
            _thread.interrupt_main()
            return
        with suppress(OSError):
            os.utime(path)


def _remove_orphaned_files(run: Path) -> None:
    """Remove the temporary files of processes that no longer exist."""
    for folder in (run, RunPaths(run).store, RunPaths(run).long_tracks):
        for path in folder.glob(".*"):
            match = _TEMPORARY_NAME.fullmatch(path.name)
            if match and _process_start_time(int(match[1])) is None:
                with suppress(OSError):
                    remove(path)


def _is_local(owner: dict[str, Any]) -> bool:
    """Return whether the owner's process ID can be looked up from this process."""
    if owner.get("kernel") != _pid_namespace():
        return False
    same_host = owner.get("host") == socket.gethostname()
    return _pid_namespace() != "" or (
        same_host and _times_match(owner.get("booted"), psutil.boot_time())
    )


def _times_match(recorded: Any, actual: float) -> bool:
    return type(recorded) is float and abs(recorded - actual) < CLOCK_TOLERANCE_SECONDS


def _pid_namespace() -> str:
    """Identify the current boot and PID namespace on Linux; return an empty string elsewhere."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
        return f"{boot} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return ""


def _process_start_time(pid: Any) -> float | None:
    """Return a process's start time in seconds since boot, or None if it is dead or a zombie."""
    if type(pid) is not int or pid < 0:
        return None
    try:
        process = psutil.Process(pid)
        is_zombie = process.status() == psutil.STATUS_ZOMBIE
        return None if is_zombie else process.create_time() - psutil.boot_time()
    except psutil.NoSuchProcess:
        return None
