"""Call a function at regular intervals while other work runs."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["call_periodically"]


@contextmanager
def call_periodically(action: Callable[[], None], seconds: float) -> Iterator[None]:
    """Call `action` from another thread every `seconds` until the block ends."""
    finished = threading.Event()

    def loop() -> None:
        while not finished.wait(seconds):
            action()

    thread = threading.Thread(target=loop, daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()
