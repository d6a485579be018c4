"""The base of the executors whose tasks run in other processes: local, Ray and Slurm jobs."""

import logging
import pickle
import signal
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import chdir
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from omni.errors import OmniError
from omni.runtime.isolation import single_threaded_blas
from omni.runtime.memory import retain_freed_memory
from omni.runtime.signals import Interrupted, interruptible
from omni.runtime.tasks import POLL_SECONDS, ThreadExecutor, raise_if_canceled
from omni.runtime.threads import limit_cores

__all__ = [
    "MAX_RESTARTS",
    "QUEUE_CHECK_SECONDS",
    "SAVE_SECONDS",
    "Call",
    "JobExecutor",
    "LostJobError",
    "Outcome",
]

log = logging.getLogger(__name__)

QUEUE_CHECK_SECONDS = 30.0
"""Interval at which a cluster is asked why a job is waiting."""

MAX_RESTARTS = 3
"""Number of times in a row that the crashed job of a task is replaced on a `Cluster`."""

SAVE_SECONDS = 20.0
"""Time that a canceled job on a cluster gets to save its state."""

Outcome = bytes | BaseException
"""The pickled result of a task, or its exception."""


class LostJobError(OmniError):
    """A job ended without an outcome, because it crashed or its machine was lost."""


@dataclass(frozen=True)
class Call:
    """A task in the form in which it is sent to a job.

    Attributes:
        function: Pickled function without arguments. Ray would make its arrays read-only.
        threads: Number of cores of the job.
        directory: Directory to which the paths of the task are relative.
    """

    function: bytes
    threads: int
    directory: Path

    def run(self) -> Outcome:
        """Run the task in this process. A stop signal interrupts it."""
        retain_freed_memory()
        # With absolute paths, the nodes need not share the working directory.
        directory = self.directory if self.directory.is_dir() else Path.cwd()
        try:
            with interruptible(once=True), chdir(directory), limit_cores(self.threads):
                function = pickle.loads(self.function)
                with single_threaded_blas():
                    return pickle.dumps(function())
        except (Exception, KeyboardInterrupt) as error:
            error.add_note(f"In a job:\n{traceback.format_exc()}")
            return error


class JobExecutor(ThreadExecutor, ABC):
    """Runs each task as a job in another process, which a thread of this process attends.

    Tasks and their results must be picklable, and a task must be safe to repeat. The job of a
    canceled task receives a stop signal. A future raises the exception of its task, `LostJobError`
    if its jobs keep crashing, or `OmniError` if one cannot start or was stopped by someone else.

    Args:
        jobs: Number of tasks that run at once.
        threads: Number of cores of each.
        restarts: Number of times in a row that the crashed job of a task is replaced.
    """

    def __init__(self, jobs: int, threads: int, restarts: int = MAX_RESTARTS):
        super().__init__(jobs)
        self.jobs = jobs
        self.threads = threads
        self._restarts = restarts
        self._crashes: Counter[object] = Counter()
        self._reported_reasons = {""}

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future:
        """Schedule `function(*args, **kwargs)`."""
        return super().submit(self._attend, partial(function, *args, **kwargs))

    def forget_crashes(self) -> None:
        """Count the crashes of all tasks from 0 again, because the tasks have made progress."""
        self._crashes.clear()

    def _attend(self, function: Callable[[], Any]) -> Any:
        outcome = self._run_until_outcome(Call(pickle.dumps(function, 4), self.threads, Path.cwd()))
        if isinstance(outcome, bytes):
            return pickle.loads(outcome)
        raise_if_canceled()
        if isinstance(outcome, Interrupted):
            name = signal.Signals(outcome.number).name
            raise OmniError(f"a job was stopped by {name}: run the same command again to continue")
        raise outcome

    def _run_until_outcome(self, call: Call) -> Outcome:
        """Run a job, and replace it if it crashes."""
        task = object()  # equal calls are counted apart
        while True:
            raise_if_canceled()
            try:
                return self._run_job(call)
            except LostJobError as error:
                self._crashes[task] += 1
                if self._crashes[task] > self._restarts:
                    raise
                log.warning("replacing a job, because %s", error)

    @abstractmethod
    def _run_job(self, call: Call) -> Outcome:
        """Return `call.run()` from another process, and stop that if the task `is_canceled`."""

    def _wait(self, is_done: Callable[[float], bool], explain_wait: Callable[[], str]) -> None:
        """Wait until `is_done(timeout)` or the task is canceled, and log why a job is queued."""
        checked = time.monotonic()
        while not is_done(POLL_SECONDS):
            raise_if_canceled()
            if time.monotonic() - checked >= QUEUE_CHECK_SECONDS:
                checked = time.monotonic()
                reason = explain_wait()
                if reason not in self._reported_reasons:
                    self._reported_reasons.add(reason)
                    log.warning("%s", reason)
