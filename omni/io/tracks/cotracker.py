"""Export tracks in CoTracker's layout: a batch of one, time first, integer pixel centers."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData, optional_arrays
from omni.io.tracks.rows import index_queries_by_row, warn_about_skipped_frames

__all__ = ["to_cotracker", "write"]


def to_cotracker(tracks: TrackData) -> tuple[np.ndarray, np.ndarray]:
    """Return copies of the positions as (1, T, N, 2) and of the visibility flags as (1, T, N)."""
    xy = np.subtract(tracks.tracks.transpose(1, 0, 2), np.float32(0.5), order="C")
    return xy[None], tracks.visible.T.copy()[None]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write an `.npz` file of CoTracker's arrays.

    These are `pred_tracks` (1, T, N, 2), `pred_visibility` (1, T, N) and `queries` (1, N, 3) as (t,
    x, y).
    """
    positions, visible = to_cotracker(tracks)
    warn_about_skipped_frames(tracks, "CoTracker")
    queries = index_queries_by_row(tracks)[:, [0, 2, 1]] - np.array([0, 0.5, 0.5], np.float32)
    with open(path, "wb") as file:
        np.savez(
            file,
            pred_tracks=positions,
            pred_visibility=visible,
            queries=queries[None],
            size=np.asarray(tracks.size),
            fps=np.float64(tracks.fps),
            **optional_arrays(tracks),
        )
