"""Find the track that a user means by a name or by a typed point."""

import logging
from collections.abc import Iterable
from difflib import get_close_matches
from pathlib import Path

import numpy as np

from omni.errors import OmniError, short_repr
from omni.geometry.queries import parse_points
from omni.tracking.edits.edit import IMAGE_KINDS, Edit, Query, format_point
from omni.tracking.edits.held import has_run_frames
from omni.tracking.edits.identity import list_edited_queries, match_query
from omni.tracking.edits.log import EditLog
from omni.tracking.edits.saved_queries import (
    NamedQueries,
    find_track_file,
    read_saved_queries,
    read_tracked_queries,
)

__all__ = ["KnownTracks"]

log = logging.getLogger(__name__)


class KnownTracks:
    """The saved and the edited tracks of a run, by their queries and their names.

    Args:
        folder: Run folder.
    """

    def __init__(self, folder: Path):
        edit_log = EditLog(folder)
        edits = edit_log.track_edits
        saved = None
        try:
            saved = read_saved_queries(folder, edit_log.frames)
            if saved is None and (file := find_track_file(folder)) and has_run_frames(file):
                saved = NamedQueries.of(read_tracked_queries(file).points)  # the grid
        except OmniError as error:  # the edited tracks must remain within reach
            log.warning("%s", error)
        points, names = saved or NamedQueries.of()
        self._points = np.concatenate([points, list_edited_queries(edits)])
        self._rejected = list_edited_queries(edit for edit in edits if edit.kind == "reject")
        labels = {edit.query: edit.text for edit in edits if edit.kind == "name"}
        rows = zip(map(tuple, points.tolist()), names, strict=True)
        self._named = [(query, name) for query, name in [*labels.items(), *rows] if name]
        self._named_points = np.array([point for point, _ in self._named]).reshape(-1, 3)

    def __contains__(self, name: str) -> bool:
        return any(name == other for _, other in self._named)

    def add_name(self, query: Query, name: str) -> None:
        """Make a name known that is about to be given, and warn if another track has it too."""
        for other in self._find_all(name)[:1]:
            if not match_query(np.array([other]), query)[0] and not self._is_rejected(other):
                log.warning("%s is already the name of %s: rename one", name, format_point(other))
        self._named.insert(0, (query, name))
        self._named_points = np.vstack([query, self._named_points])

    def find(self, text: str) -> Query:
        """Return the query (t, y, x) of a name or of a text `T,Y,X`.

        Raises:
            OmniError: The text is neither a point nor the name of exactly one track.
        """
        queries = self._find_all(text)
        if not queries and "," in text:
            return tuple(parse_points([text])[0].tolist())
        if not queries:
            names = list(dict.fromkeys(name for _, name in self._named))
            hint = ", ".join(dict.fromkeys([*get_close_matches(text, names), *names])) or "none"
            raise OmniError(
                f"no track is named {short_repr(text)} (names: {hint:.200}): give a name, or the "
                "track's starting point as T,Y,X"
            )
        if not match_query(np.array(queries), queries[0]).all():
            points = " and ".join(dict.fromkeys(map(format_point, queries)))
            raise OmniError(
                f"several tracks are named {short_repr(text)}: give one of {points:.200} instead"
            )
        return queries[0]

    def warn_if_unknown(self, query: Query) -> None:
        """Log a warning, with the nearest track, if a query is none of these tracks."""
        if match_query(self._points, query).any():
            return
        t, y, x = query
        message = f"{format_point(query)} is not among the run's saved or edited tracks"
        if len(self._points):
            offsets = self._points - query
            distances = np.hypot(offsets[:, 1], offsets[:, 2])
            nearest = self._points[np.lexsort([distances, np.abs(offsets[:, 0])])[0]]
            message += f", of which {self._describe(tuple(nearest.tolist()))} is the nearest"
        if match_query(self._points, (t, x, y)).any():
            message += f". With y before x, {self._describe((t, x, y))} is one"
        log.warning("%s: the edit applies to a new track, and --undo takes it back", message)

    def list_names(self, queries: Iterable[Query]) -> list[str]:
        """Return the name of each query, or "" if it has none."""
        rows = (np.flatnonzero(match_query(self._named_points, query)) for query in queries)
        return [self._named[row[0]][1] if len(row) else "" for row in rows]

    def describe_tracks(self, edits: Iterable[Edit]) -> str:
        """Return text to append to some edits, with the name of each track that has one."""
        kept = (edit for edit in edits if edit.kind not in (*IMAGE_KINDS, "name"))
        queries = list(dict.fromkeys(edit.query for edit in kept))
        named = zip(queries, self.list_names(queries), strict=True)
        return "".join(f" ({format_point(query)} is {name})" for query, name in named if name)

    def _find_all(self, name: str) -> list[Query]:
        """List the queries of a name. A rejected track yields it to any other."""
        queries = [query for query, other in self._named if other == name]
        return [query for query in queries if not self._is_rejected(query)] or queries

    def _is_rejected(self, query: Query) -> bool:
        return bool(match_query(self._rejected, query).any())

    def _describe(self, query: Query) -> str:
        (name,) = self.list_names([query])
        return f"{name} ({format_point(query)})" if name else format_point(query)
