"""A TAP-Vid pickle of one clip: shares of the frame, and `occluded`."""

import pickle
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Without the video, which TAP-Vid's own files hold as well."""
    height, width = tracks.size
    points = (tracks.tracks / np.array([width, height])).astype(np.float32)
    clip = {"points": points, "occluded": ~tracks.visible, "query_points": tracks.query_points}
    path.write_bytes(pickle.dumps({"omni": clip}, protocol=4))
