"""Progress reporting: a bar in terminals and notebooks, periodic log lines elsewhere.

Each step of a command opens a `progress_bar`. Within `show_run_progress`, the steps are not shown
on their own, but feed one display with the remaining time of the whole run. That display and the
worker processes both take over the bars with `redirect_progress`.
"""

import io
import logging
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar

from tqdm import tqdm

__all__ = [
    "Phase",
    "Progress",
    "format_duration",
    "fractional_progress",
    "limit_progress",
    "log_progress",
    "no_progress",
    "progress_bar",
    "redirect_progress",
    "show_run_progress",
    "with_progress",
]

Progress = Callable[[int], object]
"""Callback that receives the number of items finished since the last call, like `tqdm.update`."""

Phase = Mapping[str, float]
"""Expected seconds of steps that may overlap, by the title of their bars and summed over windows.
A phase ends when a step of a later one starts."""

_BarFactory = Callable[[str, int | None, int, str], tqdm]

Item = TypeVar("Item")

LOG_INTERVAL_SECONDS = 20.0
"""Minimum time between progress lines in the log, shared by all bars."""
FIRST_LOG_INTERVAL_SECONDS = 5.0
"""Shorter minimum time before the first line of a new bar, which announces the task."""
REFRESH_INTERVAL_SECONDS = 0.5

PRIOR_FRACTION = 0.1
"""Fraction of the planned work after which the measured speed counts as much as the planned one."""
MIN_PRIOR_SECONDS = 10.0
"""Lower bound on that work, so that loading or compiling does not distort a short run."""

_LOG_FORMAT = "{desc}: {n_fmt} of {total_fmt} {unit}, {elapsed} so far, about {remaining} left"

_NO_ESTIMATE_SUFFIX = ", 00:00 so far, about ? left"

log = logging.getLogger(__name__)

_factories: list[_BarFactory] = []
"""The argument of each open `redirect_progress` block, innermost last."""


class _ThrottledLog(io.TextIOBase):
    """Text stream that forwards tqdm's status to the log at a limited rate."""

    last_logged = time.monotonic()

    def write(self, text: str) -> int:
        line = text.strip("\r\n \x1b[A").removesuffix(_NO_ESTIMATE_SUFFIX).replace(" of ? ", " ")
        if line and time.monotonic() - _ThrottledLog.last_logged > LOG_INTERVAL_SECONDS:
            _ThrottledLog.last_logged = time.monotonic()
            log.info("%s", line)
        return len(text)


class _Step(tqdm):
    """A bar that only counts, for the display of a run."""

    def __init__(self, title: str, total: int | None, done: int, unit: str):
        super().__init__(total=total, initial=done, disable=True)
        self.desc, self.unit, self.initial, self.is_open = title, unit, done, True
        self.postfix, self._count_lock = None, threading.Lock()

    def update(self, n: float | None = 1) -> None:
        with self._count_lock:
            self.n += n or 0
        super().update(n)

    def close(self) -> None:
        self.is_open = False

    def describe(self) -> str:
        """Return the title and the count, such as `flow: 3 of 150 pairs`."""
        count = f"{self.n} of {self.total}" if self.total else self.n
        return f"{self.desc}: {count} {self.unit}" + (f" ({self.postfix})" if self.postfix else "")


class _RunProgress:
    """The steps of a run so far, from which its remaining time is predicted.

    Steps repeat for each window. A bar around them with the unit `windows` tells how often.
    """

    def __init__(self, phases: Sequence[Phase]):
        self._phases, self._created = phases, time.monotonic()
        self._steps: list[_Step] = []
        self._lock = threading.Lock()
        self._fraction = 0.0
        self._current, self._start = -1, self._created  # the phase in progress
        self._windows, self._reused_windows = 1, 0  # of that phase
        self._spent = self._planned = 0.0  # seconds of the earlier phases

    def open_step(self, title: str, total: int | None, done: int, unit: str) -> _Step:
        """Register a step that starts now. It need not be part of the plan."""
        step = _Step(title, total, done, unit)
        with self._lock:
            for index in range(self._current + 1, len(self._phases)):
                if title in self._phases[index]:
                    self._start_phase(index)
                    break
            self._steps.append(step)
        return step

    def describe(self) -> tuple[float, str]:
        """Return the finished fraction of the run, which never falls, and a line of text."""
        with self._lock:
            elapsed, remaining = time.monotonic() - self._created, self._predict_remaining()
            steps = [step.describe() for step in self._steps if step.is_open]
            if not steps:
                steps = [f"after {self._steps[-1].desc}" if self._steps else "starting"]
        self._fraction = min(0.99, max(self._fraction, elapsed / (elapsed + remaining + 1e-9)))
        times = f"{tqdm.format_interval(elapsed)} so far, about {format_duration(remaining)} left"
        return self._fraction, f"{times} | {', '.join(steps)}"

    def _start_phase(self, index: int) -> None:
        now = time.monotonic()
        if self._current >= 0:
            self._spent += now - self._start
            self._planned += self._measure_phase()[0]
        self._current, self._start = index, now
        self._windows, self._reused_windows = 1, 0
        for step in self._steps:
            if step.is_open and step.unit == "windows" and step.total:
                self._windows, self._reused_windows = int(step.total), int(step.initial)

    def _predict_remaining(self) -> float:
        """Scale the current phase by its own rate, and later ones by that of the run so far."""
        totals = [sum(phase.values()) for phase in self._phases]
        if self._current < 0:
            return sum(totals)
        elapsed, (done, left) = time.monotonic() - self._start, self._measure_phase()
        prior = max(PRIOR_FRACTION * sum(totals), MIN_PRIOR_SECONDS)
        slowdown = (self._spent + elapsed + prior) / (self._planned + done + prior)
        prior = max(PRIOR_FRACTION * (done + left), MIN_PRIOR_SECONDS)
        own_slowdown = (elapsed + slowdown * prior) / (done + prior)
        return own_slowdown * left + slowdown * sum(totals[self._current + 1 :])

    def _measure_phase(self) -> tuple[float, float]:
        """Return the planned seconds of the current phase's work done in this run, and left."""
        done = left = 0.0
        for title, seconds in self._phases[self._current].items():
            steps = [step for step in self._steps if step.desc == title and step.total]
            pending = max(self._windows - self._reused_windows, len(steps))
            per_step = seconds / (self._reused_windows + pending)
            left += per_step * (pending - len(steps))
            for step in steps:
                assert step.total  # the others were left out
                done += per_step * (step.n - step.initial) / step.total
                if step.is_open:  # others are finished, or have stopped early
                    left += per_step * max(0, 1 - step.n / step.total)
        return done, left


@contextmanager
def redirect_progress(factory: _BarFactory) -> Iterator[None]:
    """Let `factory(title, total, done, unit)` create the bars of all threads within the block."""
    _factories.append(factory)
    try:
        yield
    finally:
        _factories.remove(factory)


@contextmanager
def show_run_progress(phases: Sequence[Phase]) -> Iterator[_RunProgress]:
    """Show one display for all progress bars that any thread opens within the block.

    Args:
        phases: Expected work in the order of execution. Phases may be skipped.
    """
    run, finished = _RunProgress(phases), threading.Event()
    bar: tqdm | None = None

    def show() -> None:
        while not finished.wait(REFRESH_INTERVAL_SECONDS if bar else LOG_INTERVAL_SECONDS):
            fraction, text = run.describe()
            if bar:
                bar.n = fraction
                bar.set_description_str(text)
            else:
                log.info("%.0f%%, %s", 100 * fraction, text)

    def clear(record: logging.LogRecord) -> bool:
        """Clear the line for a message. The next refresh draws the bar below it."""
        if bar:
            bar.clear()
        return True

    with ExitStack() as stack:
        if _is_interactive():
            layout = "{percentage:3.0f}%|{bar:12}| {desc}"
            bar = stack.enter_context(_make_bar(total=1, bar_format=layout, dynamic_ncols=True))
            for handler in logging.getLogger().handlers:
                handler.addFilter(clear)
                stack.callback(handler.removeFilter, clear)
        thread = threading.Thread(target=show, daemon=True)
        thread.start()
        try:
            with redirect_progress(run.open_step):
                yield run
        finally:
            finished.set()
            thread.join()
        if bar:
            bar.n = 1
            bar.set_description_str(f"done in {format_duration(bar.format_dict['elapsed'])}")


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
    if _factories:
        return _factories[-1](title, total, done, unit)
    if _is_interactive():
        return _make_bar(desc=title, total=total, initial=done, unit=f" {unit}")
    return log_progress(title, total, done, unit)


def log_progress(title: str, total: int | None, done: int, unit: str) -> tqdm:
    """Create a `progress_bar` that writes lines to the log."""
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


def limit_progress(progress: Progress, count: int) -> Progress:
    """Adapt `progress` to ignore what exceeds an estimated number of items.

    >>> done = []
    >>> advance = limit_progress(done.append, 4)
    >>> advance(3), advance(3), done
    (None, None, [3, 1])
    """

    def advance(increment: int) -> None:
        nonlocal count
        increment = max(0, min(increment, count))
        count -= increment
        progress(increment)

    return advance


def format_duration(seconds: float) -> str:
    """Round a duration to the precision of an estimate.

    >>> [format_duration(seconds) for seconds in (0.2, 660, 7200)]
    ['1 s', '11 min', '2.0 h']
    """
    if seconds >= 5400:
        return f"{seconds / 3600:.1f} h"
    return f"{max(1, round(seconds))} s" if seconds < 90 else f"{seconds / 60:.0f} min"


def _make_bar(**options: Any) -> tqdm:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # without ipywidgets a notebook shows a text bar
        from tqdm.auto import tqdm as bar
    return bar(**options)


def _is_interactive() -> bool:
    return sys.stderr is not None and (sys.stderr.isatty() or _in_notebook())


def _in_notebook() -> bool:
    """Return whether this process is a Jupyter kernel."""
    shell = sys.modules.get("IPython")
    return shell is not None and "IPKernelApp" in getattr(shell.get_ipython(), "config", {})
