"""Export tracks as a DeepLabCut prediction CSV: three header rows, then one row per frame.

Pixel centers are at integer coordinates. The likelihood column holds P(visible), or the flags of
compact tracks.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tables.writing import write_csv
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames
from omni.io.tracks.naming import adapt_names

__all__ = ["SCORER", "build_header", "build_prediction_table", "write"]

SCORER = "omni"
"""Name in the `scorer` row of the header."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table, using the track names as body parts."""
    header = build_header(SCORER, adapt_names(names), ("x", "y", "likelihood"))
    columns = [require_integer_frames(tracks), *build_prediction_table(tracks).round(4).T]
    write_csv(path, header, [columns])


def build_header(
    scorer: str, names: Sequence[str], coords: Sequence[str], num_index_columns: int = 1
) -> list[list[str]]:
    """Return the three header rows of a table with the columns `coords` for each body part."""
    padding = [""] * (num_index_columns - 1)
    return [
        ["scorer", *padding, *[scorer] * (len(coords) * len(names))],
        ["bodyparts", *padding, *(name for name in names for _ in coords)],
        ["coords", *padding, *list(coords) * len(names)],
    ]


def build_prediction_table(tracks: TrackData) -> np.ndarray:
    """Return (T, 3 * N) columns x, y and likelihood per track; x and y are NaN if not visible."""
    xy = np.where(tracks.visible[..., None], tracks.tracks - 0.5, np.nan)
    values = np.concatenate([xy, tracks.visibility_or_flags[..., None]], axis=-1)
    return values.transpose(1, 0, 2).reshape(tracks.tracks.shape[1], -1).astype(np.float64)
