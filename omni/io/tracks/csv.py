"""Export tracks as a long-format CSV table with one row per track and frame.

The first line is a JSON comment, so read the file with `pandas.read_csv(path, skiprows=1)`.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tables.writing import write_csv
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import COLUMNS, FLOAT32_COLUMNS, build_metadata, iter_table_chunks

__all__ = ["write"]


_DECIMAL_PLACES = dict.fromkeys(FLOAT32_COLUMNS, 4) | {"seconds": 6}
"""Precision of the columns that are rounded."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table, with positions rounded to four decimal places."""
    blocks = map(_round_columns, iter_table_chunks(tracks, names))
    write_csv(path, [COLUMNS], blocks, build_metadata(tracks))


def _round_columns(columns: dict[str, np.ndarray]) -> list[np.ndarray]:
    for name, digits in _DECIMAL_PLACES.items():
        columns[name] = columns[name].astype(np.float64).round(digits)
    return [columns[name] for name in COLUMNS]
