"""Say in each of omni's log messages which of several inputs it is about."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

__all__ = ["label_messages"]

_label: ContextVar[_Labeler | None] = ContextVar("label", default=None)
"""The handler of the calling code, because other threads may work on other inputs."""


class _Labeler(logging.Handler):
    """Changes a record before any other handler gets it. A filter would miss the child loggers."""

    def __init__(self, label: str):
        super().__init__()
        self._prefix = f"{label}: "

    def emit(self, record: logging.LogRecord) -> None:
        if _label.get() is self:
            record.msg = self._prefix + record.getMessage()
            record.args = None
        # Python prints warnings by itself only while there is no handler, and this is one.
        handlers = *logging.getLogger("omni").handlers, *logging.root.handlers
        is_last = handlers[-1:] == (self,) and all(isinstance(h, _Labeler) for h in handlers)
        if is_last and (fallback := logging.lastResort) and record.levelno >= fallback.level:
            fallback.handle(record)


@contextmanager
def label_messages(label: str) -> Iterator[None]:
    """Start the messages that omni logs for the block, also from its workers, with a label."""
    logger = logging.getLogger("omni")
    handler = _Labeler(label)
    token = _label.set(handler)
    logger.handlers.insert(0, handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        _label.reset(token)
