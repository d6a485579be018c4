"""Read a query table, and use or refuse each column that could change a point's meaning."""

import math
import re
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.tables.numbers import parse_number
from omni.io.tables.reading import Table, read_table
from omni.io.tracks.query_tables.columns import (
    IMAGEJ,
    Layout,
    Role,
    describe_columns,
    find_layout,
)
from omni.io.tracks.query_tables.frames import convert_frames, is_export
from omni.io.tracks.query_tables.positions import choose_axis, convert_positions
from omni.io.tracks.query_tables.sources import check_single_plane, check_single_video
from omni.io.tracks.query_tables.stated_units import check_title, extract_units

if TYPE_CHECKING:
    from omni.io.calibration import Calibration

__all__ = ["read_query_table"]

_COUNTERS = ("track", "index", " ")
"""First columns of omni's, napari's and ImageJ's tables, which hold numbers and never names."""

_STATED_SIZE = re.compile(r"\W*made_by\W+omni\W.*?width\W+(\d{1,9})\W+height\W+(\d{1,9})")
"""The frame size in omni's metadata line, also after a spreadsheet has split and quoted it."""

_SPREADSHEET_ERROR = re.compile(r"#(N/A|NV|[A-Z/0]+[!?])")

_TOTAL = re.compile(r"(grand |sub)?totals?:?|sum(me)?:?", re.IGNORECASE)

_HEADER_ADVICE = (
    "If a column such as frame counts from 0, rename it to t. A table of napari, ImageJ or "
    "TrackMate needs its header as it was saved, with a frame column and ImageJ's row numbers"
)

_IMAGEJ_SUMMARY = ["Mean", "SD", "Min", "Max"]
"""Labels of the rows that ImageJ's command Summarize appends."""


def read_query_table(
    path: Path,
    timeline: Timeline | None,
    size: tuple[int, int] | None,
    find_calibration: Callable[[], Calibration | None],
) -> tuple[dict[str, np.ndarray], list[str] | None, list[int]]:
    """Read N queries for a video.

    Args:
        path: Text table.
        timeline: The processed frames, or None if the video is unknown.
        size: Its frame size (H, W), or None.
        find_calibration: Returns its calibration. Only tables in physical units call it.

    Returns:
        The arrays that an `.npz` file would hold, with `query_points` (N, 3) as (t, y, x); N
        names, or None if no query has one; and the number of each query's row in the file.

    Raises:
        OmniError: The table is unreadable, malformed or ambiguous.
    """
    table = read_table(path, _is_header, "the columns t, y and x", _is_comment, _HEADER_ADVICE)
    table, units = extract_units(table)
    if not table.rows:
        return {"query_points": np.empty((0, 3), np.float32)}, None, []
    if (layout := find_layout(describe_columns(table.header, units))) is None:
        raise OmniError(f"{path} needs a column t with frames, counted from 0: add it")
    _check_summary(table, layout)
    x, y = (choose_axis(table, layout, role) for role in (Role.X, Role.Y))
    values = table.read_numbers({c.title: table.find_column(c.title) for c in (layout.time, y, x)})
    _check_total(table, values)
    check_title(table, layout, (x, y))
    check_single_plane(table, layout)
    if size:
        _check_frame_size(table, layout, size)
    t = convert_frames(table, layout, values[:, 0], timeline)
    # The files in an export may be those of --images.
    exempt = ("name", "file") if is_export(table, layout, values[:, 0]) else ("name",)
    check_single_video(table, layout, t, timeline, exempt)
    xy = convert_positions(table, layout, (x, y), values[:, :0:-1], size, find_calibration)
    with np.errstate(over="ignore"):  # the caller refuses points that are not finite
        data = {"query_points": np.column_stack([t, xy[:, ::-1]]).astype(np.float32)}
    if sides := _STATED_SIZE.match(table.preamble):
        data["size"] = np.array(sides.groups()[::-1], float)
    names = table.read_texts(table.find_column("name")) if "name" in table.header else []
    return data, names if any(names) else None, table.rows


def _is_header(header: list[str]) -> bool:
    has_x = "x" in "".join(header)  # a file without a header has thousands of lines to rule out
    return has_x and find_layout(describe_columns(header)) is not None


def _is_comment(header: list[str], cells: list[str]) -> bool:
    """Tell whether a row that starts with `#` is a comment, rather than a point such as `#1`."""
    (first,) = describe_columns(header[:1])
    is_measured = first.role in (Role.X, Role.Y, Role.INDEX, Role.CLOCK, Role.PLANE)
    if is_measured or first.title in _COUNTERS:
        return not _SPREADSHEET_ERROR.fullmatch(cells[0].strip())
    if any(math.isfinite(parse_number(cell)) for cell in cells[1:]):
        return False
    return len(cells) < len(header) or not cells[0].split()[0].strip("#")


def _check_total(table: Table, values: np.ndarray) -> None:
    """Refuse a last row that is called a total and holds the sums of the values (N, K) above."""
    is_labeled = any(_TOTAL.fullmatch(column[-1].strip()) for column in table.columns)
    if is_labeled and np.allclose(values[:-1, 1:3].sum(0), values[-1, 1:3], atol=0.5):
        raise table.error(-1, "this is the total of the rows above, not a point: delete the row")


def _check_summary(table: Table, layout: Layout) -> None:
    count = len(_IMAGEJ_SUMMARY)
    ends = ([cell.strip() for cell in column[-count:]] for column in table.columns)
    if layout.program == IMAGEJ and _IMAGEJ_SUMMARY in ends:
        raise table.error(-count, "ImageJ's summary starts here: delete these four rows")


def _check_frame_size(table: Table, layout: Layout, size: tuple[int, int]) -> None:
    """Refuse a column that states another frame size than the video's (H, W)."""
    for column in layout.select(Role.HEIGHT, Role.WIDTH):
        sides = table.read_numbers({column.title: column.place}, optional=True)[:, 0]
        for row in np.flatnonzero(np.abs(sides - size[column.role == Role.WIDTH]) > 0)[:1]:
            raise table.error(
                row,
                f"{column.title} is {sides[row]:g}, but the video is {size[1]}x{size[0]}: give the "
                "positions in its pixels, and delete that column",
            )
