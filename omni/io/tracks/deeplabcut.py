"""Export tracks as a DeepLabCut prediction CSV: three header rows, then one row per frame.

DeepLabCut draws row i on frame i, whatever its index says, so frames without tracks get empty rows.
Pixel centers are at integer coordinates. The likelihood column holds P(visible), or the flags of
compact tracks.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tables.writing import write_csv
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames
from omni.io.tracks.naming import adapt_names
from omni.runtime.memory import require_memory

__all__ = ["SCORER", "build_header", "build_prediction_table", "write"]

SCORER = "omni"
"""Name in the `scorer` row of the header."""

_CELL_BYTES = 24
"""Memory per cell: the table, and two copies that a writer makes."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table, using the track names as body parts."""
    header = build_header(SCORER, adapt_names(names), ("x", "y", "likelihood"))
    table = build_prediction_table(tracks).round(4)
    write_csv(path, header, [[np.arange(len(table)), *table.T]])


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
    """Return the columns x, y and likelihood of N tracks as (F, 3 * N), for all frames from 0.

    x and y are NaN if not visible, and in a frame that the tracks skip.

    Raises:
        OmniError: A frame is fractional, repeated or negative, or the memory does not suffice.
    """
    frames = require_integer_frames(tracks)
    if (frames < 0).any():
        raise OmniError(
            f"DeepLabCut has no frame {frames.min()}, since it counts from 0: raise --first-frame"
        )
    shape = int(frames.max(initial=-1)) + 1, 3 * len(tracks.tracks)
    require_memory(
        _CELL_BYTES * shape[0] * shape[1],
        f"a table of {shape[0]} frames",
        "export fewer tracks, or cut the video and count from its start with --first-frame",
    )
    xy = np.where(tracks.visible[..., None], tracks.tracks - 0.5, np.nan)
    values = np.concatenate([xy, tracks.visibility_or_flags[..., None]], axis=-1)
    table = np.full(shape, np.nan)
    table[:, 2::3] = 0  # pandas would take a first row without any value for a part of the header
    table[frames] = values.transpose(1, 0, 2).reshape(len(frames), shape[1])
    return table
