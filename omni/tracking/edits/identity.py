"""Which tracks the edits refer to, and in which frames these exist. This needs no tracker.

An `Edit` identifies its track by the query (t, y, x). A split ends that track, and starts another.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache

import numpy as np

from omni.errors import OmniError
from omni.tracking.edits.edit import MOTION_KINDS, RANGE_KINDS, Edit, Query, format_point

__all__ = [
    "check_effect",
    "is_split",
    "is_split_off",
    "list_changed_queries",
    "list_edited_queries",
    "match_query",
    "snap_to_pixels",
]

QUERY_TOLERANCE_PX = 0.5
"""Distance below which two queries in the same frame identify the same track."""


def match_query(queries: np.ndarray, query: Query) -> np.ndarray:
    """Return an (N,) mask of the `queries` (N, 3) that equal `query` up to rounding."""
    t, y, x = query
    same_frame = np.abs(queries[:, 0] - t) < 0.5
    distance = np.hypot(queries[:, 1] - np.float32(y), queries[:, 2] - np.float32(x))
    return same_frame & (distance < QUERY_TOLERANCE_PX)


def snap_to_pixels(edits: Iterable[Edit], queries: np.ndarray) -> list[Edit]:
    """Return the edits that change the tracks of a grid (N, 3), with the queries of that grid.

    An edit belongs to the grid point in the pixel that contains its query, if there is one.

    >>> grid = np.array([[0, 19.5, 99.5], [0, 20.5, 100.5]])
    >>> pins = [Edit("pin", (0, 20, x), 6, x=91, y=34) for x in (100, 101)]
    >>> print(*snap_to_pixels(pins, grid))
    pin 0,20.5,100.5 at 6,34,91
    """
    pixels = np.floor(queries[:, 1:])

    @cache
    def snap(query: Query) -> Query | None:
        t, y, x = query
        # The points of an even stride lie on the corners of pixels, where rounding must not matter.
        rows = np.flatnonzero(np.abs(pixels[:, 0] - y) <= 1)
        is_inside = (pixels[rows] == np.floor([y, x])).all(1) & (abs(queries[rows, 0] - t) < 0.5)
        rows = rows[is_inside | match_query(queries[rows], query)]
        return tuple(queries[rows[0]].tolist()) if len(rows) else None

    snapped = []
    for edit in edits:
        if edit.kind not in MOTION_KINDS:
            continue
        query = snap(edit.query)
        if is_split(edit) and (target := snap(edit.target)):
            snapped.append(replace(edit, query=query or edit.query, y=target[1], x=target[2]))
        elif query:
            snapped.append(replace(edit, query=query))
    return snapped


def is_split(edit: Edit) -> bool:
    """Return whether an edit starts another track. A stored split may point at its own query."""
    return edit.kind == "split" and not _is_same(edit.query, edit.target)


def is_split_off(split: Edit, times: np.ndarray) -> np.ndarray:
    """Return the (T,) mask of the times that a split takes from its track and gives the new one."""
    return times <= split.first if split.first < round(split.query[0]) else times >= split.first


def list_edited_queries(edits: Iterable[Edit]) -> np.ndarray:
    """Return the (N, 3) queries of the edited and the split-off tracks, each once and in order."""
    mentioned: list[Query] = []
    for edit in edits:
        mentioned += [edit.query, edit.target] if is_split(edit) else [edit.query]

    distinct = list(dict.fromkeys(mentioned))
    queries = np.array(distinct, np.float32).reshape(-1, 3)
    is_first = np.zeros(len(queries), bool)
    for row, query in enumerate(distinct):
        is_first[row] = not (match_query(queries, query) & is_first).any()
    return queries[is_first]


def list_changed_queries(edits: Iterable[Edit]) -> np.ndarray:
    """Return the queries (M, 3) at which an edit changes positions or visibility."""
    return list_edited_queries(edit for edit in edits if edit.kind in MOTION_KINDS)


def check_effect(edit: Edit, earlier: Sequence[Edit]) -> None:
    """Raise `OmniError` if a new edit could not be seen after earlier ones, or empties a track."""
    if edit.kind not in MOTION_KINDS or edit.kind == "reject":
        return
    track = f"the track {format_point(edit.query)}"
    ends = np.array([edit.first, edit.last if edit.kind in RANGE_KINDS else edit.first])
    if ends[1] < ends[0]:
        raise OmniError(f"the range from {edit.first} to {edit.last} is empty")
    for other in earlier:
        if other.kind == "reject" and _is_same(other.query, edit.query):
            raise OmniError(f"{track} was rejected: undo that, or track a point beside it")
        if not is_split(other):
            continue
        is_new = is_split_off(other, ends)
        if _is_same(other.query, edit.query) and is_new.all():
            raise OmniError(
                f"{track} was split at t = {other.first}: in frame {edit.first}, correct the track "
                f"{format_point(other.target)}"
            )
        if _is_same(other.target, edit.query) and not is_new.any():
            raise OmniError(
                f"{track} was split off at t = {other.first}: in frame {edit.first}, correct the "
                f"track {format_point(other.query)}"
            )
    if edit.kind == "split" and edit.first == round(edit.query[0]):
        raise OmniError(f"{track} starts at t = {edit.first}: split it in another frame")


def _is_same(first: Query, second: Query) -> bool:
    return bool(match_query(np.array([first], np.float32), second)[0])
