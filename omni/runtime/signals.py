"""Stop signals: Ctrl-C, what schedulers send before they preempt a job, and a closed terminal."""

import _thread
import logging
import signal
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["Interrupted", "interruptible", "handle_stop_signals"]

log = logging.getLogger(__name__)

_NAMES = ("SIGINT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGXCPU", "SIGHUP", "SIGBREAK")
"""Slurm preempts with SIGTERM, or with what `--signal` requests, commonly SIGUSR1; others announce
the end of the time with SIGUSR2 (Grid Engine) or SIGXCPU. SIGBREAK is Ctrl-Break on Windows, which
lacks most of the others."""

REDELIVERY_DELAY_SECONDS = 1.0
"""Seconds after which a signal is repeated whose exception was caught by code that then went on."""


class Interrupted(KeyboardInterrupt):
    """A stop signal of this `number` arrived."""

    def __init__(self, number: int):
        super().__init__(number)
        self.number = number


@contextmanager
def interruptible() -> Iterator[None]:
    """For code that may stop anywhere.

    Python discards an exception that is raised in a finaliser, and some libraries discard any while
    they are imported. A scheduler sends its signal only once, so such a one is repeated.

    Raises:
        Interrupted: on a stop signal.
    """
    left = threading.Event()

    def repeat(number: signal.Signals) -> None:
        if not left.wait(REDELIVERY_DELAY_SECONDS):
            _thread.interrupt_main(number)

    def discarded(number: int) -> None:
        if not left.is_set():
            threading.Thread(target=repeat, args=(number,), daemon=True).start()

    def watched(error: Interrupted) -> Interrupted:
        weakref.finalize(error, discarded, error.number)
        return error

    def interrupt(number: int, frame: object) -> None:
        # As a local variable it would be kept alive by its own traceback.
        raise watched(Interrupted(number))

    with handle_stop_signals(interrupt):
        try:
            yield
        finally:
            left.set()


@contextmanager
def handle_stop_signals(handler: Callable[[int, object], None]) -> Iterator[None]:
    """Call `handler(number, frame)` on a stop signal; the previous handlers come back after.

    Under `nohup` SIGHUP stays ignored. Outside the main thread nothing changes.
    """
    previous = {}
    try:
        for name in _NAMES:
            number = getattr(signal, name, None)
            nohup = name == "SIGHUP" and number and signal.getsignal(number) is signal.SIG_IGN
            if number is not None and not nohup:
                previous[number] = signal.signal(number, handler)
    except ValueError:
        log.debug("not in the main thread: signals keep their handlers")
    try:
        yield
    finally:
        for number, before in previous.items():
            signal.signal(number, before)
