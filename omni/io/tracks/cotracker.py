"""Export tracks in CoTracker's layout: a batch of one, time first, integer pixel centers."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write an `.npz` file of CoTracker's arrays.

    These are `pred_tracks` (1, T, N, 2), `pred_visibility` (1, T, N) and `queries` (1, N, 3) as (t,
    x, y).
    """
    queries = tracks.query_points[:, [0, 2, 1]] - np.array([0, 0.5, 0.5], np.float32)
    with open(path, "wb") as file:
        np.savez(
            file,
            pred_tracks=(tracks.tracks.transpose(1, 0, 2) - np.float32(0.5))[None],
            pred_visibility=tracks.visible.T[None],
            queries=queries[None],
            size=np.asarray(tracks.size),
            fps=np.float64(tracks.fps),
        )
