"""The tracks that the viewer shows of a run: the stored ones, and those that it always lists."""

import logging
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.pipeline.outputs.current_tracks import read_current_tracks
from omni.pipeline.own_tracks import NamedQueries, add_edited_queries, read_saved_queries
from omni.pipeline.run import Run
from omni.runtime.files import describe_file
from omni.tracking.edits.held import has_run_frames

__all__ = ["StoredTracks", "limit_tracks", "list_user_queries"]

log = logging.getLogger(__name__)

MAX_STORED_TRACKS = 4096
"""Largest number of a run's saved tracks that are shown. Edited ones are shown in addition."""


def list_user_queries(run: Run) -> NamedQueries:
    """Return a run's saved queries, or a subset if they are many, and those of its edited tracks.

    The default grid and rejected tracks are left out.
    """
    saved = None
    try:
        saved = read_saved_queries(run)
    except OmniError as error:  # the edited tracks must remain within reach
        log.warning("%s", error)
    points, names = saved or (np.empty((0, 3), np.float32), [])
    rows = evenly_spaced_indices(len(points), MAX_STORED_TRACKS)
    points, names = add_edited_queries(run, points[rows], [names[row] for row in rows])
    kept = np.flatnonzero(~run.corrections.is_rejected(points))
    return NamedQueries(points[kept], [names[row] for row in kept])


def limit_tracks(tracks: Tracks) -> Tracks:
    """Return at most `MAX_STORED_TRACKS` evenly spaced tracks."""
    return tracks.subset(evenly_spaced_indices(len(tracks.tracks), MAX_STORED_TRACKS))


class StoredTracks:
    """The uncorrected tracks of the queries in a run's best file, cached for each source.

    Make a new one when the fit changes.
    """

    def __init__(self) -> None:
        self._cache: dict[str, tuple[object, Tracks]] = {}

    def read(self, view: Run, source: str, default: str) -> Tracks | None:
        """Read the tracks if this source wrote the file, or else track its queries again.

        Args:
            view: View of the run whose tracks come from `source`.
            source: Name of the source.
            default: Name of the source that writes `tracks.npz`.

        Returns:
            Up to `MAX_STORED_TRACKS` tracks, or None if the run has no file of tracks in its
            present frames.
        """
        files = (default, view.paths.tracks), ("flow", view.paths.unfitted_tracks)
        for writer, path in files:
            # A command that changes the frames replaces this file last, which can be hours later.
            if path.is_file() and has_run_frames(path):
                version = path, describe_file(path)
                if source not in self._cache or self._cache[source][0] != version:
                    self._cache[source] = version, _read_file(view, path, source == writer)
                return self._cache[source][1]
        return None

    def track(self, view: Run, source: str, queries: np.ndarray) -> Tracks:
        """Return uncorrected tracks of (N, 3) queries, reusing those that `read` has cached."""
        predictor = view.uncorrected().predictor
        if source not in self._cache:
            return predictor.tracks(queries)
        _, stored = self._cache[source]
        rows = {tuple(query): row for row, query in enumerate(stored.query_points.tolist())}
        index = np.array([rows.get(tuple(query), -1) for query in queries.tolist()], int)
        if (is_new := index < 0).any():
            index[is_new] = len(stored.tracks) + np.arange(is_new.sum())
            stored = Tracks.concatenate([stored, predictor.tracks(queries[is_new])])
        return stored.subset(index)


def _read_file(view: Run, path: Path, is_writer: bool) -> Tracks:
    uncorrected = view.uncorrected()
    tracks = limit_tracks(read_current_tracks(uncorrected, path))
    return tracks if is_writer else uncorrected.predictor.tracks(tracks.query_points)
