"""Queries from files: `.npz`, or a table that anybody can write."""

import csv
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import read_arrays

__all__ = ["read_queries"]

_TABLES = (".csv", ".tsv", ".txt")
_COLUMNS = {
    ("t", "y", "x"): (0, 0, 0),
    ("time", "y", "x"): (0, 0, 0),  # our own tables of tracks
    ("axis-0", "axis-1", "axis-2"): (0, 0.5, 0.5),  # napari: pixel centres are whole numbers
    ("slice", "y", "x", " "): (-1, 0, 0),  # ImageJ counts from 1; its first column has no name
    ("frame", "y", "x", " "): (-1, 0, 0),
}
"""Names of t, y and x in the tables of programs, and what is added to their values."""


def read_queries(path: Path | str) -> tuple[np.ndarray, list[str] | None]:
    """Queries `(N, 3)` float32 `(t, y, x)`, and their names where a table has some.

    Args:
        path: `.npz` with `query_points` (N, 3), or `.csv` with the columns `t`, `y`, `x` and maybe
            `name`, also with semicolons and decimal commas; or as napari and ImageJ save points.

    Raises:
        OmniError: no such file, unreadable, empty, something is missing or of another shape, or a
            value is no finite number.
    """
    path = Path(path)
    points, names = (_from_table if path.suffix.lower() in _TABLES else _from_npz)(path)
    if len(points) == 0:
        raise OmniError(f"{path} holds no queries: give one at least")
    return points, names


def _from_npz(path: Path) -> tuple[np.ndarray, None]:
    points = read_arrays(path, ("query_points",))["query_points"]
    if points.ndim != 2 or points.shape[1] != 3:
        raise OmniError(f"{path}: query_points must be of shape (N, 3), t y x")
    with np.errstate(over="ignore"):
        points = points.astype(np.float32)
    if not np.isfinite(points).all():
        raise OmniError(f"{path}: query_points holds values that are not finite")
    return points, None


def _from_table(path: Path) -> tuple[np.ndarray, list[str] | None]:
    separator, found = ",", "no columns"
    try:
        with open(path, newline="", encoding="utf-8-sig") as file:
            header, *lines = [line for line in file if not line.startswith("#")] or [","]
        if not lines:
            return np.empty((0, 3), np.float32), None
        separator = max(";\t,", key=header.count)
        spaced = not header.startswith(" ")  # else the space is a name
        table = csv.DictReader(
            [header.lower(), *lines], delimiter=separator, skipinitialspace=spaced
        )
        table.fieldnames = [name.strip() or name for name in table.fieldnames or ()]
        found, rows = f"{', '.join(table.fieldnames)!r:.200}", list(table)
        columns, offset = next(one for one in _COLUMNS.items() if {*one[0]} <= {*table.fieldnames})
        # Much of the world writes decimal commas.
        values = [[float(row[name].replace(",", ".")) for name in columns[:3]] for row in rows]
        points = np.array(values, np.float32).reshape(-1, 3) + np.array(offset, np.float32)
        if not np.isfinite(points).all():
            raise ValueError("a value is not finite")
    except (OSError, StopIteration, AttributeError, ValueError, csv.Error) as error:
        raise OmniError(
            f"{path} must be a table with the columns t, y and x of numbers; it has {found}, "
            f"separated by {separator!r} ({error!s:.200})".replace(" ()", "")
        ) from None
    named = bool(rows) and all(row.get("name") for row in rows)
    return points, [row["name"] for row in rows] if named else None
