"""Export tracks as a DeepLabCut prediction CSV: three header rows, then one row per frame.

Pixel centers are at integer coordinates. The likelihood column holds P(visible), or the flags of
compact tracks.
"""

import csv
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["SCORER", "build_prediction_table", "write"]

SCORER = "omni"
"""Name in the `scorer` row of the header."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table, using the track names as body parts."""
    with open(path, "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(["scorer", *[SCORER] * (3 * len(names))])
        writer.writerow(["bodyparts", *np.repeat(np.asarray(names, object), 3).tolist()])
        writer.writerow(["coords", *["x", "y", "likelihood"] * len(names)])
        for number, row in zip(
            require_integer_frames(tracks).tolist(), build_prediction_table(tracks), strict=True
        ):
            writer.writerow([number, *("" if np.isnan(v) else round(v, 4) for v in row.tolist())])


def build_prediction_table(tracks: TrackData) -> np.ndarray:
    """Return (T, 3 * N) columns x, y and likelihood per track; x and y are NaN if not visible."""
    xy = np.where(tracks.visible[..., None], tracks.tracks - 0.5, np.nan)
    values = np.concatenate([xy, tracks.visibility_or_flags[..., None]], axis=-1)
    return values.transpose(1, 0, 2).reshape(tracks.tracks.shape[1], -1).astype(np.float64)
