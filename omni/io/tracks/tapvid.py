"""Export tracks as a TAP-Vid pickle with one clip."""

import pickle
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write normalized positions, occlusion flags and queries, without the video frames."""
    height, width = tracks.size
    points = (tracks.tracks / np.array([width, height])).astype(np.float32)
    clip = {"points": points, "occluded": ~tracks.visible, "query_points": tracks.query_points}
    path.write_bytes(pickle.dumps({"omni": clip}, protocol=4))
