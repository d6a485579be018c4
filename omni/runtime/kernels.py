"""Compile loops over pixels and points to machine code with Numba.

Kernels do not check array bounds, so they clamp every index that derives from data. Numba refreshes
its cache only when a kernel's own file changes, so constants of other modules are passed as
arguments. Scalar loops compile much faster than array expressions. They are vectorized best if they
count from 0 over contiguous rows, with explicit casts that prevent promotion to 64 bits.
"""

import logging
import math
import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from itertools import pairwise
from typing import Any, cast

import numba
import numpy as np
from numba.core import event
from numba.core.compiler_lock import global_compiler_lock

from omni.runtime.pool import Cores, Lane, current_cores
from omni.runtime.tasks import wait_for
from omni.runtime.threads import count_cores

__all__ = ["as_input", "fma_kernel", "inline_kernel", "kernel", "reduction_kernel", "run_kernel"]

log = logging.getLogger(__name__)

WAKING_OPERATIONS = 2**12
"""Number of interpolations, or the like, that take as long as handing work to a thread."""

if hasattr(os, "register_at_fork"):
    # A fork waits while another thread compiles or loads a kernel. Otherwise, the child would
    # inherit Numba's lock in the held state, and a compiler in the middle of its work.
    os.register_at_fork(
        before=global_compiler_lock.acquire,
        after_in_parent=global_compiler_lock.release,
        after_in_child=global_compiler_lock.release,
    )


@cache
def _announce_compilation() -> None:
    """Say once why a first run seems to be stuck."""
    log.info("compiling kernels for this processor, which later runs reuse")


class _CompilationListener(event.Listener):
    def on_start(self, _: event.Event) -> None:
        _announce_compilation()

    def on_end(self, _: event.Event) -> None:
        pass


event.register("numba:compile", _CompilationListener())  # not sent for a cached kernel


def kernel[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a function on its first call. It releases the GIL and divides by zero like NumPy.

    The machine code is cached beside the source file, or else in the user's cache folder. If
    neither is writable, every process compiles it again.
    """
    return _compile(function, fastmath=False)


def fma_kernel[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a `kernel` that fuses each multiplication with its addition, as OpenCV does."""
    return _compile(function, fastmath={"contract"})


def reduction_kernel[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a `kernel` that may reorder its sums, which lets them be vectorized.

    It is inlined into the kernels that call it. Otherwise, the process that compiles them would
    run another copy of it than those that load the cache, with another order of the sums.
    """
    return _compile(function, fastmath={"reassoc", "contract", "nsz"}, forceinline=True)


def inline_kernel[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a small function into the kernels that call it, which saves passing its arrays.

    After changing it, delete the `__pycache__` folders of the other modules that call it.
    """
    return cast(Function, numba.njit(forceinline=True, error_model="numpy")(function))


def as_input(values: np.ndarray, dtype: type | None = None) -> np.ndarray:
    """Return a contiguous, read-only array, so that one compilation serves all callers."""
    view = np.ascontiguousarray(values, dtype).view()
    view.setflags(write=False)
    return view


def run_kernel(work: Callable[[int, int], Any], count: int, operations: int) -> None:
    """Call a kernel with the start and the stop of parts of `count` items, in parallel.

    This pays off for milliseconds of work. The results must not depend on the parts, whose number
    grows with those of the `operations` and of the idle cores.
    """
    cores = current_cores.get() or Cores(count_cores())
    parts = min(1 + cores.count_idle(), count, math.isqrt(operations // WAKING_OPERATIONS))
    if parts <= 1:
        work(0, count)
        return
    own, *others = pairwise(count * k // parts for k in range(parts + 1))
    lane = Lane(cores, parts)
    futures = [lane.submit(work, *bounds) for bounds in others]
    work(*own)
    for future in reversed(futures):  # the last ones are the likeliest not to have begun
        if error := wait_for(future):
            raise error


def _compile[Function: Callable[..., Any]](function: Function, **options: Any) -> Function:
    compiled: Any = numba.njit(nogil=True, error_model="numpy", **options)(function)
    if compiled is not function:  # NUMBA_DISABLE_JIT=1 runs kernels in Python, for debugging
        with suppress(RuntimeError):
            compiled.enable_caching()
    return cast(Function, compiled)
