"""Show progress while the user waits for frames that are decoded only to be checked or skipped."""

import logging
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from omni.runtime.progress import progress_bar

__all__ = ["report_slow_decoding"]

Frame = TypeVar("Frame")

QUIET_SECONDS = 2.0
"""Duration up to which decoding is not reported."""

_log = logging.getLogger(__name__)


def report_slow_decoding(frames: Iterable[Frame], path: Path, count: int) -> Iterator[Frame]:
    """Yield all frames, and show progress through the first `count` if they take long."""
    remaining = iter(frames)
    started_at = time.monotonic()
    bar = None
    with ExitStack() as stack:
        for position, frame in zip(range(count), remaining, strict=False):
            if bar is None and time.monotonic() - started_at >= QUIET_SECONDS:
                # Without a terminal, the bar's own first line may be a long time away.
                _log.info("reading through %d frames of %s", count, path.name)
                bar = stack.enter_context(progress_bar("reading", count, position, "frames"))
            if bar is not None:
                bar.update()
            yield frame
    yield from remaining
