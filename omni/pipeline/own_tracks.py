"""The run's own tracks: its saved queries or else its grid, and every track that has an edit.

These are what the run's `tracks.npz` holds, what a plain export writes, and what the viewer lists.
"""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from omni.errors import OmniError
from omni.geometry.queries import check_queries, parse_points
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_valid_queries
from omni.pipeline.run import Run
from omni.pipeline.saved_request import read_request
from omni.storage.report import read_output_record

__all__ = ["NamedQueries", "add_edited_queries", "read_saved_queries"]

log = logging.getLogger(__name__)


class NamedQueries(NamedTuple):
    """(N, 3) queries (t, y, x) and their N names, which are empty for unnamed points."""

    points: np.ndarray
    names: list[str]


def read_saved_queries(run: Run) -> NamedQueries | None:
    """Return the points that the run was asked to track, or None if it tracks its default grid.

    Raises:
        OmniError: The points are invalid, or their file is gone and the run has not tracked them.
    """
    saved = read_request(run.folder)
    if saved is None:
        return None
    request = saved.request
    store = run.store
    given = parse_points(request.points) if request.points else request.queries
    if given is None:
        return None
    if isinstance(given, np.ndarray):
        points = check_queries(given, store.num_frames, store.region)
        return NamedQueries(points, [""] * len(points))
    if not Path(given).exists():
        return _read_tracked_queries(run, given)
    points, names = read_valid_queries(given, store.timeline, store.region)
    return NamedQueries(points, names or [""] * len(points))


def add_edited_queries(
    run: Run, points: np.ndarray, names: Sequence[str] | None = None
) -> NamedQueries:
    """Append the edited tracks that are not among (N, 3) queries, and apply the edited names.

    The N queries keep their rows, even if they were rejected.
    """
    corrections = run.corrections
    complete = np.concatenate([points, corrections.list_other_queries(points)], dtype=np.float32)
    given = list(names or [""] * len(points))
    given += [""] * (len(complete) - len(points))
    edited = corrections.get_labels("name", complete)
    return NamedQueries(complete, [new or old for new, old in zip(edited, given, strict=True)])


def _read_tracked_queries(run: Run, missing: Path | str) -> NamedQueries:
    """Take the saved queries from the run's file of tracks, because their own file is gone."""
    for path in filter(Path.is_file, (run.paths.tracks, run.paths.unfitted_tracks)):
        log.info("%s no longer exists: using the queries in %s", missing, path)
        tracks = Tracks.load(path)
        count = len(tracks.tracks) - read_output_record(path).num_added
        names = [""] * count if tracks.point_names is None else tracks.point_names.tolist()
        return NamedQueries(tracks.query_points[:count], names[:count])
    raise OmniError(
        f"the saved --queries of {run.folder} is no longer at {missing}: put it back, or give "
        "other points"
    )
