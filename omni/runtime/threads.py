"""Thread-level parallelism for independent tasks, with results that do not depend on the cores.

NumPy, OpenCV, PyTorch and the kernels release the GIL, so tasks run in parallel. Within a task,
PyTorch and OpenCV use one thread, because their rounding depends on the number of threads.

All tasks of a call, and those that they start, share its cores; see `omni.runtime.pool`.
"""

import os
import sys
import threading
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator, Sized
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from itertools import batched
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from omni.runtime.forking import ForkSafeLock, is_forked
from omni.runtime.memory import available_memory
from omni.runtime.pool import Cores, Lane, current_cores, is_pool_thread
from omni.runtime.tasks import map_tasks, raise_if_canceled

if TYPE_CHECKING:
    import torch

__all__ = [
    "LockedMemo",
    "as_task",
    "chunk_slices",
    "count_cores",
    "count_network_threads",
    "count_threads",
    "limit_cores",
    "locked_cache",
    "locked_property",
    "map_in_order",
    "map_on_device",
    "no_background_tasks",
    "open_lane",
    "run_in_slices",
    "run_tasks",
    "set_torch_threads",
    "single_threaded_opencv",
    "torch_threads",
]

MIN_ITEMS_PER_THREAD = 256
"""With fewer items per thread, contention for the GIL outweighs the gain from parallelism."""

NETWORK_THREAD_BYTES = 256 << 20
"""Memory of a thread that runs SAM 2 or DINOv2 on one frame."""

_may_work_ahead = ContextVar("may_work_ahead", default=True)
_opencv_lock = threading.RLock()  # a forked process never takes it
_opencv_limits: list[int] = []
"""OpenCV's thread count before each open `single_threaded_opencv` block."""


class locked_property[Value]:
    """Like `functools.cached_property`, but other threads wait while one computes the value."""

    def __init__(self, compute: Callable[[Any], Value]):
        self._compute = compute
        self.__doc__ = compute.__doc__
        # An instance that held its own lock could not be copied or pickled.
        self._locks: WeakKeyDictionary[object, ForkSafeLock] = WeakKeyDictionary()

    def __get__(self, instance: object, owner: type | None = None) -> Value:
        """Compute the value and store it in the instance, where later lookups find it."""
        if instance is None:
            return self  # type: ignore[return-value]
        name = self._compute.__name__
        values = vars(instance)
        with self._locks.setdefault(instance, ForkSafeLock()):
            if name not in values:
                values[name] = self._compute(instance)
        return values[name]


class LockedMemo:
    """Values that are each computed once, while other threads that need the same one wait."""

    def __init__(self) -> None:
        self._values: dict[Hashable, Any] = {}
        self._locks: dict[Hashable, ForkSafeLock] = {}

    def get[Value](self, key: Hashable, compute: Callable[[], Value]) -> Value:
        """Return the value of a key, which is computed if it is missing."""
        values = self._values
        if key not in values:
            with self._locks.setdefault(key, ForkSafeLock()):
                if key not in values:
                    values[key] = compute()
        return values[key]

    def peek(self, key: Hashable) -> Any:
        """Return the value of a key, or None if it is missing."""
        return self._values.get(key)

    def list_keys(self, value: object) -> list[Hashable]:
        """List the keys that have a value, such as None."""
        return [key for key, own in self._values.copy().items() if own is value]

    def put(self, key: Hashable, value: object) -> None:
        """Set the value of a key."""
        self._values[key] = value

    def forget(self, key: Hashable) -> None:
        """Free the value of a key that no thread is asking for, if there is one."""
        self._values.pop(key, None)
        self._locks.pop(key, None)

    def clear(self) -> None:
        """Free all values."""
        self._values = {}
        self._locks = {}


def locked_cache[Value](function: Callable[..., Value], size: int) -> Callable[..., Value]:
    """Return an `lru_cache` of a function, whose threads wait for a value that one computes."""
    guard = ForkSafeLock()

    @lru_cache(size)
    def get_entry(key: Any) -> tuple[ForkSafeLock, list[Value]]:
        return ForkSafeLock(), []

    def look_up(*key: Any) -> Value:
        with guard:
            lock, values = get_entry(key)
        with lock:
            if not values:
                values.append(function(*key))
        return values[0]

    return look_up


def chunk_slices(count: int, size: int) -> list[slice]:
    """Split `count` items into consecutive slices of at most `size` items."""
    return [slice(start, start + size) for start in range(0, count, size)]


def count_threads(bytes_per_task: int = 1) -> int:
    """Count the tasks that can run at once: one per core, as far as memory allows."""
    return max(1, min(count_cores(), available_memory() // bytes_per_task))


def count_network_threads(device: str) -> int:
    """Count the frames that a network may process at once on a device."""
    return count_threads(NETWORK_THREAD_BYTES) if device == "cpu" else 1


def count_cores() -> int:
    """Count the cores that the current task shares, or else the threads of torch."""
    import torch

    cores = current_cores.get()
    return cores.count if cores else torch.get_num_threads()


def run_in_slices(
    work: Callable[[slice], Any], count: int, max_slice_size: int, bytes_per_slice: int
) -> list[Any]:
    """Apply `work` in parallel to nearly equal slices of `count` items; see `run_tasks`.

    Args:
        work: Function of a slice. Its result for an item must not depend on the other items.
        count: Number of items; 0 gives one empty slice.
        max_slice_size: Maximum number of items per slice.
        bytes_per_slice: Memory needed to process one slice, which limits the number of threads.

    Returns:
        The results of `work`, in slice order.
    """
    # Rounding can depend on the slices, so they must not depend on the number of threads.
    parts = -(-count // max(1, max_slice_size)) or 1
    threads = 1
    if count >= 2 * MIN_ITEMS_PER_THREAD:
        parts = min(count, parts + parts % 2)
        threads = min(count_threads(bytes_per_slice), count // MIN_ITEMS_PER_THREAD)
    bounds = [count * k // parts for k in range(parts + 1)]
    return list(run_tasks(work, list(map(slice, bounds[:-1], bounds[1:], strict=True)), threads))


def map_in_order(work: Callable[[Any], Any], items: Iterable[Any]) -> Iterator[Any]:
    """Yield `work(item)` for each item in order, using all cores.

    At most two items per thread are taken ahead of the consumer, which bounds memory. See
    `run_tasks` for the rest.
    """
    cores = count_cores()
    if cores == 1 or _may_work_ahead.get():
        yield from run_tasks(work, items, cores, 2 * cores)
        return
    for group in batched(items, 2 * cores, strict=False):
        yield from list(run_tasks(work, group, cores))


def map_on_device(
    work: Callable[[Any], Any], items: Iterable[Any], device: torch.device
) -> Iterator[Any]:
    """Do `map_in_order` on a CPU. Each batch fills a GPU, which therefore takes one at a time."""
    return map_in_order(work, items) if device.type == "cpu" else map(work, items)


@contextmanager
def no_background_tasks() -> Iterator[None]:
    """Make each `map_in_order` that starts in the block finish its tasks before it yields.

    Its consumer then never sees the limit on OpenCV's threads, which applies to the whole process.
    """
    token = _may_work_ahead.set(False)
    try:
        yield
    finally:
        _may_work_ahead.reset(token)


def run_tasks(
    work: Callable[[Any], Any], items: Iterable[Any], threads: int, ahead: int | None = None
) -> Generator[Any]:
    """Yield `work(item)` for each item in order, computing up to `threads` of them at once.

    See `map_tasks` for failures and interruptions.

    Args:
        work: Thread-safe function of an item.
        items: Items, which are taken in the consumer's thread.
        threads: Number of threads. With one, or with a single item, the consumer's thread does the
            work, because there may be no memory for another stack.
        ahead: Maximum number of items taken but not yielded. None takes all of them at once.
    """
    threads = min(threads, len(items)) if isinstance(items, Sized) else threads

    def run(item: Any) -> Any:
        raise_if_canceled()
        with as_task():
            return work(item)

    if threads <= 1:
        yield from map(run, items)
        return
    with open_lane(threads) as lane:
        yield from map_tasks(lane, run, items, ahead)


@contextmanager
def open_lane(width: int) -> Iterator[Lane]:
    """Yield an executor for `width` tasks at once, each of which must run `as_task`."""
    import torch

    cores = current_cores.get()
    try:
        with single_threaded_opencv():
            yield Lane(cores or Cores(torch.get_num_threads()), width)
    finally:
        if not cores:  # the tasks have also changed the count that new threads start with
            torch.set_num_threads(torch.get_num_threads())


@contextmanager
def as_task() -> Iterator[None]:
    """Run the block with one thread of PyTorch and OpenCV. Its own tasks can use all cores."""
    token = current_cores.set(current_cores.get() or Cores(count_cores()))
    try:
        if is_pool_thread():
            set_torch_threads(1)  # for good, since every change empties the caches of oneDNN
        with torch_threads(1), single_threaded_opencv():
            yield
    finally:
        current_cores.reset(token)


@contextmanager
def limit_cores(count: int) -> Iterator[None]:
    """Give the block `count` cores, and as many threads of PyTorch. 0 stands for all it has.

    Within a task, it goes on sharing them with the other tasks unless their number changes.
    """
    cores = current_cores.get()
    count = count or count_cores()
    token = current_cores.set(cores if cores and cores.count == count else None)
    try:
        with torch_threads(count):
            yield
    finally:
        current_cores.reset(token)


def set_torch_threads(count: int) -> None:
    """Set PyTorch's CPU thread count until the enclosing `torch_threads` block or public call ends.

    A forked process gets one thread, because OpenMP would wait forever for those of its parent.
    """
    import torch

    if (count := 1 if is_forked() else count) != torch.get_num_threads():
        torch.set_num_threads(count)


@contextmanager
def torch_threads(count: int) -> Iterator[None]:
    """Set PyTorch's CPU thread count within the block. Other running threads keep theirs."""
    import torch

    previous = torch.get_num_threads()
    set_torch_threads(count)
    try:
        yield
    finally:
        if torch.get_num_threads() != previous:
            torch.set_num_threads(previous)


@contextmanager
def single_threaded_opencv() -> Iterator[None]:
    """Limit OpenCV to one thread within the block, which also makes DIS flow reproducible.

    The limit applies to the whole process, and ends with the last of all open blocks. In a forked
    process, it does not end.
    """
    import cv2

    if is_forked():
        _abandon_opencv_threads()  # the fork may have come before the import of omni or of OpenCV
        yield
        return
    with _opencv_lock:
        _opencv_limits.append(cv2.getNumThreads())
        if _opencv_limits[-1] > 1:
            cv2.setNumThreads(1)
    try:
        yield
    finally:
        with _opencv_lock:
            previous = _opencv_limits.pop()
            if not _opencv_limits and previous > 1:
                cv2.setNumThreads(previous)


def _abandon_opencv_threads() -> None:
    """Make OpenCV work without its thread pool, whose threads a forked process lacks.

    A limit of 1 would wait forever for these threads to end. A limit of 0 does not, but an
    operation that another thread has begun would divide by it. It is therefore set once, if
    possible right after the fork, when there is no other thread.
    """
    cv2: Any = sys.modules.get("cv2")
    if hasattr(cv2, "setNumThreads") and cv2.getNumThreads() > 1 and is_forked():
        cv2.setNumThreads(0)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_opencv_threads)
