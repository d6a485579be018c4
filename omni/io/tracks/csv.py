"""Export tracks as a long-format CSV table with one row per track and frame.

The first line is a JSON comment, so read the file with `pandas.read_csv(path, skiprows=1)`.
"""

import csv
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import COLUMNS, FLOAT32_COLUMNS, format_metadata, iter_table_chunks

__all__ = ["write"]


_DECIMAL_PLACES = dict.fromkeys(FLOAT32_COLUMNS, 4) | {"seconds": 6}
"""Precision of the columns that are rounded."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table, with positions rounded to four decimal places."""
    with open(path, "w", newline="", encoding="utf-8") as file:
        file.write(f"# {format_metadata(tracks)}\n")
        writer = csv.writer(file)
        writer.writerow(COLUMNS)
        for columns in iter_table_chunks(tracks, names):
            columns["visible"] = columns["visible"].astype(np.uint8)
            for name, digits in _DECIMAL_PLACES.items():
                values = columns[name].astype(np.float64).round(digits)
                columns[name] = values.astype(object)
                columns[name][np.isnan(values)] = None  # an empty cell
            writer.writerows(zip(*(columns[name].tolist() for name in COLUMNS), strict=True))
