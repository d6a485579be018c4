"""Keep the log of a batch's clip in its run folder."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from omni.runtime.progress import LoggedBar, redirect_progress

__all__ = ["redirect_log"]


class _LogFile(logging.FileHandler):
    """The log of a clip. Its `warnings` are kept for the summary, because few users open it."""

    def __init__(self, path: Path):
        super().__init__(path, encoding="utf-8")
        self.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        self.warnings: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        if record.levelno == logging.WARNING and record.getMessage() not in self.warnings:
            self.warnings.append(record.getMessage())


@contextmanager
def redirect_log(path: Path) -> Iterator[_LogFile]:
    """Redirect all log records and progress bars of this process to a file."""
    root = logging.getLogger()
    handler = _LogFile(path)
    package = logging.getLogger("omni")
    previous_handlers = root.handlers[:]
    level = package.level
    root.handlers[:] = [handler]
    package.setLevel(logging.INFO)  # a worker's logging is not configured
    try:
        with redirect_progress(LoggedBar):
            yield handler
    finally:
        root.handlers[:] = previous_handlers
        package.setLevel(level)
        handler.close()
