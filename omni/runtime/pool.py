"""The one pool of threads of a process, on which all tasks of a call share its cores.

A thread that waits for a task runs it itself if no other has begun it, and otherwise lends its
core meanwhile. So tasks may start tasks of their own: no core idles while any of them is ready,
and none waits for a thread forever.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from omni.runtime.forking import ForkSafeLock, PerProcess

__all__ = ["Cores", "Lane", "PoolFuture", "current_cores", "is_pool_thread", "lend_core"]

_THREAD_NAME = "omni pool"

current_cores: ContextVar[Cores | None] = ContextVar("current_cores", default=None)
"""The cores of the current task, or None outside of one."""

_idle_threads: PerProcess[list[SimpleQueue[Callable[[], None]]]] = PerProcess(list)
"""The inbox of each. Threads never end: one that does frees the buffers of MKL under a lock, for
which a process that is forked meanwhile would wait forever."""


class PoolFuture(Future):
    """A task of a `Lane`, which inherits the context variables of the code that submits it."""

    def __init__(self, lane: Lane, work: Callable[[], Any]):
        super().__init__()
        self.lane = lane
        self._context = copy_context()
        self._work: Callable[[], Any] | None = work

    def cancel(self) -> bool:
        """Also free the inputs of a canceled task, which may stay in the queue of its lane."""
        if is_canceled := super().cancel():
            self._work = None
        return is_canceled

    def run(self) -> None:
        """Compute the result in this thread, unless the task is canceled."""
        work, self._work = self._work, None  # its inputs must not outlive it
        try:
            if self.set_running_or_notify_cancel() and work:
                self.set_result(self._context.run(self._run_with_cores, work))
        except BaseException as error:
            if self.done():  # a stop signal has come just after the result
                raise
            self.set_exception(error)

    def _run_with_cores(self, work: Callable[[], Any]) -> Any:
        current_cores.set(self.lane.cores)
        return work()


class Lane(Executor):
    """Starts tasks in their order on some `cores`, at most `width` of them at once."""

    def __init__(self, cores: Cores, width: int):
        self.cores = cores
        self.vacancies = width
        self.queue: deque[PoolFuture] = deque()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> PoolFuture:
        """Schedule `function(*args, **kwargs)`."""
        future = PoolFuture(self, partial(function, *args, **kwargs))
        self.cores.add(future)
        return future


class Cores:
    """A number of cores, of which the thread that creates them has one.

    The lane that has had tasks for the shortest time goes first. That finishes work which has
    begun, and frees its memory, before other work begins.

    Attributes:
        count: Their number. It is exceeded only between the end of a loan and that of a task.
    """

    def __init__(self, count: int):
        self.count = count
        self._free = count - 1
        self._lanes: dict[Lane, None] = {}
        self._lock = ForkSafeLock()

    def count_idle(self) -> int:
        """Count the cores that have no task at this moment."""
        return max(0, self._free)

    def add(self, future: PoolFuture) -> None:
        """Queue a task, and start it if a core is free."""
        with self._lock:
            future.lane.queue.append(future)
            self._lanes.setdefault(future.lane)
            self._start_tasks()

    def run_here(self, future: PoolFuture) -> None:
        """Run a task on the core of this thread, if it is still queued and its lane has room."""
        lane = future.lane
        with self._lock:
            if not lane.vacancies or future not in lane.queue:
                return
            self._remove(future)
        try:
            future.run()
        finally:
            with self._lock:
                lane.vacancies += 1
                self._start_tasks()

    @contextmanager
    def lend(self) -> Iterator[None]:
        """Let a task have the core of this thread, which only waits within the block."""
        try:
            with self._lock:
                self._free += 1
                self._start_tasks()
            yield
        finally:
            with self._lock:
                self._free -= 1

    def _start_tasks(self) -> None:
        while future := self._take_next():
            _start_in_thread(partial(self._serve, future))

    def _take_next(self) -> PoolFuture | None:
        """Give a free core to the task whose turn it is."""
        lane = next((lane for lane in reversed(self._lanes) if lane.vacancies), None)
        if lane is None or self._free <= 0:
            return None
        self._free -= 1
        self._remove(future := lane.queue[0])
        return future

    def _remove(self, future: PoolFuture) -> None:
        lane = future.lane
        lane.vacancies -= 1
        lane.queue.remove(future)
        if not lane.queue:
            del self._lanes[lane]

    def _serve(self, future: PoolFuture | None) -> None:
        while future:
            future.run()
            with self._lock:
                future.lane.vacancies += 1
                self._free += 1
                future = self._take_next()
                self._start_tasks()


@contextmanager
def lend_core() -> Iterator[None]:
    """Call `Cores.lend` if this is a task."""
    with (current_cores.get() or Cores(1)).lend():
        yield


def is_pool_thread() -> bool:
    """Return whether this thread runs nothing but tasks."""
    return threading.current_thread().name == _THREAD_NAME


def _start_in_thread(work: Callable[[], None]) -> None:
    try:
        inbox = _idle_threads.get().pop()
    except IndexError:
        inbox = SimpleQueue()
        threading.Thread(
            target=_work_forever, args=(inbox,), name=_THREAD_NAME, daemon=True
        ).start()
    inbox.put(work)


def _work_forever(inbox: SimpleQueue[Callable[[], None]]) -> None:
    while True:
        inbox.get()()
        _idle_threads.get().append(inbox)
