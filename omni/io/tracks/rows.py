"""Prepare tracks for the formats whose arrays have a row per frame, and no frame numbers."""

import logging

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.reading import first_visible_queries

__all__ = ["index_queries_by_row", "warn_about_skipped_frames"]

log = logging.getLogger(__name__)


def index_queries_by_row(tracks: TrackData) -> np.ndarray:
    """Return the (N, 3) queries with a `t` that counts the exported times.

    A track whose query lies outside these times starts at its first visible position instead.
    """
    times = tracks.timeline.times
    if np.array_equal(times, np.arange(len(times))):
        return tracks.query_points
    queries = tracks.query_points.copy()
    order = np.argsort(times)
    rows = order[np.searchsorted(times[order], queries[:, 0]).clip(max=len(times) - 1)]
    is_absent = times[rows].astype(np.float32) != queries[:, 0]
    queries[:, 0] = rows
    queries[is_absent] = first_visible_queries(tracks.tracks, tracks.visible)[is_absent]
    return queries


def warn_about_skipped_frames(tracks: TrackData, program: str) -> None:
    """Say which frames a program needs, unless row i is the video's frame i."""
    timeline = tracks.timeline
    if not np.array_equal(timeline.positions, np.arange(len(timeline.times))):
        log.warning(
            "%s pairs each row with the next image: give it only the frames %s",
            program,
            timeline.describe(),
        )
