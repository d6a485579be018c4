"""Convert between stored edits and those of a run's present frames and queries."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache

import numpy as np

from omni.tracking.edits.edit import (
    IMAGE_KINDS,
    POINT_KINDS,
    RANGE_KINDS,
    Edit,
    Query,
    format_point,
)
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.identity import match_query
from omni.tracking.edits.saved_queries import NamedQueries
from omni.tracking.edits.splits import Entry, divide_at_splits
from omni.tracking.edits.stored import SourcePoint, StoredChange, StoredEdit

__all__ = ["EditEncoder", "Placement", "complete_changes"]

MAX_NUDGE_PX = 4.0
"""Distance up to which a query that has moved within its frame is taken for the same point."""


class Placement:
    """The effect of stored changes on a run.

    A track starts at the query that has its name, or else where it started when it was edited. If
    that frame is not selected, it starts at its oldest pin in one that is. An edit has no effect if
    its frame is not selected, if it lies outside the region, or if its track has no start.

    Args:
        changes: The changes to apply, each with its index in the history.
        frames: Frames of the run.
        tables: Queries in which names are looked up, in order of precedence.

    Attributes:
        queries: Present query (t, y, x) of each track that has one.
        edits: The edits that have an effect, in chronological order, each with the index of its
            change.
        num_kept: Number of edits without effect.
        notes: For each name that has taken edits far from where they were made, or has left them
            behind, a message that says so.
        nudged: The tracks whose names have taken them to a query nearby.
    """

    def __init__(
        self,
        changes: Iterable[tuple[int, StoredChange]],
        frames: RunFrames,
        tables: Sequence[NamedQueries] = (),
    ):
        self._frames = frames
        self._tables = tables
        self.notes: list[str] = []
        self.nudged: set[SourcePoint] = set()
        entries = divide_at_splits(Entry(k, edit) for k, change in changes for edit in change.edits)
        by_track: dict[SourcePoint, list[StoredEdit]] = defaultdict(list)
        for _, edit in entries:
            if edit.track is not None:
                by_track[edit.track].append(edit)
            if edit.kind == "split":
                by_track.setdefault(edit.target, [])
        located = {track: self._locate_track(track, edits) for track, edits in by_track.items()}
        self.queries = {track: query for track, query in located.items() if query}
        self.edits = [(k, placed) for k, stored in entries if (placed := self._place(stored))]
        self.num_kept = len(entries) - len(self.edits)

    def _locate_track(self, track: SourcePoint, edits: Sequence[StoredEdit]) -> Query | None:
        pins = (self._locate(edit.target) for edit in edits if edit.kind == "pin")
        pin = next(filter(None, pins), None)
        if pin is None and not self._frames.is_same_video(track.frame):
            return None  # the names of another video mean nothing here
        start = self._locate(track)
        name = next((edit.name for edit in reversed(edits) if edit.name), "")
        label = next((edit.text for edit in reversed(edits) if edit.kind == "name"), "")
        for table in self._tables:
            # A label may repeat the name of another query, so it counts only nearby.
            for query in table.by_name.get(label), table.by_name.get(name):
                if _is_near(query, start):
                    self.nudged.add(track)
                    return query
            if query:
                self.notes.append(
                    f"the corrections of {name} follow its query from {track} to "
                    f"{_encode_point(query, self._frames)}. If that is another point, move the "
                    "query to the corrected one, or rename it"
                )
                return query
        query = start or pin
        if name and query and not any(match_query(t.points, query).any() for t in self._tables):
            self.notes.append(
                f"no query is named {name} any more, so its corrections apply to a track of its "
                f"own, {format_point(query)}"
            )
        return query

    def _locate(self, point: SourcePoint) -> Query | None:
        """Return a point as (t, y, x), or None if it is outside the frames or the region."""
        frames = self._frames
        index = frames.find(point.frame)
        if index is None or not frames.region.contains(np.array([point.x, point.y], np.float32)):
            return None
        if not point.delay:
            return float(index), point.y, point.x
        number = point.frame.number + point.delay
        if number > frames.numbers[-1]:
            return None
        return float(np.interp(number, frames.numbers, frames.timeline.times)), point.y, point.x

    def _place(self, stored: StoredEdit) -> Edit | None:
        frames = self._frames
        kind = stored.kind
        if stored.track is None:
            index = frames.find(stored.source_frame)
            return None if index is None else Edit(kind, first=index, text=stored.text)
        query = self.queries.get(stored.track)
        if kind in POINT_KINDS:
            target = self._locate(stored.target)
            query = query or target  # the new half of a split outlasts the old one
            return query and target and Edit(kind, query, int(target[0]), x=stored.x, y=stored.y)
        if query is None:
            return None
        if kind in RANGE_KINDS:
            indices = frames.find_range(stored.source_frame.number, stored.last)
            has_effect = indices and frames.is_same_video(stored.source_frame)
            return Edit(kind, query, indices[0], indices[-1]) if has_effect else None
        return Edit(kind, query, text=stored.text)


class EditEncoder:
    """Converts edits of a run's present frames to stored ones, in which a track has one identity.

    Args:
        frames: Frames of the run.
        known: `Placement.queries` of the earlier edits.
    """

    def __init__(self, frames: RunFrames, known: dict[SourcePoint, Query]):
        self._frames = frames
        self._tracks = list(known)
        self._queries = np.array(list(known.values()), np.float32).reshape(-1, 3)

    def encode(self, edit: Edit) -> StoredEdit:
        """Convert an edit that lies within the frames."""
        frames = self._frames
        if edit.kind in IMAGE_KINDS:
            return StoredEdit(edit.kind, frame=frames.name(edit.first), text=edit.text)
        stored = self._identify(edit.query)
        if edit.kind in RANGE_KINDS:
            last = frames.numbers[min(edit.last, len(frames) - 1)]
            return StoredEdit(edit.kind, stored, frame=frames.name(edit.first), last=last)
        if edit.kind not in POINT_KINDS:
            return StoredEdit(edit.kind, stored, text=edit.text)
        encoded = StoredEdit(edit.kind, stored, frame=frames.name(edit.first), x=edit.x, y=edit.y)
        if edit.kind == "split":
            self._add(encoded.target, edit.target)
        return encoded

    def _identify(self, query: Query) -> SourcePoint:
        if (matches := match_query(self._queries, query)).any():
            return self._tracks[matches.argmax()]
        point = _encode_point(query, self._frames)
        self._add(point, query)
        return point

    def _add(self, track: SourcePoint, query: Query) -> None:
        self._tracks.append(track)
        self._queries = np.vstack([self._queries, query], dtype=np.float32)


def complete_changes(
    changes: Sequence[StoredChange],
    frames: RunFrames,
    saved: NamedQueries,
    earlier: NamedQueries | None = None,
) -> list[StoredChange]:
    """Add the hashes of their frames and the names of their tracks to the edits that lack them.

    A track whose query has been nudged also gets its new start, so that it can be renamed there.

    Args:
        changes: Changes of a run.
        frames: Its frames.
        saved: Its saved queries.
        earlier: An earlier version of these, in which to look the tracks up instead.
    """
    placement = Placement(enumerate(changes) if saved.by_name else (), frames, [saved])
    queries = placement.queries
    halves = {edit.target for change in changes for edit in change.edits if edit.kind == "split"}
    starts = {track: _encode_point(queries[track], frames) for track in placement.nudged - halves}
    find_name = cache((earlier or saved).find_name)

    def complete(edit: StoredEdit) -> StoredEdit:
        query = edit.track and not edit.name and queries.get(edit.track)
        if query and (name := find_name(query)) in saved.by_name:
            edit = replace(edit, name=name)
        if edit.track in starts:
            edit = replace(edit, track=starts[edit.track])
        if edit.track and not edit.track.frame.video:
            edit = replace(edit, track=replace(edit.track, frame=frames.complete(edit.track.frame)))
        if edit.frame and not edit.frame.video:
            edit = replace(edit, frame=frames.complete(edit.frame))
        return edit

    return [replace(change, edits=tuple(map(complete, change.edits))) for change in changes]


def _encode_point(query: Query, frames: RunFrames) -> SourcePoint:
    t, y, x = query
    frame = frames.name(int(t))
    delay = t % 1 and t % 1 * (frames.numbers[int(t) + 1] - frame.number)
    return SourcePoint(frame, y, x, delay)


def _is_near(first: Query | None, second: Query | None) -> bool:
    if first is None or second is None:
        return False
    t, y, x = np.subtract(first, second)
    return bool(abs(t) < 0.5 and np.hypot(y, x) <= MAX_NUDGE_PX)
