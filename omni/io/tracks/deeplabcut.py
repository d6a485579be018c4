"""DeepLabCut's table of predictions as CSV: rows are frames, three header rows name the columns.

Its pixels have their centres at whole numbers. The likelihood is P(visible).
"""

import csv
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["SCORER", "table", "write"]

SCORER = "omni"


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """`--names` are the body parts."""
    with open(path, "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(["scorer", *[SCORER] * (3 * len(names))])
        writer.writerow(["bodyparts", *np.repeat(np.asarray(names, object), 3).tolist()])
        writer.writerow(["coords", *["x", "y", "likelihood"] * len(names)])
        for number, row in zip(require_integer_frames(tracks).tolist(), table(tracks), strict=True):
            writer.writerow([number, *("" if np.isnan(v) else round(v, 4) for v in row.tolist())])


def table(tracks: TrackData) -> np.ndarray:
    """x, y and likelihood of all points side by side (T, 3 N); hidden positions are NaN."""
    xy = np.where(tracks.visible[..., None], tracks.tracks - 0.5, np.nan)
    parts = np.concatenate([xy, tracks.visibility[..., None]], axis=-1)
    return parts.transpose(1, 0, 2).reshape(tracks.tracks.shape[1], -1).astype(np.float64)
