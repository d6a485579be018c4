"""Collect omni's warnings for the page, whose user does not watch the server's terminal."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["collect_warnings"]


class _Collector(logging.Handler):
    def __init__(self, warnings: list[str]):
        super().__init__(logging.WARNING)
        self._warnings = warnings

    def emit(self, record: logging.LogRecord) -> None:
        if (message := record.getMessage()) not in self._warnings:
            self._warnings.append(message)


@contextmanager
def collect_warnings(warnings: list[str], *, all_threads: bool = True) -> Iterator[None]:
    """Append each new warning of the `omni` logger to a list. It is still logged.

    Args:
        warnings: The list.
        all_threads: Whether to include the warnings of threads other than the calling one.
    """
    collector = _Collector(warnings)
    if not all_threads:
        thread = threading.get_ident()
        collector.addFilter(lambda record: record.thread == thread)
    logger = logging.getLogger("omni")
    logger.addHandler(collector)
    try:
        yield
    finally:
        logger.removeHandler(collector)
