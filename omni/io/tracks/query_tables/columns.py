"""Find out what each column of a query table means, and which program wrote it."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from omni.io.tables.units import FRAMES, SECONDS, parse_unit, split_unit

__all__ = [
    "IMAGEJ",
    "OMNI",
    "TRACKMATE",
    "Column",
    "Layout",
    "Program",
    "Role",
    "describe_columns",
    "find_layout",
]


class Role(Enum):
    """The property of a point that a column states."""

    X = auto()
    Y = auto()
    INDEX = auto()  # omni's `t`
    FRAME = auto()  # a frame in a count that the table does not state
    SLICE = auto()  # ImageJ's word for a frame, or for a focal plane
    CLOCK = auto()
    PLANE = auto()
    VIDEO = auto()
    UNIT = auto()
    PIXEL_SIZE = auto()
    FACTOR = auto()
    OFFSET = auto()
    TIME_OFFSET = auto()
    CONVENTION = auto()  # where positions count from, or whether they are fractions of the frame
    WIDTH = auto()
    HEIGHT = auto()
    OTHER = auto()


_ID = r"( ?(id|idx|index|no|nr|num|number|#|n°))?"
_IMAGE = "(image|img|frame|video)"

_NAMES = {
    Role.X: "x",
    Role.Y: "y",
    Role.INDEX: "t|time",
    Role.FRAME: f"((source|video) )?(frames?|time ?point|time ?step){_ID}|t ?(idx|index)",
    Role.SLICE: f"slice{_ID}",
    Role.CLOCK: "time ?stamp|position t",
    Role.PLANE: (
        f"(z|plane|ch|channel){_ID}|(position|pos) z|(z|focal) ?(plane|slice|pos|position|level)"
    ),
    Role.VIDEO: (
        "(video|movie|clip|recording|sequence|series|stack|camera|cam|view|well|fov|image|img|file)"
        f"( ?(name|file|filename|path))?{_ID}|path"
    ),
    Role.UNIT: "((x|y|xy|t|time|length|space|spatial|position|coordinate) ?)?units?",
    Role.PIXEL_SIZE: "(pixel|px) ?(size|spacing|pitch)",
    Role.FACTOR: (
        r"(scale|scaling|zoom|resize|downscale|downsample)( factor)?|binning|calibration|mpp"
        r"|(nm|[uµμ]m|microns?|mm|cm|m)( per |/)(px|pixel)|(px|pixels?)( per |/)\w+"
    ),
    Role.OFFSET: "[xy] ?(offset|origin)|(offset|origin|crop|roi) ?[xy]0?",
    Role.TIME_OFFSET: "(t|time|frame) ?offset|(start|first) ?frame|frame ?start",
    Role.CONVENTION: "origin|normali[sz]ed|relative|(flip(ped)?|invert(ed)?) ?[xy]?|y ?(up|axis)",
    Role.WIDTH: f"{_IMAGE} ?w(idth)?",
    Role.HEIGHT: f"{_IMAGE} ?h(eight)?",
}
"""Names of the columns that could change a point's meaning, with spaces between their words."""

_NAPARI_AXIS = re.compile(r"axis-(\d)")


class Column(NamedTuple):
    """The column at a `place` in the header, with the `name` and the `unit` in its `title`."""

    place: int
    title: str
    name: str
    unit: str
    role: Role


class Program(NamedTuple):
    """The conventions of a program's tables.

    Attributes:
        name: Name for messages.
        first_frame: Number of the first frame of the video file; None if frames count as omni's.
        center: What to add to a position in pixels, to get omni's convention.
        is_calibrated: Whether positions without a unit are in that of the video's calibration.
    """

    name: str
    first_frame: int | None = None
    center: float = 0
    is_calibrated: bool = False


OMNI = Program("omni")
NAPARI = Program("napari", 0, 0.5)
IMAGEJ = Program("ImageJ", 1, 0, is_calibrated=True)
TRACKMATE = Program("TrackMate", 0, 0.5, is_calibrated=True)


@dataclass(frozen=True)
class Layout:
    """All columns of a table, the program that wrote it, and the column that gives the frames."""

    columns: list[Column]
    program: Program
    time: Column

    def select(self, *roles: Role) -> list[Column]:
        """List the columns that have one of the roles."""
        return [column for column in self.columns if column.role in roles]


def describe_columns(header: Sequence[str], units: Sequence[str] = ()) -> list[Column]:
    """Describe the columns of a `Table.header`, given the `units` of any row of units."""
    axes = sorted(title for title in header if _NAPARI_AXIS.fullmatch(title))
    known = dict.fromkeys(axes, Role.PLANE)
    if len(axes) > 2:  # napari puts time first, and y and x last
        known |= {axes[0]: Role.FRAME, axes[-2]: Role.Y, axes[-1]: Role.X}
    if "frame" in header:  # Imaris has such columns too, but they count from its stage's origin
        known |= {"position_x": Role.X, "position_y": Role.Y}
    columns = []
    for place, title in enumerate(header):
        name, unit, role = (title, "", known[title]) if title in known else _parse_title(title)
        unit = unit or (units[place] if units else "")
        if role in (Role.INDEX, Role.FRAME) and unit not in ("", FRAMES):
            role = Role.CLOCK
        columns.append(Column(place, title, name, unit, role))
    return columns


def find_layout(columns: list[Column]) -> Layout | None:
    """Return the layout of a table, or None if its columns do not state a frame and a position."""
    if not {Role.X, Role.Y} <= {column.role for column in columns}:
        return None
    names = {column.name for column in columns}
    program = OMNI
    frame_names: tuple[str, ...] = ()
    if {"position_x", "frame"} <= names or {"spot id", "frame"} <= names:
        program, frame_names = TRACKMATE, ("frame",)
    elif "x" not in names:
        program, frame_names = NAPARI, ("axis-0",)
    elif " " in names:  # the title of ImageJ's row numbers
        program, frame_names = IMAGEJ, ("frame", "slice")
    # TrackMate's T is the time, whatever its unit.
    order = frame_names if program == TRACKMATE else ("t", *frame_names, "time")
    frames = [c for name in order for c in columns if c.name == name and c.role != Role.CLOCK]
    clocks = [column for column in columns if column.role == Role.CLOCK and column.unit]
    return next((Layout(columns, program, time) for time in frames + clocks), None)


@lru_cache(maxsize=1024)
def _parse_title(title: str) -> tuple[str, str, Role]:
    """Return the name, the unit and the role of a column."""
    if (role := _find_role(title)) != Role.OTHER:
        return title, "", role
    # The short names also have other meanings, such as the minimum of an intensity.
    if (
        title.startswith(("sec", "millisec", "msec", "minute", "hour"))
        and parse_unit(title) in SECONDS
    ):
        return title, parse_unit(title), Role.CLOCK
    name, unit = split_unit(title)
    role = _find_role(name)
    is_bound = role in (Role.X, Role.Y) and unit in SECONDS  # x_min
    return (title, "", Role.OTHER) if is_bound else (name, unit, role)


def _find_role(name: str) -> Role:
    words = re.sub(r"[\s_.-]+", " ", name).strip()
    return next((role for role, names in _NAMES.items() if re.fullmatch(names, words)), Role.OTHER)
