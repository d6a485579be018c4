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

MAX_NAMED_TRACKS = 3
"""Number of tracks that the warning names."""

MAX_DESCRIBED_TRACKS = 1000
"""Number of tracks that are described for the report."""


def warn_about_lost_tracks(tracks: Tracks, scene: SceneAnalysis, advises: bool = True) -> list[str]:
    """Log one warning if any tracks contradict their query or vanish right after it.

    Returns:
        A description of each such track, up to `MAX_DESCRIBED_TRACKS`, with its index and its query
        (t, y, x): "#0 at 0,81,41 in frames 1-4".
    """
    queries = tracks.query_points
    times = tracks.timeline.times
    lost = tracks.lost & scene.are_connected(queries[:, 0], times)
    lost |= _find_vanished(tracks, scene)
    min_lost_times = np.clip(len(times) - 1, 1, MIN_REPORTED_TIMES)
    rows = np.flatnonzero(lost.sum(1) >= min_lost_times).tolist()
    if not rows:
        return []

    names = [f"#{row}" for row in rows[:MAX_NAMED_TRACKS]]
    if len(rows) > MAX_NAMED_TRACKS:
        names.append("...")
    log.warning(
        "%d of %d tracks (%s) are hidden or lost: their appearance contradicts the query, or "
        "they vanish right after it%s",
        len(rows),
        len(queries),
        ", ".join(names),
        ". `omni view` shows and corrects them" if advises else "",
    )

    descriptions = []
    for row in rows[:MAX_DESCRIBED_TRACKS]:
        query = ",".join(f"{value:g}" for value in queries[row])
        frames = np.rint(times[lost[row]]).astype(int).tolist()
        frame_ranges = scene.store.timeline.format_frames(frames)
        descriptions.append(f"#{row} at {query} in frames {frame_ranges}")
    return descriptions


def _find_vanished(tracks: Tracks, scene: SceneAnalysis) -> np.ndarray:
    """Return an (N, M) mask of the unexplained gaps in tracks that are seen only at their query.

    Leaving the frame or the shot explains a gap, and so does a labeled object over the point.
    """
    times = tracks.timeline.times
    vanished = np.zeros(tracks.visible.shape, bool)
    if not np.isin(scene.store.timeline.times, times).all():
        return vanished  # a point may return in the frames that were not tracked

    query_times = tracks.query_points[:, :1]
    elapsed = np.abs(times - query_times)
    is_seen_again = (tracks.visible & (elapsed >= 1)).any(1)
    rows = np.flatnonzero(~is_seen_again)
    xy = tracks.tracks[rows]
    elapsed = elapsed[rows]

    # The visibility is exactly 0 where a point is known to be unobservable.
    unexplained = (elapsed >= 1) & (tracks.visibility[rows] > 0) & scene.store.region.contains(xy)
    unexplained &= ~_is_under_other_object(scene, tracks.query_points[rows], times, xy)
    vanishes_at_once = (unexplained & (elapsed < 2)).any(1, keepdims=True)
    vanished[rows] = unexplained & vanishes_at_once
    return vanished


def _is_under_other_object(
    scene: SceneAnalysis, queries: np.ndarray, times: np.ndarray, xy: np.ndarray
) -> np.ndarray:
    """Return a mask of the positions (N, M, 2) on another labeled object than their query's."""
    labels = scene.store.tracked_labels
    if labels is None or not len(queries):
        return np.zeros(xy.shape[:2], bool)

    region = scene.store.region
    locate = scene.flow_graph.locate_pixels
    query_frames = np.rint(queries[:, 0]).astype(int)
    query_labels = labels[query_frames, *locate(region.query_positions(queries))]
    track_labels = labels[np.rint(times).astype(int), *locate(region.to_processing(xy))]
    is_object = ~np.isin(track_labels, (0, UNKNOWN_LABEL))  # 0 is the background
    return is_object & (track_labels != query_labels[:, None])
