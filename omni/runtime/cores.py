"""How many cores this process can use."""

import math
import os
from functools import cache

from omni.runtime.cgroups import iter_cgroups, read_system_file

__all__ = ["count_usable_cores"]


def count_usable_cores() -> int:
    """Count the cores that this process's affinity and its container's quota allow."""
    return min([os.process_cpu_count() or 1, *_read_quotas()])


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
