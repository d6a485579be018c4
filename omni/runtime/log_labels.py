"""Keep the log readable when work repeats: say which input a message is about, or leave it out."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar

__all__ = ["label_messages", "silence_loggers"]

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


@contextmanager
def silence_loggers(names: Iterable[str], level: int) -> Iterator[None]:
    """Let only the messages of at least a level pass some loggers within the block."""
    with ExitStack() as stack:
        for logger in map(logging.getLogger, names):
            stack.callback(logger.setLevel, logger.level)
            logger.setLevel(max(level, logger.getEffectiveLevel()))
        yield
