"""Read query points from `.npz` files and text tables."""

import csv
from pathlib import Path

import numpy as np

from omni.core.tracks import QueryOrder, convert_queries
from omni.errors import OmniError
from omni.io.tracks.reading import first_visible_queries, read_track_arrays
from omni.runtime.files import require_arrays

__all__ = ["Queries", "apply_order", "read_queries"]

Queries = Path | str | np.ndarray | None
"""(N, 3) or (1, N, 3) points in original pixels, a file of points, or None for a grid."""

_TABLE_SUFFIXES = (".csv", ".tsv", ".txt")
_COLUMN_LAYOUTS = {
    ("t", "y", "x"): (0, 0, 0),
    ("time", "y", "x"): (0, 0, 0),  # track tables exported by omni
    ("axis-0", "axis-1", "axis-2"): (0, 0.5, 0.5),  # napari has integer pixel centers
    ("slice", "y", "x", " "): (-1, 0, 0),  # ImageJ counts from 1; its first column has no name
    ("frame", "y", "x", " "): (-1, 0, 0),
}
"""Column names of (t, y, x) in each supported layout, and the offsets to omni's convention."""


def apply_order(queries: Queries, order: QueryOrder) -> Queries:
    """Convert an array of queries to (N, 3) as (t, y, x); return a path or None unchanged.

    Raises:
        OmniError: The array is invalid, or another order is given for a file.
    """
    if isinstance(queries, np.ndarray):
        return convert_queries(queries, order)
    if queries is not None and order != "tyx":
        raise OmniError(f"the file {queries} defines the order of its queries: leave out `order`")
    return queries


def read_queries(path: Path | str) -> tuple[np.ndarray, list[str] | None]:
    """Read query points and their optional names.

    Args:
        path: An `.npz` file with `query_points` (N, 3) or with tracks, a table with the columns
            `t`, `y`, `x` and optionally `name`, or a point table saved by napari or ImageJ. Tables
            may use commas, tabs or semicolons as separators, and decimal commas.

    Returns:
        (N, 3) float32 queries (t, y, x), and their names, or None unless every query has one.

    Raises:
        OmniError: The file is missing, unreadable, empty or malformed, or a value is not finite.
    """
    path = Path(path)
    points, names = (_read_table if path.suffix.lower() in _TABLE_SUFFIXES else _read_npz)(path)
    if len(points) == 0:
        raise OmniError(f"{path} holds no queries: add at least one point")
    return points, names


def _read_npz(path: Path) -> tuple[np.ndarray, None]:
    data = read_track_arrays(path)
    if "query_points" not in data and {"tracks", "visible"} <= data.keys():
        data["query_points"] = first_visible_queries(data["tracks"], data["visible"])
    require_arrays(path, data, ("query_points",))
    points = data["query_points"]
    if points.ndim != 2 or points.shape[1] != 3:
        raise OmniError(
            f"{path}: query_points must be of shape (N, 3) with columns t, y, x; got {points.shape}"
        )
    with np.errstate(over="ignore"):
        points = points.astype(np.float32)
    if not np.isfinite(points).all():
        raise OmniError(f"{path}: query_points holds values that are not finite: remove those rows")
    return points, None


def _read_table(path: Path) -> tuple[np.ndarray, list[str] | None]:
    separator, header_text = ",", "no columns"
    try:
        with open(path, newline="", encoding="utf-8-sig") as file:
            header, *lines = [line for line in file if not line.startswith("#")] or [","]
        if not lines:
            return np.empty((0, 3), np.float32), None
        separator = max(";\t,", key=header.count)
        skip_spaces = not header.startswith(" ")  # ImageJ names its first column " "
        table = csv.DictReader(
            [header.lower(), *lines], delimiter=separator, skipinitialspace=skip_spaces
        )
        table.fieldnames = [name.strip() or name for name in table.fieldnames or ()]
        header_text, rows = f"{', '.join(table.fieldnames)!r:.200}", list(table)
        columns, offset = next(
            layout for layout in _COLUMN_LAYOUTS.items() if {*layout[0]} <= {*table.fieldnames}
        )
        # Accept decimal commas.
        values = [[float(row[name].replace(",", ".")) for name in columns[:3]] for row in rows]
        points = np.array(values, np.float32).reshape(-1, 3) + np.array(offset, np.float32)
        if not np.isfinite(points).all():
            raise ValueError("a value is not finite")
    except (OSError, StopIteration, AttributeError, ValueError, csv.Error) as error:
        raise OmniError(
            f"{path} must be a table with the numeric columns t, y and x; it has {header_text}, "
            f"separated by {separator!r} ({error!s:.200})".replace(" ()", "")
        ) from None
    has_names = bool(rows) and all(row.get("name") for row in rows)
    return points, [row["name"] for row in rows] if has_names else None
