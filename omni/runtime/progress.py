"""Progress of long work: a bar on a terminal or in a notebook, elsewhere a line of log at times."""

import io
import logging
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from tqdm import tqdm

__all__ = ["Progress", "fractional_progress", "progress_bar", "no_progress", "with_progress"]

Progress = Callable[[int], object]
"""Called with the number of items finished since the last call, as `update` of a bar is."""

Item = TypeVar("Item")

LOG_INTERVAL_SECONDS = 20.0
"""Seconds of silence after which a line of log is due, whatever bar it comes from."""
FIRST_LOG_INTERVAL_SECONDS = 5.0
"""The same for the first line of a bar, which tells what begins."""

_LINE = "{desc}: {n_fmt} of {total_fmt} {unit}, {elapsed} so far, about {remaining} left"

_UNKNOWN = ", 00:00 so far, about ? left"

log = logging.getLogger(__name__)


class _Log(io.TextIOBase):
    """A file of which a line goes to the log now and then; tqdm ends none of them."""

    last = time.monotonic()

    def write(self, text: str) -> int:
        line = text.strip("\r\n \x1b[A").removesuffix(_UNKNOWN).replace(" of ? ", " ")
        if line and time.monotonic() - _Log.last > LOG_INTERVAL_SECONDS:
            _Log.last = time.monotonic()
            log.info("%s", line)
        return len(text)


def progress_bar(
    title: str, total: int | None, done: int = 0, unit: str = "items", show: bool = True
) -> tqdm:
    """A bar to be advanced by `update(count)`; use it in a `with` block.

    Args:
        title: what is being done.
        total: number of items, None as long as it is not known.
        done: items finished before.
        unit: what is counted, in the plural.
        show: False: neither bar nor log.
    """
    if not show or sys.stderr is None:
        return tqdm(disable=True)
    if sys.stderr.isatty() or _in_notebook():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # without ipywidgets a notebook shows a bar of text
            from tqdm.auto import tqdm as bar
        return bar(desc=title, total=total, initial=done, unit=f" {unit}")
    if time.monotonic() - _Log.last > min(FIRST_LOG_INTERVAL_SECONDS, LOG_INTERVAL_SECONDS):
        _Log.last -= LOG_INTERVAL_SECONDS
    return tqdm(
        desc=title,
        total=total,
        initial=done,
        unit=unit,
        file=_Log(),
        mininterval=min(1.0, LOG_INTERVAL_SECONDS),
        bar_format=_LINE,
        leave=False,
    )


def no_progress(count: float) -> None:
    """The `Progress` of work for which nobody shows any."""


def with_progress(items: Iterable[Item], progress: Progress) -> Iterator[Item]:
    """The same items, each of which counts as finished when the next one is asked for."""
    for item in items:
        yield item
        progress(1)


def fractional_progress(progress: Progress, count: int) -> Callable[[float], None]:
    """For work on `count` items at once: a function that is told each further share of it.

    >>> done = []
    >>> advance = in_shares(done.append, 4)
    >>> for share in (0.05, 0.7, 0.25):
    ...     advance(share)
    >>> done
    [3, 1]
    """
    done, told = 0.0, 0

    def advance(share: float) -> None:
        nonlocal done, told
        done += share
        if more := round(done * count) - told:
            told += more
            progress(more)

    return advance


def _in_notebook() -> bool:
    """Whether this process is the kernel of a notebook."""
    shell = sys.modules.get("IPython")
    return shell is not None and "IPKernelApp" in getattr(shell.get_ipython(), "config", {})
