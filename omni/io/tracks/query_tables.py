"""Read query points from the text tables of users, napari, ImageJ and omni."""

import math
import re
from pathlib import Path

import numpy as np

from omni.io.tables.numbers import parse_number
from omni.io.tables.reading import Table, read_table

__all__ = ["read_query_table"]

_COLUMN_LAYOUTS = {
    ("t", "y", "x"): (0, 0, 0),
    ("time", "y", "x"): (0, 0, 0),  # track tables exported by omni
    ("axis-0", "axis-1", "axis-2"): (0, 0.5, 0.5),  # napari has integer pixel centers
    ("slice", "y", "x", " "): (-1, 0, 0),  # ImageJ counts from 1; its first column has no name
    ("frame", "y", "x", " "): (-1, 0, 0),
}
"""Column names of (t, y, x) in each supported layout, and the offsets to omni's convention."""

_COUNTERS = ("track", "index", " ")
"""First columns of omni's, napari's and ImageJ's tables, which hold numbers and never names."""

_STATED_SIZE = re.compile(r"\W*made_by\W+omni\W.*?width\W+(\d{1,9})\W+height\W+(\d{1,9})")
"""The frame size in omni's metadata line, also after a spreadsheet has split and quoted it."""

_SPREADSHEET_ERROR = re.compile(r"#(N/A|NV|[A-Z/0]+[!?])")

_TOTAL = re.compile(r"(grand |sub)?totals?:?|sum(me)?:?", re.IGNORECASE)


def read_query_table(path: Path) -> tuple[dict[str, np.ndarray], list[str] | None, list[int]]:
    """Read N queries, and what the table states about them.

    Returns:
        The arrays that an `.npz` file would hold, with `query_points` (N, 3) as (t, y, x); N
        names, or None if no query has one; and the number of each query's row in the file.

    Raises:
        OmniError: The table is unreadable, malformed or ambiguous.
    """
    table = read_table(
        path, lambda header: bool(_find_layout(header)), "the columns t, y and x", _is_comment
    )
    if not table.rows:
        return {"query_points": np.empty((0, 3), np.float32)}, None, []
    layout = _find_layout(table.header)
    has_numbers = layout[0] == "time" and "frame" in table.header
    columns = [*layout[:3], "frame"] if has_numbers else layout[:3]
    values = table.read_numbers({name: table.find_column(name) for name in columns})
    points = values[:, :3].astype(np.float32) + np.array(_COLUMN_LAYOUTS[layout], np.float32)
    _check_total(table, values)
    data = {"query_points": points}
    if has_numbers:
        times, index = np.unique(points[:, 0], return_index=True)
        # The number of the first source frame is unknown, so the numbers apply as they are.
        data |= {"times": times, "frame_numbers": values[index, 3]}
        data["first_number"] = np.array(np.nan)
    if sides := _STATED_SIZE.match(table.preamble):
        data["size"] = np.array(sides.groups()[::-1], float)
    names = table.read_texts(table.find_column("name")) if "name" in table.header else []
    return data, names if any(names) else None, table.rows


def _find_layout(header: list[str]) -> tuple[str, ...]:
    """Return the key in `_COLUMN_LAYOUTS` that fits a header, or an empty tuple."""
    return next((layout for layout in _COLUMN_LAYOUTS if {*layout} <= {*header}), ())


def _is_comment(header: list[str], cells: list[str]) -> bool:
    """Tell whether a row that starts with `#` is a comment, rather than a point such as `#1`."""
    if header[0] in (*_find_layout(header), *_COUNTERS):
        return not _SPREADSHEET_ERROR.fullmatch(cells[0].strip())
    if any(math.isfinite(parse_number(cell)) for cell in cells[1:]):
        return False
    return len(cells) < len(header) or not cells[0].split()[0].strip("#")


def _check_total(table: Table, values: np.ndarray) -> None:
    """Refuse a last row that is called a total and holds the sums of the values (N, K) above."""
    is_labeled = any(_TOTAL.fullmatch(column[-1].strip()) for column in table.columns)
    if is_labeled and np.allclose(values[:-1, 1:3].sum(0), values[-1, 1:3], atol=0.5):
        raise table.error(-1, "this is the total of the rows above, not a point: delete the row")
