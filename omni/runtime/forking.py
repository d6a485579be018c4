"""Locks, thread pools and other state that a forked process must not take from its parent.

A fork copies the memory of all threads, but only the forking thread goes on. A lock that another
thread held would never be released, and a thread pool would wait for threads that do not exist.
"""

import os
import re
import threading
from collections.abc import Callable
from typing import NamedTuple

from omni.runtime.cgroups import read_system_file

__all__ = ["ForkSafeLock", "PerProcess", "is_forked"]

_FORKED_WITHOUT_EXEC = 0x40
"""`PF_FORKNOEXEC` among the flags of a Linux process; see proc_pid_stat(5)."""

_POOL_LIBRARIES = r"/(lib[gi]?omp|libtorch|libopencv|cv2)"
"""Files of the libraries whose thread pools omni uses: OpenMP, PyTorch and OpenCV."""

_IMPORTING_PROCESS = os.getpid()


class PerProcess[Value]:
    """A value that each process creates for itself, on first use.

    Args:
        create: Returns a new value. If threads call it at once, all get the first result.
    """

    def __init__(self, create: Callable[[], Value]):
        self._create = create
        self._values: dict[int, Value] = {}

    def get(self) -> Value:
        """Return the value of this process."""
        process = os.getpid()
        if process not in self._values:
            self._values.setdefault(process, self._create())
        return self._values[process]


class ForkSafeLock:
    """A lock between threads, for `with` blocks, that starts out free in a forked process.

    That process may find the work of a block half done, so a block must mark its result as valid
    only when it is complete.
    """

    def __init__(self) -> None:
        self._lock = PerProcess(threading.Lock)

    # As properties, these let `with` call the built-in methods directly. Ctrl-C could interrupt a
    # method written in Python, and leave the lock held.
    @property
    def __enter__(self) -> Callable[[], bool]:
        return self._lock.get().__enter__

    @property
    def __exit__(self) -> Callable[..., None]:
        return self._lock.get().__exit__


def is_forked() -> bool:
    """Return whether this process is a copy of a parent that may have had other threads.

    It then has the thread pools of the parent's libraries, but none of their threads. The forked
    worker of a `DataLoader` is such a copy, while that of a fork server usually is not.
    """
    return _is_forked.get()


def _examine_process() -> bool:
    is_copy = os.getpid() != _IMPORTING_PROCESS or _read_status("self").is_copy
    return is_copy and not _is_bare_fork_server(os.getppid())


def _is_bare_fork_server(process: int) -> bool:
    """Return whether a process is the fork server of Python, without a pool that omni uses.

    The server imports the main module, which may start pools, and from then on only forks. Its
    workers have its command line too, but they are copies.
    """
    status = _read_status(process)
    command = read_system_file(f"/proc/{process}/cmdline")
    if status.is_copy or "multiprocessing.forkserver" not in command:
        return False
    if status.threads == 1:
        return True
    libraries = read_system_file(f"/proc/{process}/maps")  # pandas, for one, starts threads too
    return bool(libraries) and not re.search(_POOL_LIBRARIES, libraries)


class _Status(NamedTuple):
    """Whether a process was forked without `exec`, and its number of threads, or 0 if unknown."""

    is_copy: bool = False
    threads: int = 0


def _read_status(process: int | str) -> _Status:
    """Read the status of a Linux process; see proc_pid_stat(5)."""
    fields = read_system_file(f"/proc/{process}/stat").rpartition(")")[2].split()
    if len(fields) < 18:
        return _Status()
    return _Status(bool(int(fields[6]) & _FORKED_WITHOUT_EXEC), int(fields[17]))


_is_forked = PerProcess(_examine_process)
