"""The points that a run was asked to track, with their names. Reading them needs no tracker."""

import logging
from collections import Counter
from functools import cached_property, lru_cache
from itertools import compress
from pathlib import Path
from typing import NamedTuple

import numpy as np
from pydantic import BaseModel, ValidationError

from omni.errors import OmniError
from omni.geometry.queries import check_queries, parse_points
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import read_point_names
from omni.io.tracks.queries import read_valid_queries
from omni.io.video.relocation import find_input
from omni.runtime.archives import read_arrays
from omni.runtime.files import describe_file, find_recorded, read_json
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.tracking.edits.edit import Query
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.held import read_held_edits
from omni.tracking.edits.identity import match_query

__all__ = [
    "NamedQueries",
    "find_track_file",
    "read_requested_queries",
    "read_saved_queries",
    "read_tracked_queries",
]


log = logging.getLogger(__name__)


class _Columns(NamedTuple):
    points: np.ndarray
    names: list[str]


class NamedQueries(_Columns):
    """(N, 3) float32 `points` (t, y, x) and their N `names`, which are empty for unnamed ones."""

    @classmethod
    def of(cls, points: np.ndarray | None = None, names: list[str] | None = None) -> NamedQueries:
        """Make a table in which the points, or only their names, may be missing."""
        points = np.empty((0, 3), np.float32) if points is None else points
        return cls(points, names or [""] * len(points))

    @cached_property
    def by_name(self) -> dict[str, Query]:
        """The query of each name that only one has."""
        counts = Counter(self.names)
        rows = {name: row for row, name in enumerate(self.names) if name and counts[name] == 1}
        return dict(zip(rows, map(tuple, self.points[[*rows.values()]].tolist()), strict=True))

    def find_name(self, query: Query) -> str:
        """Return the name by which a query is known, or "" if it has none of its own."""
        if not self.by_name:
            return ""
        rows = np.flatnonzero(match_query(self.points, query))
        nearest_first = rows[np.abs(self.points[rows] - query).sum(1).argsort(kind="stable")]
        return next((self.names[r] for r in nearest_first if self.names[r] in self.by_name), "")


class _Options(BaseModel):
    points: list[str] = []
    queries: str | list[tuple[float, float, float]] | None = None


class _Request(BaseModel):
    """The part of `request.json` that selects the points."""

    options: _Options


_latest: dict[tuple, NamedQueries] = {}
"""The file of queries that was read last, because every use of the edits asks for it."""

_search_input = lru_cache(maxsize=1)(find_input)  # it may have to decode the video


def read_saved_queries(folder: Path, frames: RunFrames) -> NamedQueries | None:
    """Return the points that a run was asked to track, or None if it tracks its default grid.

    Those that start in unfinished frames are left out.

    Raises:
        OmniError: The points are invalid, or their file is gone and the run has not tracked them.
    """
    saved = read_requested_queries(folder, frames, frames.whole or frames.timeline)
    if saved is None or frames.whole is None:
        return saved
    kept = saved.points[:, 0] <= len(frames) - 1
    return NamedQueries(saved.points[kept], [*compress(saved.names, kept)])


def read_requested_queries(
    folder: Path, frames: RunFrames, timeline: Timeline
) -> NamedQueries | None:
    """Do `read_saved_queries` for all frames, given their timeline."""
    try:
        options = _Request.model_validate(read_json(RunPaths(folder).request)).options
    except ValidationError:
        return None
    given = parse_points(options.points) if options.points else options.queries
    if given is None:
        return None
    if not isinstance(given, str):
        return NamedQueries.of(
            check_queries(np.reshape(given, (-1, 3)), len(timeline.times), frames.region)
        )

    path = find_recorded(given, folder)
    if not path.exists():
        path = _search_input(given, folder.absolute())
    file = path if path.exists() else find_track_file(folder)
    if file is None:
        raise OmniError(
            f"the saved --queries of {folder} is no longer at {path}: put it back, or give other "
            "points"
        )
    version = (
        file,
        repr((describe_file(file), timeline.fps)),
        len(frames),
        frames.selection,
        frames.region,
    )
    if (saved := _latest.get(version)) is None:
        if file == path:
            table = read_valid_queries(path, timeline, frames.region, Store(folder))
            saved = NamedQueries.of(*table)
        else:
            log.info("%s no longer exists: using the queries in %s", path, file)
            saved = read_tracked_queries(file)
        _latest.clear()
        _latest[version] = saved
    return saved


def find_track_file(folder: Path) -> Path | None:
    """Return a run's `tracks.npz`, or else its `chains.npz`, or None if it has neither."""
    paths = RunPaths(folder)
    return next(filter(Path.is_file, (paths.tracks, paths.unfitted_tracks)), None)


def read_tracked_queries(path: Path) -> NamedQueries:
    """Read the queries of a run's file of tracks, without those that only an edit has added.

    Raises:
        OmniError: The file is unreadable.
    """
    names = "query_points", "point_names"
    data = read_arrays(path, names[:1], text=names[1:], only=names)
    points = data["query_points"]
    if points.shape[1:] != (3,):
        raise OmniError(f"{path} is damaged: delete it, and run the command again")
    texts = read_point_names(path, data, len(points))
    held = read_held_edits(path)
    given = slice(len(points) - (held.num_added if held else 0))
    return NamedQueries.of(
        points[given].astype(np.float32), None if texts is None else texts[given].tolist()
    )
