"""Run tasks on any `concurrent.futures.Executor`, and stop them when their results are not needed.

The standard interface can only cancel a task that has not started. A task in a thread
can also see that it `is_canceled` while it runs, and so save its state and end early.
"""

import time
from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import CancelledError, Executor, Future, ThreadPoolExecutor, wait
from contextvars import ContextVar, copy_context
from itertools import islice
from pathlib import Path
from typing import Any, Self

from omni.runtime.pool import PoolFuture, lend_core

__all__ = [
    "POLL_SECONDS",
    "TaskGroup",
    "ThreadExecutor",
    "is_canceled",
    "map_tasks",
    "raise_if_canceled",
    "wait_for",
]

POLL_SECONDS = 0.2
"""Longest uninterrupted wait for a task. On Windows, Ctrl-C does not interrupt waiting."""

_groups: ContextVar[tuple[TaskGroup, ...]] = ContextVar("groups", default=())
"""The group of the current task, and those of the tasks that started it."""


def map_tasks(
    executor: Executor, work: Callable[[Any], Any], items: Iterable[Any], ahead: int | None = None
) -> Generator[Any]:
    """Yield `work(item)` for each item in order.

    As soon as any task fails, or the consumer stops or is interrupted, the other tasks are
    canceled and awaited.

    Args:
        executor: Executor that runs the tasks. It stays open.
        work: Function of an item.
        items: Items, which are taken in the consumer's thread.
        ahead: Maximum number of items taken but not yielded. None takes all of them at once.

    >>> with ThreadExecutor(2) as executor:
    ...     list(map_tasks(executor, abs, [-1, 2, -3]))
    [1, 2, 3]
    """
    remaining = iter(items)
    pending: deque[Future] = deque()
    with TaskGroup(executor, ends_at_error=True) as group:
        while True:
            for item in islice(remaining, ahead and ahead - len(pending)):
                pending.append(group.submit(work, item))
            if not pending:
                return
            if error := wait_for(pending[0], lambda: group.first_error):
                raise group.first_error or error  # the later ones may be mere cancellations
            yield pending.popleft().result()


def wait_for(
    future: Future, find_error: Callable[[], BaseException | None] = lambda: None
) -> BaseException | None:
    """Wait for a task without idling a core, and return its exception or that of `find_error`."""
    if isinstance(future, PoolFuture):
        future.lane.cores.run_here(future)
    if not future.done():
        with future.lane.cores.lend() if isinstance(future, PoolFuture) else lend_core():
            while not wait([future], POLL_SECONDS).done:
                if error := find_error():
                    return error
    return future.exception()


class TaskGroup:
    """Tasks that are canceled and awaited at the end of a `with` block.

    Args:
        executor: Executor that runs the tasks.
        ends_at_error: Whether the failure of one task cancels the others too.

    Attributes:
        canceled: Whether their results are no longer wanted.
        first_error: Exception of the first task that failed, if any.
    """

    def __init__(self, executor: Executor, ends_at_error: bool = False):
        self._ends_at_error = ends_at_error
        self.canceled = False
        self.first_error: BaseException | None = None
        self._executor = executor
        self._unfinished: set[Future] = set()

    def submit(self, function: Callable[..., Any], *args: Any) -> Future:
        """Schedule `function(*args)` on the executor."""
        token = _groups.set((*_groups.get(), self))
        try:
            future = self._executor.submit(function, *args)
        finally:
            _groups.reset(token)
        self._unfinished.add(future)
        future.add_done_callback(self._record_end)
        return future

    def _record_end(self, future: Future) -> None:
        self._unfinished.discard(future)
        if not future.cancelled() and (error := future.exception()) and not self.first_error:
            self.first_error = error
            self.canceled |= self._ends_at_error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.canceled = True
        for future in [future for future in self._unfinished.copy() if not future.cancel()]:
            wait_for(future)


class ThreadExecutor(ThreadPoolExecutor):
    """A thread pool whose tasks inherit the context variables of the code that submits them."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future:
        """Schedule `function(*args, **kwargs)`."""
        return super().submit(copy_context().run, function, *args, **kwargs)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the threads, also as far as Linux is concerned if `wait` is set.

        A thread that Python has joined still frees the buffers of MKL, under a lock. A process
        that was forked meanwhile would wait for that lock forever, in its first matrix product.
        """
        super().shutdown(wait, cancel_futures=cancel_futures)
        while wait and any(Path(f"/proc/self/task/{t.native_id}").exists() for t in self._threads):
            time.sleep(1e-4)


def is_canceled() -> bool:
    """Return whether the result of the current task is no longer wanted.

    Signals only reach the main thread, so long tasks must check this regularly.
    """
    return any(group.canceled for group in _groups.get())


def raise_if_canceled() -> None:
    """End the current task with `CancelledError` if it `is_canceled`."""
    if is_canceled():
        raise CancelledError
