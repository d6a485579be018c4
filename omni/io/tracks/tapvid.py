"""Export tracks as a TAP-Vid pickle with one clip."""

import pickle
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.rows import index_queries_by_row, warn_about_skipped_frames

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write normalized positions, occlusion flags, queries and the frame size, but no frames."""
    height, width = tracks.size
    points = (tracks.tracks / np.array([width, height])).astype(np.float32)
    warn_about_skipped_frames(tracks, "TAP-Vid")
    clip = {"points": points, "occluded": ~tracks.visible}
    clip |= {"query_points": index_queries_by_row(tracks), "size": np.array(tracks.size)}
    # Memory-mapped arrays would be pickled as a class that a safe reader refuses.
    clip = {name: np.asarray(values) for name, values in clip.items()}
    path.write_bytes(pickle.dumps({"omni": clip}, protocol=4))
