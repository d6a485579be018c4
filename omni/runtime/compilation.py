"""Announce and time the compilation of kernels, which a first run would seem to be stuck in."""

import logging
import time

__all__ = ["COMPILATION", "CompilationClock"]

log = logging.getLogger(__name__)


class CompilationClock:
    """The time that this process spends compiling. Numba's lock serializes `start` and `stop`."""

    def __init__(self) -> None:
        self._depth = 0  # a kernel compiles those that it calls
        self._started_at = 0.0
        self._finished_seconds = 0.0

    @property
    def is_running(self) -> bool:
        """Whether a kernel is being compiled."""
        return self._depth > 0

    def read_working_time(self) -> float:
        """Return the seconds of a monotonic clock that stands still during compilation."""
        now = self._started_at if self.is_running else time.monotonic()
        return now - self._finished_seconds

    def start(self) -> None:
        """Note that the compilation of a kernel begins."""
        if not self._started_at:
            log.info("compiling kernels for this processor, which later runs reuse")
        if not self.is_running:
            self._started_at = time.monotonic()
        self._depth += 1

    def stop(self) -> None:
        """Note that it has ended."""
        self._depth -= 1
        if not self.is_running:
            self._finished_seconds += time.monotonic() - self._started_at


COMPILATION = CompilationClock()
"""The clock of this process."""
