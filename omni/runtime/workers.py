"""Local worker processes, for long tasks that hold the GIL too often to scale in threads.

Unlike those of `multiprocessing`, the workers do not import the user's script. Each exchanges
pickles with its parent through two pipes, and cancels its task when its input is closed, which
also happens if the parent is killed.
"""

import faulthandler
import importlib
import io
import logging
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, Any

from tqdm import tqdm

from omni.errors import OmniError
from omni.runtime.executor import Result, execute, unpack_outcome
from omni.runtime.progress import progress_bar, redirect_progress
from omni.runtime.threads import cancel_on, is_canceled, raise_if_canceled

__all__ = ["Workers", "use_workers"]

log = logging.getLogger(__name__)

_POLL_SECONDS = 0.1
_QUOTED_ERROR_BYTES = 600
_BOOTSTRAP = "import sys; sys.path[:] = sys.argv[2:]; import omni.runtime.workers as w; w.serve()"

_open_workers: ContextVar["Workers | None"] = ContextVar("workers", default=None)


@contextmanager
def use_workers(count: int, threads: int, modules: Sequence[str]) -> Iterator["Workers"]:
    """Provide `count` worker processes within the block.

    A nested block takes over the processes of the outer one, which can thus start them early and
    keep them for the next nested block.

    Args:
        count: Number of processes; 0 runs every call in this process.
        threads: Number of threads of each process.
        modules: Modules that a process imports before it accepts a call.
    """
    outer = _open_workers.get()
    workers = outer or Workers()
    token = _open_workers.set(workers)
    try:
        workers.resize(count, threads, modules)
        yield workers
    finally:
        _open_workers.reset(token)
        if outer is None:
            workers.resize(0, threads, modules)


class Workers:
    """Runs concurrent calls in this process and in others; see `use_workers`.

    A call takes whichever process is free first. Short work therefore never waits for a worker to
    start, and a worker that cannot start only costs time.
    """

    def __init__(self) -> None:
        self._threads, self._workers = 1, list[_Worker]()
        self._free = SimpleQueue[_Worker | None]()
        self._free.put(None)

    def resize(self, count: int, threads: int, modules: Sequence[str]) -> None:
        """Start or end processes until there are `count`. No call may be running."""
        self._threads = threads
        while len(self._workers) > count:
            self._workers.pop().close()
        # An application that embeds Python may name itself as the executable.
        is_python = Path(sys.executable or "").name.lower().startswith("python")
        with suppress(OSError):
            while is_python and len(self._workers) < count:
                self._workers.append(_Worker(modules, self._free.put))

    def call(self, function: Callable[..., Result], *args: Any) -> Result:
        """Return `function(*args)`, with its log and its progress bars shown in this process.

        Raises:
            OmniError: The worker crashed or was killed.
        """
        while True:
            raise_if_canceled()
            with suppress(Empty):
                worker = self._free.get(timeout=_POLL_SECONDS)
                if worker is None or worker.is_alive:
                    break
        try:
            if worker is None:
                return function(*args)
            return unpack_outcome(worker.run(self._threads, pickle.dumps((function, args))))
        finally:
            self._free.put(worker)


class _Worker:
    """The parent's end of a worker process, which is passed to `on_ready` once it has started."""

    def __init__(self, modules: Sequence[str], on_ready: Callable[["_Worker"], None]):
        command = [sys.executable, "-c", _BOOTSTRAP, " ".join(modules), *map(str, sys.path)]
        # A file, unlike a pipe, needs no reader. `close` closes it.
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        self._process: Any = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env={"OMP_WAIT_POLICY": "PASSIVE", **os.environ},
            creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
        )
        self._messages, self.is_alive = SimpleQueue[Any](), True

        def receive() -> None:
            if self._process.stdout.read(1):
                on_ready(self)
            _read_messages(self._process.stdout, self._messages)
            self.is_alive = False

        self._reader = threading.Thread(target=receive, daemon=True)
        self._reader.start()

    def run(self, threads: int, task: bytes) -> bytes:
        """Return the result of `execute`. If canceled, wait for the task to save its state."""
        bars: dict[int, tqdm] = {}
        self._errors.seek(0)
        self._errors.truncate()  # earlier output does not explain a crash of this task
        with suppress(OSError):  # the end of its output reports a dead worker
            _send(self._process.stdin, (threads, task))
        with ExitStack() as stack:
            while True:
                if is_canceled():
                    self._close_input()
                try:
                    message = self._messages.get(timeout=_POLL_SECONDS)
                except Empty:
                    continue
                match message:
                    case ("result", outcome):
                        return outcome
                    case ("log", name, level, text):
                        logging.getLogger(name).log(level, "%s", text)
                    case ("open", key, title, total, done, unit):
                        bars[key] = stack.enter_context(progress_bar(title, total, done, unit))
                    case ("update", key, done) if key in bars:
                        bars[key].update(done - bars[key].n)
                    case ("close", key) if key in bars:
                        bars.pop(key).close()
                    case None:
                        self._close_input()
                        raise OmniError(self._explain_exit())

    def _explain_exit(self) -> str:
        """Describe how the process ended, and quote its error output."""
        code = self._process.wait()
        self._errors.seek(0)
        # Python appends its stack and its modules to a native crash. The cause precedes them.
        before, fatal, after = self._errors.read().partition(b"Fatal Python error")
        stack = after.partition(b"Extension modules")[0][:_QUOTED_ERROR_BYTES]
        output = (before[-_QUOTED_ERROR_BYTES:] + fatal + stack).decode(errors="replace")
        # The system ends a process that exhausts the memory with SIGKILL.
        cause = ", perhaps for lack of memory" if code == -9 else ""
        quote = f" ({' '.join(output.split())})" if output.strip() else ""
        return (
            f"a worker process ended with code {code}{cause}{quote}: run the same command again "
            "with --set threads=1"
        )

    def _close_input(self) -> None:
        self.is_alive = False
        with suppress(OSError):
            self._process.stdin.close()

    def close(self) -> None:
        """End the process, which has no task."""
        self._process.kill()
        self._process.wait()
        self._close_input()
        self._reader.join()
        self._process.stdout.close()
        self._errors.close()


def _send(pipe: IO[bytes], message: object) -> None:
    pipe.write(pickle.dumps(message))
    pipe.flush()


def _read_messages(pipe: IO[bytes], messages: SimpleQueue) -> None:
    """Put the messages of a pipe into a queue, followed by None when the pipe is closed."""
    with suppress(EOFError, OSError, pickle.UnpicklingError):
        while True:
            messages.put(pickle.load(pipe))
    messages.put(None)


def serve() -> None:
    """Run the tasks of the parent process until it closes the input."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the parent too
    faulthandler.enable(all_threads=False)  # says where native code has crashed
    # Keep libraries away from the pipes.
    source, sink, lock = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb"), threading.RLock()
    for descriptor in (0, 1):
        os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)

    def send(*message: object) -> None:
        with lock, suppress(OSError):  # a task still saves its state if the parent is gone
            _send(sink, message)

    def forward_record(record: logging.LogRecord) -> bool:
        send("log", record.name, record.levelno, record.getMessage())
        return False

    handler = logging.Handler()
    handler.addFilter(forward_record)
    logging.getLogger("omni").addHandler(handler)
    logging.getLogger("omni").setLevel(logging.INFO)
    for module in sys.argv[1].split():
        importlib.import_module(module)
    tasks, closed = SimpleQueue[Any](), threading.Event()

    def receive() -> None:
        _read_messages(source, tasks)
        closed.set()

    threading.Thread(target=receive, daemon=True).start()
    sink.write(b"\0")
    sink.flush()
    for threads, task in iter(tasks.get, None):
        with cancel_on(closed, threads), redirect_progress(partial(_ForwardedBar, send)):
            send("result", execute(threads, task))


class _ForwardedBar(tqdm):
    """A worker's `progress_bar`, which the parent shows."""

    def __init__(
        self, send: Callable[..., None], title: str, total: int | None, done: int, unit: str
    ):
        self._send = send
        send("open", id(self), title, total, done, unit)
        super().__init__(total=total, initial=done, file=io.StringIO())

    def display(self, *_: Any, **__: Any) -> Any:
        self._send("update", id(self), self.n)

    def close(self) -> None:
        if not self.disable:
            super().close()
            self._send("close", id(self))
