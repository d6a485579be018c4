"""Handling of stop signals: Ctrl-C, job preemption by a scheduler, and terminal hangup."""

import _thread
import logging
import signal
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["Interrupted", "handle_stop_signals", "interruptible"]

log = logging.getLogger(__name__)

_STOP_SIGNAL_NAMES = ("SIGINT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGXCPU", "SIGHUP", "SIGBREAK")
"""Slurm preempts with SIGTERM or the signal given by `--signal`, commonly SIGUSR1. Other schedulers
announce the time limit with SIGUSR2 (Grid Engine) or SIGXCPU. SIGBREAK is Ctrl-Break on Windows."""

REDELIVERY_DELAY_SECONDS = 1.0
"""Delay before a signal is delivered again if other code swallowed its exception."""


class Interrupted(KeyboardInterrupt):
    """Raised on a stop signal; `number` is the signal number."""

    def __init__(self, number: int):
        super().__init__(number)
        self.number = number


@contextmanager
def interruptible(once: bool = False) -> Iterator[None]:
    """Convert stop signals to exceptions within the block.

    Python swallows exceptions in finalizers, and some libraries do so during import. A scheduler
    sends its signal only once, so the signal is delivered again if the exception is garbage
    collected while the block is still running.

    Args:
        once: Whether to ignore further signals, which would interrupt the cleanup after the first.

    Raises:
        Interrupted: A stop signal arrived.
    """
    exited = threading.Event()
    raised = threading.Event()

    def redeliver(number: signal.Signals) -> None:
        if not exited.wait(REDELIVERY_DELAY_SECONDS):
            _thread.interrupt_main(number)

    def on_swallowed(number: int) -> None:
        """Schedule the signal again, because its exception was discarded."""
        raised.clear()
        if not exited.is_set():
            threading.Thread(target=redeliver, args=(number,), daemon=True).start()

    def attach_finalizer(error: Interrupted) -> Interrupted:
        """Arrange for `on_swallowed` to run when the exception is garbage collected."""
        weakref.finalize(error, on_swallowed, error.number)
        return error

    def interrupt(number: int, frame: object) -> None:
        if once and raised.is_set():
            return
        raised.set()
        # No local variable: the traceback would keep the exception alive and delay its finalizer.
        raise attach_finalizer(Interrupted(number))

    with handle_stop_signals(interrupt):
        try:
            yield
        finally:
            exited.set()


@contextmanager
def handle_stop_signals(handler: Callable[[int, object], None]) -> Iterator[None]:
    """Install `handler(number, frame)` for all stop signals within the block.

    SIGHUP stays ignored under `nohup`. Outside the main thread this function has no effect.
    """
    previous = {}
    try:
        for name in _STOP_SIGNAL_NAMES:
            number = getattr(signal, name, None)
            nohup = name == "SIGHUP" and number and signal.getsignal(number) is signal.SIG_IGN
            if number is not None and not nohup:
                previous[number] = signal.signal(number, handler)
    except ValueError:
        log.debug("not in the main thread: signals keep their handlers")
    try:
        yield
    finally:
        for number, previous_handler in previous.items():
            signal.signal(number, previous_handler)
