"""Which tracks the edits refer to, and in which frames these exist. This needs no tracker.

An edit identifies its track by the query (t, y, x). A split ends that track, and starts another.
"""

from collections.abc import Iterable, Sequence

import numpy as np

from omni.errors import OmniError
from omni.tracking.edits.edit import MOTION_KINDS, Edit, Query, format_point

__all__ = ["check_effect", "is_split", "list_edited_queries", "match_query"]

QUERY_TOLERANCE_PX = 0.5
"""Distance below which two queries in the same frame identify the same track."""


def match_query(queries: np.ndarray, query: Query) -> np.ndarray:
    """Return an (N,) mask of the `queries` (N, 3) that equal `query` up to rounding."""
    t, y, x = query
    same_frame = np.abs(queries[:, 0] - t) < 0.5
    distance = np.hypot(queries[:, 1] - np.float32(y), queries[:, 2] - np.float32(x))
    return same_frame & (distance < QUERY_TOLERANCE_PX)


def is_split(edit: Edit) -> bool:
    """Return whether an edit starts another track. A stored split may point at its own query."""
    return edit.kind == "split" and not _is_same(edit.query, edit.target)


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


def check_effect(edit: Edit, earlier: Sequence[Edit]) -> None:
    """Raise `OmniError` if a new edit could not be seen after earlier ones, or empties a track."""
    if edit.kind not in MOTION_KINDS or edit.kind == "reject":
        return
    track = f"the track {format_point(edit.query)}"
    start = 0
    for other in earlier:
        if other.kind == "reject" and _is_same(other.query, edit.query):
            raise OmniError(f"{track} was rejected: undo that, or track a point beside it")
        if not is_split(other):
            continue
        if _is_same(other.target, edit.query):
            start = max(start, other.first)
        if _is_same(other.query, edit.query) and edit.first >= other.first:
            raise OmniError(
                f"{track} was split at t = {other.first}: from there on, correct the track "
                f"{format_point(other.target)}"
            )

    if max(edit.first, edit.last) < start:
        raise OmniError(f"{track} was split off at t = {start}: correct it from there on")
    if edit.kind == "split" and (edit.first <= start or edit.first == round(edit.query[0])):
        raise OmniError(f"{track} starts at t = {edit.first}: split it in a later frame")


def _is_same(first: Query, second: Query) -> bool:
    return bool(match_query(np.array([first], np.float32), second)[0])
