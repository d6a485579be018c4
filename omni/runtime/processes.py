"""An executor of local worker processes, for long tasks that hold the GIL too often for threads.

loky starts the workers, which do not import the user's script. Each has a loky pool of its own,
because a crash ends all workers of a pool, and because they share one environment. A pipe brings
the log and the progress of a worker to its parent, and requests to stop back to the worker.
"""

import _thread
import atexit
import io
import logging
import multiprocessing
import os
import re
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import BrokenExecutor, Future, wait
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import LifoQueue
from typing import Any

import loky
from tqdm import tqdm

from omni.runtime.executor import Call, JobExecutor, LostJobError, Outcome
from omni.runtime.progress import progress_bar, redirect_progress, use_thread_lock
from omni.runtime.tasks import POLL_SECONDS, is_canceled, raise_if_canceled
from omni.runtime.threads import limit_cores

__all__ = ["ProcessExecutor", "can_start_workers"]

IDLE_SECONDS = 30
"""Time after which a worker without a task ends. It starts again when it is needed."""

_ENVIRONMENT = {
    "OMP_WAIT_POLICY": "PASSIVE",
    "LOKY_MAX_MEMORY_LEAK_SIZE": "1e15",  # loky would take a larger second task for a leak
}

_busy = threading.Lock()
"""Held by a worker process while it runs a task."""


def can_start_workers() -> bool:
    """Return False in a daemonic process, and in an application that embeds Python."""
    is_python = Path(sys.executable or "").name.lower().startswith("python")
    has_streams = sys.stdout is not None and sys.stderr is not None
    return is_python and has_streams and not multiprocessing.current_process().daemon


class ProcessExecutor(JobExecutor):
    """Runs tasks in worker processes, which start on demand and end with this process.

    Args:
        gpus: For each worker, its `CUDA_VISIBLE_DEVICES`, or None to inherit it.
        threads: Number of cores of each task.
        take_part: Whether this process also runs one task at a time, which saves a worker.
        restarts: See `JobExecutor`.
    """

    def __init__(
        self, gpus: Sequence[str | None], threads: int, take_part: bool = False, restarts: int = 0
    ):
        super().__init__(len(gpus) + take_part, threads, restarts)
        self._workers = list(map(_Worker, gpus))
        self._free: LifoQueue[_Worker] = LifoQueue()
        for worker in reversed(self._workers):
            self._free.put(worker)
        self._own_turn = threading.Semaphore(int(take_part))

    def _attend(self, function: Callable[[], Any]) -> Any:
        if not self._own_turn.acquire(blocking=False):
            return super()._attend(function)
        try:
            raise_if_canceled()
            with limit_cores(self.threads):
                return function()
        finally:
            self._own_turn.release()

    def _run_job(self, call: Call) -> Outcome:
        worker = self._free.get()
        try:
            return worker.run(call)
        finally:
            self._free.put(worker)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more tasks, and end the workers once they have finished theirs."""
        super().shutdown(wait, cancel_futures=cancel_futures)
        for worker in self._workers:
            worker.pool.shutdown(wait)


class _Worker:
    """The parent's side of a worker process."""

    def __init__(self, gpu: str | None):
        self._environment = {name: os.getenv(name, value) for name, value in _ENVIRONMENT.items()}
        if gpu is not None:
            self._environment["CUDA_VISIBLE_DEVICES"] = gpu
        self._open_pool()

    def _open_pool(self) -> None:
        self._pipe, other_end = multiprocessing.Pipe()
        self.pool = loky.ProcessPoolExecutor(
            1,
            timeout=IDLE_SECONDS,
            initializer=_connect_to_parent,
            initargs=(other_end,),
            env=self._environment,
        )

    def run(self, call: Call) -> Outcome:
        """Run a call in the worker; raise `LostJobError` if that crashes or is killed."""
        try:
            future = self.pool.submit(_run_in_worker, call)
            self._relay_messages(future)
            return future.result()
        except BrokenExecutor as error:
            self._open_pool()
            raise LostJobError(_explain_crash(error)) from None

    def _relay_messages(self, future: Future) -> None:
        """Show the log and the progress bars of the worker until its task has ended."""
        bars: dict[int, tqdm] = {}
        with ExitStack() as stack:
            while not future.done() or self._pipe.poll():
                if not self._pipe.poll():
                    if is_canceled():
                        self._pipe.send("stop")  # repeatedly, as the task may not have begun
                    wait([future], POLL_SECONDS)
                    continue
                match self._pipe.recv():
                    case ("log", name, level, text):
                        logging.getLogger(name).log(level, "%s", text)
                    case ("open", key, *arguments):
                        bars[key] = stack.enter_context(progress_bar(*arguments))
                    case ("update", key, done) if key in bars:
                        bars[key].update(done - bars[key].n)
                    case ("close", key) if key in bars:
                        bars.pop(key).close()


def _explain_crash(error: BrokenExecutor) -> str:
    """Shorten loky's message, which lists the exit code as `{SIGKILL(-9)}` except on Windows."""
    listed = re.search(r"\{\w+\((-?\d+)\)\}", str(error))
    how = f"with code {listed[1]}" if listed else "unexpectedly"
    # The system ends a process that exhausts the memory with SIGKILL.
    cause = ", perhaps for lack of memory" if listed and listed[1] == "-9" else ""
    return (
        f"a worker process ended {how}{cause}: see any errors above, or run the same command "
        "again with --set threads=1"
    )


def _connect_to_parent(pipe: Any) -> None:
    """Prepare a new worker process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # between tasks; Ctrl-C reaches the parent too
    atexit.register(os._exit, 0)  # the parent would wait seconds for torch to be unloaded
    use_thread_lock()
    lock = threading.RLock()

    def send(*message: object) -> None:
        with lock, suppress(OSError):  # a task still saves its state if the parent is gone
            pipe.send(message)

    def forward_record(record: logging.LogRecord) -> bool:
        send("log", record.name, record.levelno, record.getMessage())
        return False

    handler = logging.Handler()
    handler.addFilter(forward_record)
    logging.getLogger().addHandler(handler)
    logging.getLogger("omni").setLevel(logging.INFO)
    _ForwardedBar.send = staticmethod(send)
    threading.Thread(target=_obey_parent, args=(pipe,), daemon=True).start()


def _obey_parent(pipe: Any) -> None:
    """Interrupt the task on each request. If the parent is gone, do so and end the process."""
    with suppress(EOFError, OSError):
        while pipe.recv():
            _thread.interrupt_main()
    while not _busy.acquire(timeout=POLL_SECONDS):
        _thread.interrupt_main()
    os._exit(1)


def _run_in_worker(call: Call) -> Outcome:
    with _busy, redirect_progress(_ForwardedBar):
        return call.run()


class _ForwardedBar(tqdm):
    """A worker's `progress_bar`, which the parent shows."""

    send: Callable[..., None]

    def __init__(self, title: str, total: int | None, done: int, unit: str, delay: float):
        self.send("open", id(self), title, total, done, unit, delay)
        super().__init__(total=total, initial=done, file=io.StringIO())

    def display(self, *_: Any, **__: Any) -> Any:
        self.send("update", id(self), self.n)

    def close(self) -> None:
        if not self.disable:
            super().close()
            self.send("close", id(self))
