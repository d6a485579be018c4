"""Progress reporting: a bar in terminals and notebooks, periodic log lines elsewhere.

Each step of a command opens a `progress_bar`. Within `show_stage`, the steps are not shown
on their own, but feed the one bar of their stage. Stages and worker processes both take over the
bars with `redirect_progress`.
"""

import io
import logging
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Any

from tqdm import auto, tqdm
from tqdm.contrib.logging import logging_redirect_tqdm

from omni.runtime.periodic import call_periodically

__all__ = [
    "LoggedBar",
    "Progress",
    "StageProgress",
    "collect_steps",
    "fractional_progress",
    "limit_progress",
    "no_progress",
    "progress_bar",
    "redirect_progress",
    "report_slow_decoding",
    "report_stages",
    "show_stage",
    "use_thread_lock",
    "with_progress",
]

Progress = Callable[[int], object]
"""Callback that receives the number of items finished since the last call, like `tqdm.update`."""

StageProgress = Callable[[float, str], object]
"""Callback that receives the finished fraction of all stages, and the name of the current one."""

_BarFactory = Callable[[str, int | None, int, str, float], tqdm]


LOG_INTERVAL_SECONDS = 20.0
"""Minimum time between progress lines in the log, shared by all bars."""
FIRST_LOG_INTERVAL_SECONDS = 5.0
"""Shorter minimum time before the first line of a new bar, which announces the task."""
REFRESH_INTERVAL_SECONDS = 0.5
QUIET_DECODING_SECONDS = 2.0
"""Duration up to which `report_slow_decoding` shows nothing."""

_STAGE_FORMAT = "{desc:<16} |{bar}| {elapsed}{postfix}"

log = logging.getLogger(__name__)

_factories: list[_BarFactory] = []
"""The argument of each open `redirect_progress` block, innermost last."""

_steps: list[_Step] = []
"""The steps within `collect_steps`, oldest first. One can begin before its stage is shown."""

_listener: ContextVar[StageProgress | None] = ContextVar("listener", default=None)
"""The argument of `report_stages`."""


class _Step(tqdm):
    """A `progress_bar` that is described in words, instead of being drawn."""

    is_due = False
    """Whether its delay has passed."""

    def __init__(self, title: str, total: int | None, done: int, unit: str, delay: float):
        super().__init__(
            desc=title, total=total, initial=done, unit=unit, delay=delay, file=io.StringIO()
        )

    def refresh(self, *_: Any, **__: Any) -> None:
        """Draw nothing, and take no lock, which Ctrl-C could leave held."""
        self.is_due = True

    def __str__(self) -> str:
        """Return the title and the count, such as `flow: 30 of 150 pairs (01:38 left)`."""
        title = "" if self.desc == self.unit else "{desc}: "
        count = "{n} of {total} {unit}" if self.total else "{n} {unit}"
        estimate = " ({remaining} left)" if self.initial < self.n < (self.total or 0) else ""
        layout = title + count + estimate + "{postfix}"
        return self.format_meter(**{**self.format_dict, "bar_format": layout})


class LoggedBar(_Step):
    """A `progress_bar` that writes lines to the log."""

    _last_logged = time.monotonic()
    _is_announced = False

    def refresh(self, *_: Any, **__: Any) -> None:
        """Log the count, unless a line of any bar is too recent."""
        interval = LOG_INTERVAL_SECONDS if self._is_announced else FIRST_LOG_INTERVAL_SECONDS
        if time.monotonic() - LoggedBar._last_logged > interval:
            LoggedBar._last_logged = time.monotonic()
            self._is_announced = True
            log.info("%s", str(self))


class _StageStatus:
    """The state of a running stage, as told by the open steps."""

    def __init__(self, label: str):
        self.label = label
        self._fraction = 0.0
        self._started_at = time.monotonic()

    def measure_fraction(self) -> float:
        """Return how much of the oldest open step is done, which does not jump between steps."""
        if steps := self._list_open_steps():
            oldest = steps[0]
            self._fraction = min(1, oldest.n / oldest.total) if oldest.total else 0
        return self._fraction

    def draw(self, bar: tqdm) -> None:
        bar.n = self.measure_fraction()
        bar.set_postfix_str(", ".join(map(str, self._list_open_steps())))

    def write_line(self) -> None:
        elapsed = tqdm.format_interval(time.monotonic() - self._started_at)
        steps = "".join(f", {step}" for step in self._list_open_steps())
        log.info("%s: %s so far%s", self.label, elapsed, steps)

    def _list_open_steps(self) -> list[_Step]:
        """List the two oldest, preferably unfinished ones. More would not fit on a line."""
        steps = [step for step in _steps.copy() if step.is_due and not step.disable]
        unfinished = [step for step in steps if step.n != step.total]
        return (unfinished or steps)[:2]


@contextmanager
def show_stage(name: str, names: Sequence[str]) -> Iterator[None]:
    """Show a stage's bar, which every `progress_bar` of a thread or worker in the block feeds.

    Its label, such as `3/6 long tracks`, counts the `names` of all stages of the command. Without a
    terminal or notebook, or within `redirect_progress`, a line is logged at the start and then
    every `LOG_INTERVAL_SECONDS`.
    """
    status = _StageStatus(f"{names.index(name) + 1}/{len(names)} {name}")
    if listener := _listener.get():
        index = names.index(name)
        display = _report_stage(status, lambda done: listener((index + done) / len(names), name))
    else:
        is_drawn = _is_interactive() and set(_factories) <= {_open_step}
        display = (_draw_stage if is_drawn else _log_stage)(status)
    with display, collect_steps():
        yield


@contextmanager
def collect_steps() -> Iterator[None]:
    """Keep every `progress_bar` in the block for `show_stage`, also between two stages."""
    try:
        with redirect_progress(_open_step):
            yield
    finally:
        if _open_step not in _factories:
            _steps.clear()


def _open_step(title: str, total: int | None, done: int, unit: str, delay: float) -> _Step:
    step = _Step(title, total, done, unit, delay)
    _steps.append(step)
    return step


@contextmanager
def report_stages(listener: StageProgress | None) -> Iterator[None]:
    """Let each `show_stage` in the block call a function, if one is given, instead of drawing.

    It is called at the start of the stage, and then periodically from another thread. A stage has
    several steps, so its fraction can fall. An error in that thread is raised when the stage ends.
    """
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)


@contextmanager
def redirect_progress(factory: _BarFactory) -> Iterator[None]:
    """Let `factory` take the arguments of each `progress_bar` of all threads within the block."""
    _factories.append(factory)
    try:
        yield
    finally:
        _factories.remove(factory)


def use_thread_lock() -> None:
    """Replace tqdm's semaphore, of which Python warns as leaked if the process ends abruptly."""
    tqdm.set_lock(threading.RLock())


def progress_bar(
    title: str,
    total: int | None,
    done: int = 0,
    unit: str = "items",
    delay: float = 0,
    show: bool = True,
) -> tqdm:
    """Create a progress bar; use it as a context manager and advance it with `update(count)`.

    Args:
        title: Name of the task.
        total: Number of items, or None if unknown.
        done: Number of items already finished, when resuming.
        unit: Plural noun for the items.
        delay: Seconds before which the bar does not appear.
        show: Whether to report progress at all.
    """
    if not show or sys.stderr is None:
        return tqdm(disable=True)
    if _factories:
        return _factories[-1](title, total, done, unit, delay)
    if _is_interactive():
        return auto.tqdm(desc=title, total=total, initial=done, unit=f" {unit}", delay=delay)
    return LoggedBar(title, total, done, unit, delay)


def no_progress(count: float) -> None:
    """Ignore a progress update; the default `Progress` callback."""


def with_progress[Item](items: Iterable[Item], progress: Progress) -> Iterator[Item]:
    """Yield `items`, reporting each as finished when the next one is requested."""
    for item in items:
        yield item
        progress(1)


def report_slow_decoding[Item](frames: Iterable[Item], count: int) -> Iterator[Item]:
    """Yield all frames, and show progress through the first `count` if they take long."""
    remaining = iter(frames)
    if count > 0:
        with progress_bar("reading", count, unit="frames", delay=QUIET_DECODING_SECONDS) as bar:
            yield from with_progress(islice(remaining, count), bar.update)
    yield from remaining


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
    with auto.tqdm(desc=status.label, total=1, bar_format=layout, dynamic_ncols=True) as bar:
        with (
            logging_redirect_tqdm(),
            call_periodically(lambda: status.draw(bar), REFRESH_INTERVAL_SECONDS),
        ):
            yield
        bar.n = 1
        bar.set_postfix_str("done")


@contextmanager
def _report_stage(status: _StageStatus, report: Callable[[float], object]) -> Iterator[None]:
    errors: list[Exception] = []

    def poll() -> None:
        try:
            if not errors:
                report(status.measure_fraction())
        except Exception as error:
            errors.append(error)

    report(0)
    with call_periodically(poll, REFRESH_INTERVAL_SECONDS):
        yield
    if errors:
        raise errors[0]


@contextmanager
def _log_stage(status: _StageStatus) -> Iterator[None]:
    log.info("%s", status.label)
    with call_periodically(status.write_line, LOG_INTERVAL_SECONDS):
        yield


def _is_interactive() -> bool:
    return sys.stderr is not None and (sys.stderr.isatty() or _in_notebook())


def _in_notebook() -> bool:
    """Return whether this process is a Jupyter kernel."""
    shell = sys.modules.get("IPython")
    return shell is not None and "IPKernelApp" in getattr(shell.get_ipython(), "config", {})
