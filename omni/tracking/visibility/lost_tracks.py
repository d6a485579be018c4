"""Warn about the tracks that are lost, so that the user can pin them.

Shapes: N queries, M times. Positions are in original pixels.
"""

import logging

import numpy as np

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.io.tracks.api import Tracks
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["warn_about_lost_tracks"]

log = logging.getLogger(__name__)

MIN_REPORTED_TIMES = 2
"""Number of lost positions from which a track is reported. One is common next to an occlusion."""

MAX_NAMED_TRACKS, MAX_DESCRIBED_TRACKS = 3, 1000
"""Numbers of tracks that a warning names, and that are described for the report."""


def warn_about_lost_tracks(tracks: Tracks, scene: SceneAnalysis) -> list[str]:
    """Log how many tracks are contradicted or vanish at once, if any, and describe each of them."""
    queries = tracks.query_points
    times = tracks.timeline.times
    lost = tracks.lost & scene.are_connected(queries[:, 0], times)
    lost |= _find_vanished(tracks, scene)
    rows = np.flatnonzero(lost.sum(1) >= np.clip(len(times) - 1, 1, MIN_REPORTED_TIMES)).tolist()
    if rows:
        log.warning(
            "%d of %d tracks (%s) are hidden or lost: their appearance contradicts the query, or "
            "they vanish right after it. `omni view` shows and corrects them",
            len(rows),
            len(queries),
            ", ".join(f"#{row}" for row in rows[:MAX_NAMED_TRACKS])
            + ", ..." * (len(rows) > MAX_NAMED_TRACKS),
        )
    return [
        f"#{row} at {','.join(f'{value:g}' for value in queries[row])} in frames "
        + scene.store.timeline.format_frames(np.rint(times[lost[row]]).astype(int).tolist())
        for row in rows[:MAX_DESCRIBED_TRACKS]
    ]


def _find_vanished(tracks: Tracks, scene: SceneAnalysis) -> np.ndarray:
    """Return the (N, M) positions of tracks that are seen only at their query, without reason.

    Leaving the frame or the shot is a reason, and so is a labeled object that covers the point.
    """
    queries = tracks.query_points
    times = tracks.timeline.times
    labels = scene.store.labels
    region = scene.store.region
    elapsed = np.abs(times - queries[:, :1])
    vanished = np.zeros(tracks.visible.shape, bool)
    if not np.isin(scene.store.timeline.times, times).all():  # it may return in the other frames
        return vanished
    rows = np.flatnonzero(~(tracks.visible & (elapsed >= 1)).any(1))
    xy = tracks.tracks[rows]
    elapsed = elapsed[rows]
    # The visibility is exactly 0 where a point is known to be unobservable.
    unexplained = (elapsed >= 1) & (tracks.visibility[rows] > 0) & region.contains(xy)
    if labels is not None and len(rows):
        locate = scene.flow_graph.locate_pixels
        starts = queries[rows]
        own = labels[np.rint(starts[:, 0]).astype(int), *locate(region.query_positions(starts))]
        found = labels[np.rint(times).astype(int), *locate(region.to_processing(xy))]
        unexplained &= np.isin(found, (0, UNKNOWN_LABEL)) | (found == own[:, None])
    vanished[rows] = unexplained & (unexplained & (elapsed < 2)).any(1, keepdims=True)
    return vanished
