"""A recording for the rerun viewer: points and their trails on a timeline of frames."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import rerun as rr

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_TRAIL = 12
"""Frames."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Entities `video/points` and `video/trails`; hidden points are left out."""
    numbers = require_integer_frames(tracks).tolist()
    recording = rr.RecordingStream("omni")
    recording.save(path)
    ids, labels = np.arange(len(names), dtype=np.uint16), list(names)
    for t, number in enumerate(numbers):
        recording.set_time("frame", sequence=number)
        if np.isfinite(seconds := float(tracks.timeline.seconds[t])):
            recording.set_time("time", duration=seconds)
        shown = tracks.visible[:, t]
        points = rr.Points2D(
            tracks.tracks[shown, t],
            class_ids=ids[shown],
            radii=np.clip(np.nan_to_num(tracks.sigma[shown, t]), 1, 20),
            labels=[labels[index] for index in np.flatnonzero(shown)],
            show_labels=False,
        )
        recording.log("video/points", points)
        trails = tracks.tracks[shown, max(0, t - _TRAIL) : t + 1]
        recording.log("video/trails", rr.LineStrips2D(trails, class_ids=ids[shown]))
    recording.disconnect()
