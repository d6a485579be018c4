"""Iterate over the tracks of a long video while it is being processed."""

import logging
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.geometry.queries import QueryOrder, check_queries
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order, read_valid_queries
from omni.pipeline.loading import load
from omni.pipeline.optimize import track
from omni.pipeline.run import Run
from omni.pipeline.spans.bookmark import Bookmark
from omni.pipeline.videos import default_folder
from omni.runtime.arguments import validate_arguments
from omni.runtime.isolation import isolate
from omni.runtime.log_labels import silence_loggers
from omni.runtime.processes import ProcessExecutor, can_start_workers
from omni.runtime.tasks import POLL_SECONDS, TaskGroup
from omni.runtime.threads import count_cores
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked
from omni.storage.manifest import read_manifest
from omni.tracking.edits.saved_queries import NamedQueries, read_requested_queries

__all__ = ["iter_tracks"]

log = logging.getLogger(__name__)


@validate_arguments
def iter_tracks(
    video: Run | Path | str,
    queries: Queries = None,
    run: Path | str | None = None,
    *,
    order: QueryOrder = "tyx",
    **options: Any,
) -> Iterator[Tracks]:
    """Yield the tracks of some points, a span of frames at a time, as soon as they are final.

    Given a video, `track` processes it meanwhile, and stops with the loop. Given a run, this only
    reads, and waits for any command that is processing it. A point is invisible in the spans before
    that of its query; `Run.tracks` tracks it backward too.

    Args:
        video: Video file, folder of frames or pattern; or a `Run` or run folder.
        queries: (N, 3) points, or a file of points. Defaults to the run's points or grid.
        run: Run folder of a video; see `track`.
        order: Convention of an array of queries; see `Run.tracks`.
        **options: Further options of `track`, for a video.

    Yields:
        The tracks of all points in consecutive frames, whose indices are `timeline.times`.

    Raises:
        OmniError: An input is invalid, `track` fails, or the run has no finished frames.

    Examples:
        >>> for tracks in omni.iter_tracks("long.mp4", "points.csv"):  # doctest: +SKIP
        ...     print(tracks.timeline.numbers[-1], tracks.tracks[:, -1])
    """
    queries = apply_order(queries, order)
    if isinstance(video, Run) or RunPaths(Path(video)).is_run:
        if run is not None or options:
            raise OmniError(
                f"iter_tracks only reads a run: give {', '.join(options) or 'run'} to omni.track"
            )
        folder = video.folder if isinstance(video, Run) else Path(video)
        return _follow(folder, queries, partial(is_locked, folder))
    folder = default_folder(os.fspath(video), run)
    return _process(partial(track, video, folder, queries=queries, **options), folder)


def _process(command: Callable[[], Run], folder: Path) -> Iterator[Tracks]:
    """Run a command in another process, where it cannot disturb the loop, and follow it."""
    if not can_start_workers():
        command()
        yield from _follow(folder, None, lambda: False)
        return
    earlier = _describe(folder)
    with ProcessExecutor([None], count_cores()) as executor, TaskGroup(executor) as group:
        future = group.submit(_complete, command)

        def is_running() -> bool:
            return not (future.done() and future.result())  # which raises its error

        # Until the command has begun, the folder may hold the results of other options.
        while is_running() and _describe(folder) == earlier:
            time.sleep(POLL_SECONDS)
        yield from _follow(folder, None, is_running)
        future.result()


def _complete(command: Callable[[], Run]) -> bool:
    return bool(command())


def _describe(folder: Path) -> object:
    """Return the finished spans, unless they are about to be replaced."""
    with suppress(OmniError):
        return None if RunPaths(folder).has_previous else read_manifest(folder).get("spans")
    return None


def _follow(folder: Path, queries: Queries, is_running: Callable[[], bool]) -> Iterator[Tracks]:
    """Yield the spans that no later one can change, and the rest once no command is running."""
    reader = _Reader(queries)
    seen = None
    while True:
        is_last = not is_running()
        if not is_last and (spans := _describe(folder)) in (seen, None, []):
            time.sleep(POLL_SECONDS)
            continue
        seen = None if is_last else spans
        with silence_loggers(["omni.pipeline.loading", "omni.pipeline.run"], logging.ERROR):
            run = load(folder)
            store = run.store
        is_whole = store.num_frames == store.total_frames
        stops = [span.stop for span in store.list_spans()]
        for stop in stops if is_last or is_whole else stops[:-1]:
            if stop > reader.start:
                yield isolate(reader.read)(run, stop)
        if is_last or is_whole:
            break
    if not is_whole:
        log.warning(
            "%s was stopped after %d of %d frames", folder, reader.start, store.total_frames
        )


class _Reader:
    """Tracks points from where it has left them, in a run that grows."""

    def __init__(self, queries: Queries):
        self.start = 0
        self._given = queries
        self._queries: NamedQueries | None = None
        self._bookmarks = {False: Bookmark(), True: Bookmark()}  # without and with the fit

    def read(self, run: Run, stop: int) -> Tracks:
        """Return the tracks in the frames from `start` to `stop`, and move on."""
        points, names = self._queries = self._queries or self._load_queries(run)
        has_fit = bool(run.fitted and run.fitted.finished)
        run = run if has_fit else run.without_fit()
        bookmark = self._bookmarks[has_fit]
        bookmark.start, self.start = self.start, stop
        is_due = points[:, 0] <= stop - 1
        is_edited = is_due & run.corrections.is_edited(points)
        masks = is_due & ~is_edited, is_edited, ~is_due
        with bookmark.advance(run, stop) as (sparse, times):
            methods: list[Callable] = [sparse.tracks, run.predictor.tracks, sparse.await_queries]
            parts = [
                method(points[rows], times)
                for method, rows in zip(methods, masks, strict=True)
                if rows.any()
            ]
        order = np.concatenate([np.flatnonzero(rows) for rows in masks]).argsort()
        return Tracks.concatenate(parts).subset(order).with_names(names)

    def _load_queries(self, run: Run) -> NamedQueries:
        frames = run.edits.frames
        timeline = frames.whole or frames.timeline
        if isinstance(self._given, np.ndarray):
            return NamedQueries.of(check_queries(self._given, len(timeline.times), frames.region))
        if self._given is not None:
            return NamedQueries.of(
                *read_valid_queries(self._given, timeline, frames.region, run.store)
            )
        return read_requested_queries(run.folder, frames, timeline) or NamedQueries.of(
            run.queries()
        )
