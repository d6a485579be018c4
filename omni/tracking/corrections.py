"""Corrections made by hand, which hold for all tracks that are read out.

An edit belongs to a query `(t, y, x)`, whose track it corrects. A pin says where the point is in
another frame: see `pins`.

Letters: N points, T times. Positions are pixels of the original video.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Literal, get_args

import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.core.region import Region
from omni.geometry.coords import length
from omni.io.tracks.api import Tracks
from omni.tracking.pins import HELPED, Pinned, lead

__all__ = ["EDIT_KINDS", "Corrections", "Edit", "compute_review_priority", "is_same"]

SAME = 0.5
"""Pixels between two queries that are the same."""

Query = tuple[float, float, float]
"""t, y, x"""

Kind = Literal["pin", "hide", "show", "split", "reject", "name", "group", "color", "paint", "mask"]
EDIT_KINDS: tuple[Kind, ...] = get_args(Kind)

Through = Callable[[np.ndarray, np.ndarray], Pinned]
"""The track through places `(S, 3)`, the first its query, at times `(T,)`."""


@dataclass(frozen=True)
class Edit:
    """One correction.

    Attributes:
        kind: `pin`: the point is at `x`, `y` in frame `first`. `hide`, `show`: it is hidden, or
            visible, from frame `first` to `last`. `split`: from frame `first` on, where the track
            is at `x`, `y`, it follows another point. `reject`: the track is wrong throughout.
            `name`, `group`, `color`: the track has this `text`. `paint`, `mask`: `text` is the name
            of a picture that belongs on frame `first`.
        query: t, y, x of the track.
        first, last: frames.
        x, y: pixels of the video.
        text: see `kind`.
    """

    kind: Kind
    query: Query = (0.0, 0.0, 0.0)
    first: int = 0
    last: int = 0
    x: float = 0.0
    y: float = 0.0
    text: str = ""

    @property
    def target(self) -> Query:
        """t, y, x that the edit names besides its query."""
        return float(self.first), self.y, self.x

    def __str__(self) -> str:
        """As `omni edit` takes and lists it; positions are t,y,x.

        >>> str(Edit("hide", (0, 35, 55), 3, 8))
        'hide 0,35,55 from 3 to 8'
        """
        query, place = (",".join(f"{v:g}" for v in each) for each in (self.query, self.target))
        match self.kind:
            case "pin" | "split":
                return f"{self.kind} {query} at {place}"
            case "hide" | "show":
                return f"{self.kind} {query} from {self.first} to {self.last}"
            case "paint" | "mask":
                return f"{self.kind} frame {self.first}"
        return f"{self.kind} {query} {self.text}".rstrip()


@dataclass(frozen=True)
class Corrections:
    """The corrections of a run, ready to be applied to its tracks.

    Attributes:
        edits: in the order in which they were made.
        read: the pinned tracks that were read out last, by their places and times. A dense export
            asks again for every part of the picture, and `replace` hands them on to other edits.
    """

    edits: Sequence[Edit] = ()
    read: dict[tuple[bytes, bytes], Pinned] = field(default_factory=dict)

    def apply(self, tracks: Tracks, through: Through, region: Region, frames: np.ndarray) -> Tracks:
        """The same tracks as corrected. Those rejected are hidden in every frame.

        Args:
            tracks: as read out, at every frame at least: corrections depend on the whole track.
            through: reads out those that are pinned.
            region: the part of the video that is processed.
            frames: (T, h, w, 3) uint8 of that part.
        """
        if not self.edits:
            return tracks
        found, corrected = self.pinned(tracks.timeline.times, through), deepcopy(tracks)
        for pinned in found.values():
            lead(corrected, pinned, region, frames)
        for query, pinned in found.items():
            for name, values in corrected.arrays.items():
                values[is_same(tracks.query_points, query)] = pinned.right.arrays[name]
        for edit in self.edits:
            _show(corrected, edit)
        return corrected

    def pinned(self, times: np.ndarray, through: Through) -> dict[Query, Pinned]:
        """Every pinned track by its query, at times (T,) in frames."""
        found, before = dict[Query, Pinned](), self.read.copy()
        self.read.clear()
        for query, places in self._places().items():
            key = places.tobytes(), times.tobytes()
            found[query] = self.read[key] = before.get(key) or through(places, times)
        return found

    def is_rejected(self, query_points: np.ndarray) -> np.ndarray:
        """(N,) bool, which of the queries (N, 3) have a track that was rejected."""
        wrong = [is_same(query_points, e.query) for e in self.edits if e.kind == "reject"]
        return np.any([np.zeros(len(query_points), bool), *wrong], axis=0)

    def update_queries(self, query_points: np.ndarray) -> np.ndarray:
        """The queries (N, 3) without those rejected, and with those of the points that their tracks
        follow from a split on.
        """
        points = np.asarray(query_points, np.float32)
        for edit in self.edits:
            new = edit.kind == "split" and not is_same(points, edit.target).any()
            if new and is_same(points, edit.query).any():
                points = np.concatenate([points, np.array([edit.target], np.float32)])
        return points[~self.is_rejected(points)]

    def get_labels(self, kind: Kind, query_points: np.ndarray) -> list[str]:
        """The `name`, `group` or `color` of queries (N, 3), empty where none was given."""
        texts = np.full(len(query_points), "", object)
        for edit in self.edits:
            if edit.kind == kind:
                texts[is_same(query_points, edit.query)] = edit.text
        return list(texts)

    def _places(self) -> dict[Query, np.ndarray]:
        """Where (S, 3) each pinned point is, by its query, which pins may name up to rounding.

        Of two pins in a frame the later one holds. One in the query's own frame takes its place.
        """
        pins = [edit for edit in self.edits if edit.kind == "pin"]
        queries, found = np.array([pin.query for pin in pins]), dict[Query, dict[int, Query]]()
        for pin in pins:
            query = pins[int(is_same(queries, pin.query).argmax())].query
            found.setdefault(query, {round(query[0]): query})[pin.first] = pin.target
        return {query: np.array([*at.values()], np.float32) for query, at in found.items()}


def compute_review_priority(tracks: Tracks) -> np.ndarray:
    """(N, T) how much a pin in each frame is expected to help; 0 where one has been placed.

    That is the probability that the point is seen and its position wrong, in this frame and around
    it, as a pin helps the frames beside it, too.
    """
    wrong = (tracks.visibility - tracks.confidence).clip(0)
    return gaussian_filter1d(wrong, HELPED, axis=1, mode="constant") * (wrong > 0)


def is_same(queries: np.ndarray, query: Query) -> np.ndarray:
    """(N,) bool, whether queries (N, 3) are another one, up to rounding."""
    apart = length(queries[:, 1:] - np.array(query[1:], np.float32))
    return (np.abs(queries[:, 0] - query[0]) < 0.5) & (apart < SAME)


def _show(tracks: Tracks, edit: Edit) -> None:
    """Hide or show what an edit says, in place."""
    moments, own = tracks.timeline.times, is_same(tracks.query_points, edit.query)[:, None]
    match edit.kind:
        case "hide" | "show":
            where = own & (moments >= edit.first) & (moments <= edit.last)
        case "split":
            later = is_same(tracks.query_points, edit.target)[:, None]
            where = np.where(moments < edit.first, later, own)
        case "reject":
            where = own[:, 0]
        case _:
            return
    tracks.visible[where] = tracks.visibility[where] = tracks.confidence[where] = (
        edit.kind == "show"
    )
