"""Export tracks in MoSca's layout: time first, with flags under the name `visibility`.

MoSca truncates positions to integers. In omni's convention, that gives the pixel that contains the
point, so the positions are written unchanged.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.data import TrackData, optional_arrays
from omni.io.tracks.metadata import require_integer_frames
from omni.io.tracks.rows import warn_about_skipped_frames

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write an `.npz` file with float32 `tracks` (T, N, 2) and bool `visibility` (T, N).

    MoSca ignores the other arrays, which let omni read the file back.

    Raises:
        OmniError: The times are not the frames 0, 1, 2, ...
    """
    require_integer_frames(tracks)
    if not np.array_equal(tracks.timeline.times, np.arange(len(tracks.timeline.times))):
        raise OmniError("MoSca's file holds every frame in order, without times: omit --times")
    warn_about_skipped_frames(tracks, "MoSca")
    with open(path, "wb") as file:
        np.savez(
            file,
            tracks=tracks.tracks.swapaxes(0, 1),
            visibility=tracks.visible.T,
            query_points=tracks.query_points,
            size=np.asarray(tracks.size),
            fps=np.float64(tracks.fps),
            **optional_arrays(tracks),
        )
