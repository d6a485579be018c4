"""Progress reporting: a bar in terminals and notebooks, periodic log lines elsewhere."""

import io
import logging
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from tqdm import tqdm

__all__ = ["Progress", "fractional_progress", "no_progress", "progress_bar", "with_progress"]

Progress = Callable[[int], object]
"""Callback that receives the number of items finished since the last call, like `tqdm.update`."""

Item = TypeVar("Item")

LOG_INTERVAL_SECONDS = 20.0
"""Minimum time between progress lines in the log, shared by all bars."""
FIRST_LOG_INTERVAL_SECONDS = 5.0
"""Shorter minimum time before the first line of a new bar, which announces the task."""

_LOG_FORMAT = "{desc}: {n_fmt} of {total_fmt} {unit}, {elapsed} so far, about {remaining} left"

_NO_ESTIMATE_SUFFIX = ", 00:00 so far, about ? left"

log = logging.getLogger(__name__)


class _ThrottledLog(io.TextIOBase):
    """Text stream that forwards tqdm's status to the log at a limited rate."""

    last_logged = time.monotonic()

    def write(self, text: str) -> int:
        line = text.strip("\r\n \x1b[A").removesuffix(_NO_ESTIMATE_SUFFIX).replace(" of ? ", " ")
        if line and time.monotonic() - _ThrottledLog.last_logged > LOG_INTERVAL_SECONDS:
            _ThrottledLog.last_logged = time.monotonic()
            log.info("%s", line)
        return len(text)


def progress_bar(
    title: str, total: int | None, done: int = 0, unit: str = "items", show: bool = True
) -> tqdm:
    """Create a progress bar; use it as a context manager and advance it with `update(count)`.

    Args:
        title: Name of the task.
        total: Number of items, or None if unknown.
        done: Number of items already finished, when resuming.
        unit: Plural noun for the items.
        show: Whether to report progress at all.
    """
    if not show or sys.stderr is None:
        return tqdm(disable=True)
    if sys.stderr.isatty() or _in_notebook():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # without ipywidgets a notebook shows a text bar
            from tqdm.auto import tqdm as bar
        return bar(desc=title, total=total, initial=done, unit=f" {unit}")
    if time.monotonic() - _ThrottledLog.last_logged > min(
        FIRST_LOG_INTERVAL_SECONDS, LOG_INTERVAL_SECONDS
    ):
        _ThrottledLog.last_logged -= LOG_INTERVAL_SECONDS
    return tqdm(
        desc=title,
        total=total,
        initial=done,
        unit=unit,
        file=_ThrottledLog(),
        mininterval=min(1.0, LOG_INTERVAL_SECONDS),
        bar_format=_LOG_FORMAT,
        leave=False,
    )


def no_progress(count: float) -> None:
    """Ignore a progress update; the default `Progress` callback."""


def with_progress(items: Iterable[Item], progress: Progress) -> Iterator[Item]:
    """Yield `items`, reporting each as finished when the next one is requested."""
    for item in items:
        yield item
        progress(1)


def fractional_progress(progress: Progress, count: int) -> Callable[[float], None]:
    """Adapt `progress` to accept increments as fractions of a batch of `count` items.

    >>> done = []
    >>> advance = fractional_progress(done.append, 4)
    >>> for fraction in (0.05, 0.7, 0.25):
    ...     advance(fraction)
    >>> done
    [3, 1]
    """
    done, reported = 0.0, 0

    def advance(fraction: float) -> None:
        nonlocal done, reported
        done += fraction
        if increment := round(done * count) - reported:
            reported += increment
            progress(increment)

    return advance


def _in_notebook() -> bool:
    """Return whether this process is a Jupyter kernel."""
    shell = sys.modules.get("IPython")
    return shell is not None and "IPKernelApp" in getattr(shell.get_ipython(), "config", {})
