"""Tell the user which tracks are lost or doubtful, so that they can be pinned.

The tracks alone decide this, so it costs no pass through the video.

Shapes: N queries, M times. Positions are in original pixels.
"""

import logging
import shlex
from pathlib import Path
from typing import TypedDict

import numpy as np
from scipy.ndimage import binary_opening

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.io.tracks.api import Tracks
from omni.io.tracks.gaps import find_believed
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.edits.edit import format_point

__all__ = ["judge_points", "list_lost_tracks", "log_points", "warn_about_lost_tracks"]

log = logging.getLogger(__name__)

MIN_REPORTED_TIMES = 2
"""Number of lost positions from which a track is reported. One is common next to an occlusion."""

MAX_SIGMA_PX = 6.0
"""Sigma beyond which a position is doubtful, at a 256 px short side. It is the radius that
`confidence` refers to."""

MIN_SCALE = 0.5
"""Least factor on that sigma in smaller processed frames, where tracks are no more accurate."""

MIN_DOUBTFUL_FRAMES = 8
"""Number of consecutive frames for which a doubt must last, or else half of the video. Tracks
recover from shorter ones on their own."""

MAX_NAMED_TRACKS = 3
"""Number of tracks that the warning names."""

MAX_LOGGED_POINTS = 6
"""Number of doubtful points that get a line of the summary."""

MAX_DESCRIBED_TRACKS = 1000
"""Number of tracks that are described for the report."""


class DoubtfulPoint(TypedDict):
    """A point in `report.json`; see docs/reliability.md. Frames have their source numbers."""

    name: str
    query: str
    from_frame: int | None
    until_frame: int | None
    frames: str
    share: float


class PointSummary(TypedDict):
    """The entry `points` of `report.json`, with the worst of the `doubtful` ones first."""

    count: int
    num_doubtful: int
    doubtful: list[DoubtfulPoint]


def judge_points(tracks: Tracks, scene: SceneAnalysis) -> PointSummary:
    """Find the points that are lost or that stay uncertain, given their tracks in every frame."""
    region = scene.store.region
    max_sigma = MAX_SIGMA_PX * max(min(region.size) / REFERENCE_SIDE_PX, MIN_SCALE) / region.scale
    is_uncertain = (tracks.visible & ~find_believed(tracks)) | (tracks.sigma > max_sigma)
    # The visibility is exactly 0 where a point cannot be observed, or the user has hidden it.
    is_uncertain &= tracks.visibility > 0
    duration = np.clip(is_uncertain.shape[1] // 2, MIN_REPORTED_TIMES, MIN_DOUBTFUL_FRAMES)
    doubtful = binary_opening(is_uncertain, np.ones((1, duration))) | _find_lost(tracks, scene)

    counts = doubtful.sum(1)
    rows = np.argsort(-counts, kind="stable")[: np.count_nonzero(counts)]
    described = [_describe_point(tracks, row, doubtful[row]) for row in rows[:MAX_DESCRIBED_TRACKS]]
    return {"count": len(counts), "num_doubtful": len(rows), "doubtful": described}


def log_points(summary: PointSummary, run: Path) -> None:
    """Log a result of `judge_points` in a few lines, as a warning if any point is doubtful."""
    if not summary["doubtful"]:
        log.info("your points: none of %d is doubtful", summary["count"])
        return
    lines = []
    for point in summary["doubtful"][:MAX_LOGGED_POINTS]:
        ends = {"until": point["until_frame"], "from": point["from_frame"]}
        when = " and ".join(f"{word} frame {n}" for word, n in ends.items() if n is not None)
        share = f"{max(point['share'], 0.01):.0%} of the frames"
        lines.append(f"{point['name'] or point['query']:.60}: {when}, in {share}")
    if rest := summary["num_doubtful"] - len(lines):
        lines.append(f"and {rest} more, under `points` in report.json")
    log.warning(
        "your points: %d of %d %s doubtful. Check and pin them in `omni view %s`\n  %s",
        summary["num_doubtful"],
        summary["count"],
        "is" if summary["num_doubtful"] == 1 else "are",
        shlex.quote(str(run)),
        "\n  ".join(lines),
    )


def list_lost_tracks(tracks: Tracks, scene: SceneAnalysis) -> list[str]:
    """Describe up to `MAX_DESCRIBED_TRACKS` tracks that are lost, or vanish right after the query.

    Returns:
        For each, its index and its query (t, y, x): "#0 at 0,81,41 in frames 1-4".
    """
    return _describe_lost(tracks, scene, _find_lost(tracks, scene))


def warn_about_lost_tracks(tracks: Tracks, scene: SceneAnalysis, advises: bool = True) -> list[str]:
    """Return `list_lost_tracks`, and log one warning if there are any."""
    lost = _find_lost(tracks, scene)
    if rows := np.flatnonzero(lost.any(1)).tolist():
        given = [""] * len(lost) if tracks.point_names is None else tracks.point_names.tolist()
        names = [given[row] or f"#{row}" for row in rows[:MAX_NAMED_TRACKS]]
        log.warning(
            "%d of %d tracks (%s) are hidden or lost: their appearance contradicts the query, the "
            "flow breaks off, or they vanish right after the query%s",
            len(rows),
            len(lost),
            ", ".join(names + ["..."] * (len(rows) > MAX_NAMED_TRACKS)),
            ". `omni view` shows and corrects them" if advises else "",
        )
    return _describe_lost(tracks, scene, lost)


def _describe_point(tracks: Tracks, row: int, doubtful: np.ndarray) -> DoubtfulPoint:
    """Describe the track of a row, given the mask (M,) of its doubtful frames."""
    t, y, x = tracks.query_points[row].tolist()
    numbers = np.rint(tracks.timeline.numbers).astype(int)
    # A track goes wrong on its way from the query, in either direction.
    is_later = tracks.timeline.times >= t
    later = numbers[doubtful & is_later].tolist()
    earlier = numbers[doubtful & ~is_later].tolist()
    return {
        "name": "" if tracks.point_names is None else str(tracks.point_names[row]),
        "query": format_point((t, y, x)),
        "from_frame": later[0] if later else None,
        "until_frame": earlier[-1] if earlier else None,
        "frames": tracks.timeline.format_frames(np.flatnonzero(doubtful).tolist()),
        "share": round(float(doubtful.mean()), 3),
    }


def _describe_lost(tracks: Tracks, scene: SceneAnalysis, lost: np.ndarray) -> list[str]:
    descriptions = []
    for row in np.flatnonzero(lost.any(1))[:MAX_DESCRIBED_TRACKS].tolist():
        frames = np.rint(tracks.timeline.times[lost[row]]).astype(int).tolist()
        ranges = scene.store.timeline.format_frames(frames)
        descriptions.append(
            f"#{row} at {format_point(tracks.query_points[row])} in frames {ranges}"
        )
    return descriptions


def _find_lost(tracks: Tracks, scene: SceneAnalysis) -> np.ndarray:
    """Return an (N, M) mask of the lost positions of the tracks that have enough of them."""
    lost = tracks.lost | _find_vanished(tracks, scene)
    min_times = np.clip(lost.shape[1] - 1, 1, MIN_REPORTED_TIMES)
    return lost & (lost.sum(1, keepdims=True) >= min_times)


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
