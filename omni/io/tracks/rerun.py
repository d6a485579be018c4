"""Export tracks as a Rerun recording of points and their trails."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import rerun as rr

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_TRAIL_LENGTH_FRAMES = 12
"""Number of earlier positions that are drawn behind a point."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Log the visible points to the entities `video/points` and `video/trails`."""
    numbers = require_integer_frames(tracks).tolist()
    recording = rr.RecordingStream("omni")
    memory = recording.memory_recording()  # Rerun's own file writer hangs on a full disk
    ids = np.arange(len(names), dtype=np.uint16)
    labels = list(names)
    for t, number in enumerate(numbers):
        recording.set_time("frame", sequence=number)
        seconds = float(tracks.timeline.seconds[t])
        if np.isfinite(seconds):
            recording.set_time("time", duration=seconds)
        visible = tracks.visible[:, t]
        points = rr.Points2D(
            tracks.tracks[visible, t],
            class_ids=ids[visible],
            radii=np.clip(np.nan_to_num(tracks.sigma[visible, t]), 1, 20),
            labels=[labels[index] for index in np.flatnonzero(visible)],
            show_labels=False,
        )
        recording.log("video/points", points)
        trails = tracks.tracks[visible, max(0, t - _TRAIL_LENGTH_FRAMES) : t + 1]
        recording.log("video/trails", rr.LineStrips2D(trails, class_ids=ids[visible]))
    path.write_bytes(memory.drain_as_bytes())
    recording.disconnect()
