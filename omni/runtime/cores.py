"""How many cores this process can use."""

import math
import os
from functools import cache

from omni.runtime.cgroups import iter_cgroups, read_system_file

__all__ = ["count_usable_cores", "is_forked"]

_FORKED_WITHOUT_EXEC = 0x40
"""`PF_FORKNOEXEC` among the flags of a Linux process; see proc_pid_stat(5)."""

_IMPORTING_PROCESS = os.getpid()


def count_usable_cores() -> int:
    """Count the cores that this process's affinity and its container's quota allow."""
    get_affinity = getattr(os, "sched_getaffinity", None)
    cores = len(get_affinity(0)) if get_affinity else os.cpu_count() or 1
    return min([cores, *_read_quotas()])


def is_forked() -> bool:
    """Return whether this process is a copy of its parent, as the worker of a `DataLoader` is.

    It then has the thread pools of the parent's libraries, but none of their threads.
    """
    return os.getpid() != _IMPORTING_PROCESS or _was_forked_before_import()


@cache
def _was_forked_before_import() -> bool:
    fields = read_system_file("/proc/self/stat").rpartition(")")[2].split()
    return len(fields) > 6 and bool(int(fields[6]) & _FORKED_WITHOUT_EXEC)


@cache
def _read_quotas() -> list[int]:
    """List the limits on processor time of this process's cgroups, rounded up to whole cores."""
    quotas = []
    for version, folder in iter_cgroups("cpu"):
        names = ["cpu.max"] if version == 2 else ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        quota, _, period = " ".join(read_system_file(folder / n) for n in names).partition(" ")
        if quota.isdecimal() and period.isdecimal():  # no limit is "max" or -1
            quotas.append(math.ceil(int(quota) / int(period)))
    return quotas
