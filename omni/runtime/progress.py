"""Progress reporting: a bar in terminals and notebooks, periodic log lines elsewhere.

Each step of a command opens a `progress_bar`. Within `StageProgress.show`, the steps are not shown
on their own, but feed the one bar of their stage. Stages and worker processes both take over the
bars with `redirect_progress`.
"""

import io
import logging
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, redirect_stderr
from functools import cache
from typing import Any, TypeVar

from tqdm import tqdm

from omni.runtime.compilation import COMPILATION
from omni.runtime.forking import ForkSafeLock
from omni.runtime.periodic import call_periodically

__all__ = [
    "Progress",
    "StageProgress",
    "fractional_progress",
    "limit_progress",
    "log_progress",
    "no_progress",
    "progress_bar",
    "redirect_progress",
    "with_progress",
]

Progress = Callable[[int], object]
"""Callback that receives the number of items finished since the last call, like `tqdm.update`."""

_BarFactory = Callable[[str, int | None, int, str], tqdm]

Item = TypeVar("Item")

LOG_INTERVAL_SECONDS = 20.0
"""Minimum time between progress lines in the log, shared by all bars."""
FIRST_LOG_INTERVAL_SECONDS = 5.0
"""Shorter minimum time before the first line of a new bar, which announces the task."""
REFRESH_INTERVAL_SECONDS = 0.5
STALE_SECONDS = 15.0
"""Time without progress after which an estimate is dropped, unless an item takes about as long."""
MIN_TIMED_ITEMS = 20
"""Number of items that an estimate needs, because the first ones include loading a network."""
MIN_TIMED_FRACTION = 0.05
"""Fraction of all items that suffices too."""

_STAGE_FORMAT = "{desc:<16} |{bar}| {elapsed}{postfix}"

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
    """A bar that only counts, for the display of its stage."""

    def __init__(self, title: str, total: int | None, done: int, unit: str):
        super().__init__(total=total, initial=done, disable=True)
        self.desc = title
        self.unit = unit
        self.initial = done
        self.is_open = True
        self.postfix = None
        self._count_lock = ForkSafeLock()
        self._opened_at = COMPILATION.read_working_time()
        self._updated_at = self._opened_at

    def update(self, n: float | None = 1) -> None:
        with self._count_lock:
            self.n += n or 0
            if n:
                self._updated_at = COMPILATION.read_working_time()
        super().update(n)

    def close(self) -> None:
        self.is_open = False

    def describe(self) -> str:
        """Return the title and the count, such as `flow: 30 of 150 pairs (01:38 left)`."""
        done = self.n
        text = f"{done} of {self.total} {self.unit}" if self.total else f"{done} {self.unit}"
        needed = min(MIN_TIMED_ITEMS, MIN_TIMED_FRACTION * (self.total or 0))
        if self.total and self.initial + needed <= done < self.total:
            seconds_per_item = (self._updated_at - self._opened_at) / (done - self.initial)
            waited = COMPILATION.read_working_time() - self._updated_at
            if waited < max(STALE_SECONDS, 3 * seconds_per_item):
                left = seconds_per_item * (self.total - done) - min(waited, seconds_per_item)
                text += f" ({tqdm.format_interval(left)} left)" if left >= 1 else ""
        if self.postfix:
            text += f", {self.postfix}"
        return text if self.desc == self.unit else f"{self.desc}: {text}"


class _StageStatus:
    """The steps of a running stage, which any thread may open."""

    def __init__(self, label: str):
        self.label = label
        self._started_at = time.monotonic()
        self._steps: list[_Step] = []

    def open_step(self, title: str, total: int | None, done: int, unit: str) -> _Step:
        step = _Step(title, total, done, unit)
        self._steps.append(step)
        return step

    def draw(self, bar: tqdm) -> None:
        """Fill the bar by the oldest open step, so that it does not jump between steps."""
        if steps := self._list_open_steps():
            oldest = steps[0]
            bar.n = min(1, oldest.n / oldest.total) if oldest.total else 0
        bar.set_postfix_str(", ".join(self._describe()))

    def write_line(self) -> None:
        elapsed = tqdm.format_interval(time.monotonic() - self._started_at)
        steps = "".join(f", {text}" for text in self._describe())
        log.info("%s: %s so far%s", self.label, elapsed, steps)

    def _describe(self) -> list[str]:
        steps = [step.describe() for step in self._list_open_steps()]
        return ["compiling kernels", *steps] if COMPILATION.is_running else steps

    def _list_open_steps(self) -> list[_Step]:
        """List the two oldest, preferably unfinished ones. More would not fit on a line."""
        steps = [step for step in self._steps if step.is_open]
        unfinished = [step for step in steps if step.n != step.total]
        return (unfinished or steps)[:2]


class StageProgress:
    """One numbered progress bar for each stage of a command, such as `3/6 long tracks`.

    Args:
        names: Stages in the order of execution.
    """

    def __init__(self, names: Sequence[str]):
        self._names = list(names)

    @contextmanager
    def show(self, name: str) -> Iterator[None]:
        """Show a stage's bar, which every `progress_bar` of a thread or worker in the block feeds.

        Without a terminal or notebook, or within `redirect_progress`, a line is logged at the start
        and then every `LOG_INTERVAL_SECONDS`.

        Raises:
            ValueError: `name` is not one of the stages.
        """
        status = _StageStatus(f"{self._names.index(name) + 1}/{len(self._names)} {name}")
        display = _draw_stage if _is_interactive() and not _factories else _log_stage
        with display(status), redirect_progress(status.open_step):
            yield


@contextmanager
def redirect_progress(factory: _BarFactory) -> Iterator[None]:
    """Let `factory(title, total, done, unit)` create the bars of all threads within the block."""
    _factories.append(factory)
    try:
        yield
    finally:
        _factories.remove(factory)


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
    return _exclude_compilation(tqdm)(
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
    done = 0.0
    reported = 0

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


@contextmanager
def _draw_stage(status: _StageStatus) -> Iterator[None]:
    # A fixed width keeps the bar still while the text changes. Widgets only accept a plain {bar}.
    layout = _STAGE_FORMAT if _in_notebook() else _STAGE_FORMAT.replace("{bar}", "{bar:10}")
    with _make_bar(desc=status.label, total=1, bar_format=layout, dynamic_ncols=True) as bar:
        with (
            _write_above_bars(),
            call_periodically(lambda: status.draw(bar), REFRESH_INTERVAL_SECONDS),
        ):
            yield
        bar.n = 1
        bar.set_postfix_str("done")


@contextmanager
def _log_stage(status: _StageStatus) -> Iterator[None]:
    log.info("%s", status.label)
    with call_periodically(status.write_line, LOG_INTERVAL_SECONDS):
        yield


@contextmanager
def _write_above_bars() -> Iterator[None]:
    """Give log messages and warnings on stderr lines of their own, above the bars."""
    from tqdm.contrib import DummyTqdmFile  # imports tqdm.auto, whose warning `_make_bar` hides

    stderr = sys.stderr
    above: Any = DummyTqdmFile(stderr)
    with redirect_stderr(above), ExitStack() as stack:
        for handler in logging.getLogger().handlers:
            if isinstance(handler, logging.StreamHandler) and handler.stream is stderr:
                handler.setStream(above)
                stack.callback(handler.setStream, stderr)
        yield


def _make_bar(**options: Any) -> tqdm:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # without ipywidgets a notebook shows a text bar
        from tqdm.auto import tqdm as bar
    return _exclude_compilation(bar)(**options)


@cache
def _exclude_compilation(base: Any) -> Callable[..., tqdm]:
    """Derive a class of bars whose rate, and thus their estimate, leaves out compilation."""

    class Bar(base):
        def __init__(self, **options: Any):
            self._opened_at = COMPILATION.read_working_time()
            super().__init__(**options)

        @property
        def format_dict(self) -> dict[str, Any]:
            seconds = COMPILATION.read_working_time() - self._opened_at
            values: dict[str, Any] = super().format_dict
            if seconds > 0:
                values["rate"] = (self.n - values.get("initial", 0)) / seconds
            return values

    return Bar


def _is_interactive() -> bool:
    return sys.stderr is not None and (sys.stderr.isatty() or _in_notebook())


def _in_notebook() -> bool:
    """Return whether this process is a Jupyter kernel."""
    shell = sys.modules.get("IPython")
    return shell is not None and "IPKernelApp" in getattr(shell.get_ipython(), "config", {})
