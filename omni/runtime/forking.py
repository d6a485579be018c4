"""Locks, thread pools and other state that a forked process must not take from its parent.

A fork copies the memory of all threads, but only the forking thread goes on. A lock that another
thread held would never be released, and a thread pool would wait for threads that do not exist.
"""

import os
import threading
from collections.abc import Callable
from functools import cache

from omni.runtime.cgroups import read_system_file

__all__ = ["ForkSafeLock", "PerProcess", "is_forked"]

_FORKED_WITHOUT_EXEC = 0x40
"""`PF_FORKNOEXEC` among the flags of a Linux process; see proc_pid_stat(5)."""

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
    """Return whether this process is a copy of its parent, as the worker of a `DataLoader` is.

    It then has the thread pools of the parent's libraries, but none of their threads.
    """
    return os.getpid() != _IMPORTING_PROCESS or _was_forked_before_import()


@cache
def _was_forked_before_import() -> bool:
    fields = read_system_file("/proc/self/stat").rpartition(")")[2].split()
    return len(fields) > 6 and bool(int(fields[6]) & _FORKED_WITHOUT_EXEC)
