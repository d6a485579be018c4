"""Edits as `edits.json` stores them, and the validation of untrusted ones."""

import re
from dataclasses import dataclass
from typing import Annotated, Literal, Self

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    StrictBool,
    TypeAdapter,
    ValidationError,
    model_validator,
)

from omni.errors import OmniError
from omni.runtime.limits import MAX_EDITS, MAX_NAME_CHARACTERS
from omni.tracking.edits.edit import IMAGE_KINDS, POINT_KINDS, RANGE_KINDS, Edit, EditKind
from omni.tracking.edits.frames import FrameNumber, SourceFrame

__all__ = [
    "IndexedLog",
    "SourcePoint",
    "StoredChange",
    "StoredEdit",
    "StoredLog",
    "parse_edit",
    "parse_log",
]

_Number = Annotated[float, Field(strict=True, gt=-(2**31), lt=2**31, allow_inf_nan=False)]
"""A finite JSON number within the range of a 32-bit integer."""

_Text = Annotated[str, Field(max_length=MAX_NAME_CHARACTERS)]
_Timestamp = Annotated[str, Field(max_length=40)]


def _check_text(kind: EditKind, text: str) -> None:
    if not text.isprintable():
        raise ValueError("text must be one line of printable characters")
    if kind == "color" and not re.fullmatch(r"#[0-9a-f]{6}|", text):
        raise ValueError(f"color {text!r} must have the form #rrggbb")
    # The name becomes part of a path, so it must not lead out of the folder.
    if kind in IMAGE_KINDS and not re.fullmatch(r"[0-9a-f]{20}\.png", text):
        raise ValueError(f"{text!r} is not the name of a stored image")


class _EditSchema(BaseModel, extra="forbid"):
    """The JSON form of an `Edit`."""

    kind: EditKind
    query: tuple[_Number, _Number, _Number] | None = None
    first: _Number = 0
    last: _Number = 0
    x: _Number = 0.0
    y: _Number = 0.0
    text: _Text = ""

    @model_validator(mode="after")
    def _check_fields(self) -> Self:
        _check_text(self.kind, self.text)
        if self.kind not in IMAGE_KINDS and self.query is None:
            raise ValueError(f"a {self.kind} edit needs a query (t, y, x)")
        return self


def parse_edit(values: object) -> Edit:
    """Validate untrusted JSON data and convert it to an edit.

    Raises:
        OmniError: A field is missing, unknown or invalid.
    """
    try:
        edit = _EditSchema.model_validate(values)
    except ValidationError as error:
        problem = error.errors()[0]
        message = problem["msg"].removeprefix("Value error, ")
        field = f" ({problem['loc'][0]})" if problem["loc"] else ""
        raise OmniError(f"invalid edit{field}: {message}") from None

    query = edit.query or (0.0, 0.0, 0.0)
    return Edit(edit.kind, query, int(edit.first), int(edit.last), edit.x, edit.y, edit.text)


@dataclass(frozen=True)
class SourcePoint:
    """A point in the source video.

    Attributes:
        frame: Its frame or, if its time is fractional, the selected one before it.
        y: Vertical position in original pixels.
        x: Horizontal position in original pixels.
        delay: Its time after `frame`, in source frames.
    """

    frame: SourceFrame
    y: _Number
    x: _Number
    delay: Annotated[_Number, Field(ge=0)] = 0.0

    def __str__(self) -> str:
        return f"y={self.y:g} x={self.x:g} of source frame {self.frame.number}"


@dataclass(frozen=True)
class StoredEdit:
    """An `Edit` in terms of the source video.

    Attributes:
        kind: Kind of edit.
        track: Point at which the track started when it was first edited; None for an image.
        name: Name of the track among the run's saved queries, if it has one.
        frame: The edited frame, or the first one of a range; None if the edit is of a whole track.
        last: Number of the last frame of a range.
        x: See `Edit`.
        y: See `Edit`.
        text: See `Edit`.
    """

    kind: EditKind
    track: SourcePoint | None = None
    name: str = ""
    frame: SourceFrame | None = None
    last: FrameNumber = 0
    x: _Number = 0.0
    y: _Number = 0.0
    text: _Text = ""

    def __post_init__(self) -> None:
        _check_text(self.kind, self.text)
        has_frame = self.kind in (*POINT_KINDS, *RANGE_KINDS, *IMAGE_KINDS)
        if (self.track is None, self.frame is not None) != (self.kind in IMAGE_KINDS, has_frame):
            raise ValueError(f"a {self.kind} edit has the wrong fields")

    @property
    def source_frame(self) -> SourceFrame:
        """The frame that it was made on: the edited one, or else that of the track's start."""
        if self.frame is not None:
            return self.frame
        assert self.track is not None
        return self.track.frame

    @property
    def target(self) -> SourcePoint:
        """Position of a pin or split."""
        return SourcePoint(self.source_frame, self.y, self.x)

    def __str__(self) -> str:
        """Describe the edit without frame indices, which it may have none of."""
        track = self.name or str(self.track or "")
        place = f"in source frame {self.frame.number}" if self.frame else self.text
        return " ".join(filter(None, [self.kind, track, place]))


@dataclass(frozen=True)
class StoredChange:
    """A group of edits that is undone and redone as a unit.

    Attributes:
        edits: One or more edits.
        made: ISO 8601 timestamp in UTC, or empty if none was recorded.
        undone: 0 if it applies. Of the undone changes, the last to be undone has the largest value.
    """

    edits: Annotated[tuple[StoredEdit, ...], Field(min_length=1)]
    made: _Timestamp = ""
    undone: Annotated[int, Field(strict=True, ge=0)] = 0


class _IndexedChange(BaseModel):
    edits: Annotated[tuple[Annotated[Edit, BeforeValidator(parse_edit)], ...], Field(min_length=1)]
    made: _Timestamp = ""
    undone: StrictBool = False


class _Log[Change: (StoredChange, _IndexedChange)](BaseModel):
    model_config = ConfigDict(extra="forbid")

    changes: list[Change]

    @model_validator(mode="after")
    def _check_length(self) -> Self:
        if sum(len(change.edits) for change in self.changes) > MAX_EDITS:
            raise ValueError("too many edits")
        return self


class StoredLog(_Log[StoredChange]):
    """Contents of `edits.json`."""

    version: Literal[3]


class IndexedLog(_Log[_IndexedChange]):
    """Contents of `edits.json` up to omni 0.2, whose edits count the run's selected frames."""

    version: Literal[2]


_LOG: TypeAdapter[StoredLog | IndexedLog] = TypeAdapter(
    Annotated[StoredLog | IndexedLog, Field(discriminator="version")]
)


def parse_log(values: object) -> StoredLog | IndexedLog:
    """Validate the untrusted contents of `edits.json`; raise `ValueError` if they are invalid."""
    return _LOG.validate_python(values)
