"""One process per run folder, also where several machines share the disk.

`RUN/lock` names its owner: machine, process and when that process started, and a token that no two
locks share. On the owner's own machine a lock is stale when that process is gone. Seen from any
other machine, or container, or after the machine was started anew, it is stale when its heartbeat
stands still: the owner touches the file every `HEARTBEAT_SECONDS` seconds, and a waiting process watches for a
change during `STALE_AFTER_SECONDS` seconds of its own clock. No clocks of two machines are ever compared, so
that wrong or changing ones do no harm.

An owner that was suspended for so long that its lock was taken over finds another token, or no
lock: it stops, and `require_lock` keeps it from writing until it does.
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

__all__ = ["lock_run", "require_lock"]

log = logging.getLogger(__name__)

HEARTBEAT_SECONDS = 5.0
STALE_AFTER_SECONDS = 60.0
TAKEOVER_DELAY_SECONDS = 0.2
"""Seconds after taking over a stale lock until it is read again: of two processes that take it over
at once, the last to write owns it."""
SLACK = 5.0
"""Seconds by which the time of a boot may seem to change, since clocks are corrected."""

_TEMPORARY = re.compile(r"\..+\.(\d+)\.tmp(\.(?!txt$)\w+)?")
"""Names of files that are being written, with the process, as `omni.runtime.files.atomic_path` gives them.
Text files are left alone: they may be notes of a person."""

_held: dict[Path, tuple[int, dict]] = {}
"""Resolved folder to the thread that holds it and the content of its lock."""


@contextmanager
def lock_run(run: Path, patient: bool = True) -> Iterator[None]:
    """Hold the run folder, made where missing; inside another such block of the thread, do nothing.

    Args:
        run: the run folder.
        patient: whether to watch the heartbeat of a lock that another machine holds.

    Raises:
        BusyError: another process or thread holds it.
        OmniError: it cannot be written.
    """
    folder, thread = run.resolve(), threading.get_ident()
    if folder in _held and _held[folder][0] == thread:
        yield
        return
    path, owner = RunPaths(folder).lock, _make_owner_record()
    try:
        folder.mkdir(parents=True, exist_ok=True)
        _acquire(path, owner, patient)
    except OSError as error:
        raise make_write_error(run, error) from None
    _held[folder] = thread, owner
    stop = threading.Event()
    beat = threading.Thread(target=_keep, args=(path, owner, stop), daemon=True)
    try:
        _sweep(folder)
        beat.start()
        yield
    finally:
        stop.set()
        if beat.is_alive():
            beat.join()
        del _held[folder]
        if read_json(path) == owner:
            with suppress(OSError):
                remove(path)


def is_locked(run: Path) -> bool:
    """Whether a process works in a run folder, as far as can be told at once.

    What a killed process of this machine left does not count.
    """
    path = RunPaths(run).lock
    return path.exists() and not _is_stale(path, read_json(path), patient=False)


def require_lock(run: Path) -> None:
    """Check, before replacing a file of a run folder, that this process still owns it.

    Raises:
        OmniError: this process locked the folder and lost it. Without a lock nothing is checked.
    """
    folder = run.resolve()
    if folder in _held and _is_lost(RunPaths(folder).lock, _held[folder][1]):
        raise OmniError(
            f"{run} was taken over by {_describe(read_json(folder / 'lock'))} while this process "
            "slept: nothing was written; wait for the other one, then run the same command again"
        )


def _acquire(path: Path, ours: dict[str, Any], patient: bool) -> None:
    while not _create(path, ours):
        pulse, owner = _pulse(path), read_json(path)
        if not _is_stale(path, owner, patient):
            raise BusyError(
                f"run folder {path.parent} is in use by {_describe(owner)}: wait for it, or choose "
                f"another folder with -o (if it is certainly gone, delete {path})"
            )
        if _pulse(path) != pulse or not os.path.lexists(path):
            continue  # it was released, or another process took it over first
        log.warning("%s was left by %s, which is gone: taking over", path, _describe(owner))
        # One rename, so that the lock is never missing in between.
        temporary = path.with_name(f".lock.{ours['token']}.{os.getpid()}.tmp")
        temporary.write_text(json.dumps(ours), encoding="utf-8")
        replace(temporary, path)
        time.sleep(TAKEOVER_DELAY_SECONDS)
        if read_json(path) == ours:
            return


def _create(path: Path, ours: dict[str, Any]) -> bool:
    try:
        file = open(path, "x", encoding="utf-8")
    except FileExistsError:
        return False
    try:
        with file:
            file.write(json.dumps(ours))
    except OSError:  # a full disk must not leave a lock without an owner
        path.unlink()
        raise
    return True


def _make_owner_record() -> dict[str, Any]:
    """The content of a new lock of this process."""
    return {
        "host": socket.gethostname(),
        "kernel": _kernel(),
        "booted": psutil.boot_time(),
        "pid": os.getpid(),
        "started": _started(os.getpid()),
        "token": secrets.token_hex(8),
    }


def _is_lost(path: Path, ours: dict[str, Any]) -> bool:
    """Whether a lock is gone or another's; False while the disk cannot be read."""
    try:
        return not path.is_file() or json.loads(path.read_text(encoding="utf-8")) != ours
    except OSError:
        return False
    except (ValueError, RecursionError):
        return True


def _describe(owner: Any) -> str:
    if not isinstance(owner, dict):
        return "an unknown process"
    pid, host = (str(owner.get(key, "?"))[:80] for key in ("pid", "host"))
    return f"process {pid} on {host}"


def _is_stale(path: Path, owner: Any, patient: bool) -> bool:
    if isinstance(owner, dict) and _is_here(owner):
        started, noted = _started(owner.get("pid")), owner.get("started")
        # Earlier versions noted a text: then it counts alone that there is such a process.
        return started is None or (type(noted) is float and not _near(noted, started))
    if not patient:
        return False
    log.info("%s is held by %s: watching its heartbeat", path, _describe(owner))
    before, deadline = _pulse(path), time.monotonic() + STALE_AFTER_SECONDS
    while time.monotonic() < deadline:
        time.sleep(min(1.0, STALE_AFTER_SECONDS / 20))
        if _pulse(path) != before:
            return False
    return True


def _pulse(path: Path) -> tuple[int, int, int] | None:
    """Changes whenever the owner touches, replaces or removes the lock."""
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


def _keep(path: Path, ours: dict[str, Any], stop: threading.Event) -> None:
    """Touch the lock until `stop` is set; interrupt the process when another one took it over."""
    while not stop.wait(HEARTBEAT_SECONDS):
        if _is_lost(path, ours):
            log.error("%s was taken over by another process: stopping", path)
            _thread.interrupt_main()
            return
        with suppress(OSError):
            os.utime(path)


def _sweep(run: Path) -> None:
    """Remove temporary files of ours that a killed process left."""
    for folder in (run, RunPaths(run).store):
        for path in folder.glob(".*"):
            ours = _TEMPORARY.fullmatch(path.name)
            if ours and _started(int(ours[1])) is None:
                with suppress(OSError):
                    remove(path)


def _is_here(owner: dict[str, Any]) -> bool:
    """Whether the process number in a lock means the same process to us."""
    if owner.get("kernel") != _kernel():
        return False
    same = owner.get("host") == socket.gethostname()
    return _kernel() != "" or (same and _near(owner.get("booted"), psutil.boot_time()))


def _near(noted: Any, time: float) -> bool:
    return type(noted) is float and abs(noted - time) < SLACK


def _kernel() -> str:
    """Names the space in which a process number means something: boot and pid namespace.

    Empty where the system is not Linux: there the host and the time of its boot have to do.
    """
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
        return f"{boot} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return ""


def _started(pid: Any) -> float | None:
    """When a process started, in seconds since boot, which no clock changes; None where it is gone.

    A killed process whose parent has not asked for its end (a zombie) is gone as well.
    """
    if type(pid) is not int or pid < 0:
        return None
    try:
        process = psutil.Process(pid)
        gone = process.status() == psutil.STATUS_ZOMBIE
        return None if gone else process.create_time() - psutil.boot_time()
    except psutil.NoSuchProcess:
        return None
