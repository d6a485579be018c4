"""Memory availability checks and detection of out-of-memory errors.

`omni --help` imports this module, so its functions import the libraries that they need.
"""

import gc
import mmap
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from omni.errors import OmniError
from omni.runtime.cgroups import iter_cgroups, read_system_file

if TYPE_CHECKING:
    import numpy as np

__all__ = [
    "available_memory",
    "is_out_of_memory",
    "release_pages",
    "require_memory",
    "pause_garbage_collection",
    "retain_freed_memory",
]

_M_TRIM_THRESHOLD = -1
"""Parameter of mallopt(3): the free memory at the top of the heap above which it is released."""

_M_MMAP_THRESHOLD = -3
"""Parameter of mallopt(3): the size from which a block gets a memory map of its own."""

_CGROUP_FILES = {
    1: ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
    2: ("memory.max", "memory.current", ""),
}
"""The files of the limit and of the usage, and the prefix of the statistics, by cgroup version."""

_OUT_OF_MEMORY_PATTERN = re.compile(
    "DefaultCPUAllocator|CUDA error: out of memory|ALLOC_FAILED|Insufficient memory"
    "|MPS backend out of memory|can't start new thread|could not (create|execute) a primitive$"
)
"""Matches the out-of-memory messages of PyTorch, its GPU libraries, OpenCV, Python and oneDNN."""


def available_memory() -> int:
    """Return the available memory in bytes, respecting container (cgroup) limits.

    The page cache counts as available, because the system can reclaim it.
    """
    import psutil

    return min([psutil.virtual_memory().available, *_iter_cgroup_headroom()])


def release_pages(arrays: Iterable[np.ndarray]) -> None:
    """Release the resident pages of memory-mapped arrays; they are reloaded on access.

    Otherwise every page ever touched counts toward this process's memory. Copy-on-write changes are
    discarded.
    """
    for array in arrays:
        mapped = getattr(array, "_mmap", None)
        if mapped is not None and hasattr(mmap, "MADV_DONTNEED"):
            mapped.madvise(mmap.MADV_DONTNEED)


@contextmanager
def pause_garbage_collection() -> Iterator[None]:
    """Suspend the cyclic collector while a large library is imported, which it slows by a fifth."""
    was_enabled = gc.isenabled()
    num_modules = len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if len(sys.modules) > num_modules and not gc.get_freeze_count():  # counting is slow
            # This moves the new objects to the oldest generation, which saves two passes over them.
            gc.freeze()
            gc.unfreeze()
        if was_enabled:
            gc.enable()


def retain_freed_memory() -> None:
    """Make glibc reuse freed blocks of up to 32 MB, and keep up to 256 MB at the top of the heap.

    By default, it returns the temporary tensors of each training step to the system, and the next
    step pays for page faults. This affects the whole process, so only the command line calls it.
    """
    import ctypes

    if sys.platform == "linux" and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):
        mallopt(_M_MMAP_THRESHOLD, 32 << 20)
        mallopt(_M_TRIM_THRESHOLD, 256 << 20)


def _iter_cgroup_headroom() -> Iterator[int]:
    """Yield the bytes left under the memory limit of this process's cgroup and each ancestor."""
    for version, folder in iter_cgroups("memory"):
        limit_file, usage_file, prefix = _CGROUP_FILES[version]
        limit = read_system_file(folder / limit_file)
        usage = read_system_file(folder / usage_file)
        # Version 1 writes a huge number for no limit. Its statistics take milliseconds to read.
        if limit.isdecimal() and usage.isdecimal() and int(limit) < 2**60:
            rows = map(str.split, read_system_file(folder / "memory.stat").splitlines())
            cache_keys = (f"{prefix}inactive_file", f"{prefix}active_file")
            reclaimable = sum(int(row[1]) for row in rows if row[0] in cache_keys)
            yield max(0, int(limit) - max(0, int(usage) - reclaimable))


def require_memory(num_bytes: int, purpose: str, advice: str) -> None:
    """Check that enough memory is available before allocating it.

    Args:
        num_bytes: Size of the planned allocation.
        purpose: Subject of the error message, such as "unpacking tracks.npz".
        advice: Remedy to suggest in the error message.

    Raises:
        OmniError: Less memory is available.
    """
    available = available_memory()
    if num_bytes > available:
        raise OmniError(
            f"{purpose} needs {num_bytes / 1e9:.1f} GB of memory, but only "
            f"{available / 1e9:.1f} GB are available: {advice}"
        )


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether an exception from NumPy, OpenCV or PyTorch reports a failed allocation."""
    from_library = isinstance(error, RuntimeError) or type(error).__module__ == "cv2"
    return (
        isinstance(error, MemoryError)
        or type(error).__name__ == "OutOfMemoryError"
        or (from_library and _OUT_OF_MEMORY_PATTERN.search(str(error)) is not None)
    )
