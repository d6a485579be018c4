"""`Edit`, one manual correction. Recording and listing edits needs no tracker."""

from dataclasses import dataclass
from typing import Literal

__all__ = [
    "IMAGE_KINDS",
    "MOTION_KINDS",
    "POINT_KINDS",
    "RANGE_KINDS",
    "Edit",
    "EditKind",
    "Query",
    "format_point",
]

Query = tuple[float, float, float]
"""A point (t, y, x)."""

EditKind = Literal[
    "pin", "hide", "show", "split", "reject", "name", "group", "color", "paint", "mask"
]
"""Type of an edit; see `Edit`."""

MOTION_KINDS: tuple[EditKind, ...] = ("pin", "hide", "show", "split", "reject")
"""Kinds of edits that change the positions or the visibility of a track."""

POINT_KINDS: tuple[EditKind, ...] = ("pin", "split")
"""Kinds of edits that have a position in one frame."""

RANGE_KINDS: tuple[EditKind, ...] = ("hide", "show")
"""Kinds of edits that cover a range of frames."""

IMAGE_KINDS: tuple[EditKind, ...] = ("paint", "mask")
"""Kinds of edits that attach an image to a frame instead of changing a track."""


@dataclass(frozen=True)
class Edit:
    """One manual correction, in the frames that a run has now.

    The kinds of edit are:

    - `pin`: the point is at (`x`, `y`) in frame `first`. This ends an earlier `hide` there.
    - `hide`, `show`: the point is invisible or visible from frame `first` to `last`. It is never
      shown outside the frame, or beyond a cut.
    - `split`: a new track at (`x`, `y`) takes over frame `first`, and all frames that lie beyond it
      as seen from the query.
    - `reject`: the whole track is wrong.
    - `name`, `group`, `color`: the track is labeled with `text`.
    - `paint`, `mask`: the image file named `text` belongs to frame `first`.

    Attributes:
        kind: Kind of edit.
        query: Query (t, y, x) of the edited track.
        first: Index of the edited frame, or of the first one in a range.
        last: Index of the last frame in a range, inclusive.
        x: Horizontal position in original pixels.
        y: Vertical position in original pixels.
        text: Label or file name.
    """

    kind: EditKind
    query: Query = (0.0, 0.0, 0.0)
    first: int = 0
    last: int = 0
    x: float = 0.0
    y: float = 0.0
    text: str = ""

    @property
    def target(self) -> Query:
        """Position (t, y, x) of a pin or split."""
        return float(self.first), self.y, self.x

    def __str__(self) -> str:
        """Format the edit as `omni edit` lists it, with positions as t,y,x.

        >>> str(Edit("hide", (0, 35, 55), 3, 8))
        'hide 0,35,55 from 3 to 8'
        """
        query = format_point(self.query)
        match self.kind:
            case "pin" | "split":
                return f"{self.kind} {query} at {format_point(self.target)}"
            case "hide" | "show":
                return f"{self.kind} {query} from {self.first} to {self.last}"
            case "paint" | "mask":
                return f"{self.kind} frame {self.first}"
        return f"{self.kind} {query} {self.text}".rstrip()


def format_point(point: Query) -> str:
    """Format a point as t,y,x."""
    return ",".join(f"{value:g}" for value in point)
