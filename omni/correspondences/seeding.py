"""Choose the points at which long tracks start: at random, and in the gaps of the existing ones.

Shapes: N points. Positions are in processing pixels.
"""

import math

import numpy as np
from scipy.spatial import cKDTree

from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.point_sampling import (
    count_points,
    get_adjacent_frame,
    list_start_frames,
    sample_points,
)
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import tolerance_scale
from omni.runtime.kernels import kernel
from omni.runtime.progress import Progress, no_progress

__all__ = ["count_seeds", "describe_motion", "find_uncovered", "seed_tracks"]

MAX_GAP_POINTS_PER_FRAME = 350
"""Largest number of points in one frame that fill gaps."""

IMPORTED_FRACTION = 0.8
"""Number of additional tracks that start on imported ones, relative to the sampled ones."""

FIRST_SET_FRACTION = 0.6
"""Number of the tracks that are sampled at random, relative to those that fill their gaps."""

NUM_GAP_ROUNDS = 2
"""Number of times that the gaps between the tracks are measured and filled."""

COVERAGE_NEIGHBOR = 5
"""Number of new tracks that must be nearer to a seed than any continued one, for it to be kept."""

CANDIDATES_PER_TRACK = 4
"""Number of sampled points among which one is chosen to fill a gap."""

SPACING_NEIGHBOR = 8
"""Rank of the neighbor whose distance is the local spacing of the candidates for a gap."""

MOTION_WEIGHT = 4.0
"""Distance in pixels that equals a difference in motion of one pixel per frame."""


def seed_tracks(
    tracker: FlowTracker, frames: range, total: float, progress: Progress = no_progress
) -> tuple[FrameQueries, Selection]:
    """Choose seeds and track them, in several rounds.

    A query is only as accurate as the tracks around it, so later rounds fill the gaps of the
    earlier ones. Further tracks start on the tracks that the tracker has imported.

    Args:
        tracker: Tracker of a window.
        frames: Frames of the window in which tracks start.
        total: Approximate limit on the number of tracks.
        progress: Called with the number of newly tracked points.
    """
    store = tracker.store
    scene = tracker.scene
    rng = np.random.default_rng(tracker.config.seed % 2**32)
    seeds: list[FrameQueries] = []
    tracks: list[Selection] = []

    def add(points: FrameQueries) -> None:
        seeds.append(points)
        tracks.append(tracker.track(points))
        progress(len(points))

    random_frames = list_start_frames(frames, offset=1)
    gap_frames = list_start_frames(frames, offset=2)
    num_gap_points = _count_gap_points(frames, store.size, total)
    num_random_points = math.ceil(FIRST_SET_FRACTION * num_gap_points)
    add(
        FrameQueries.from_frames(
            {t: sample_points(scene, t, num_random_points, rng) for t in random_frames}
        )
    )

    if tracker.imported is not None:
        limit = round(IMPORTED_FRACTION * len(seeds[0]))
        points = tracker.imported.choose_points(frames, limit, rng)
        is_new = _measure_gaps(tracks[0], points) > tolerance_scale(store.size)
        add(points.subset(is_new))

    for round_index in range(min(NUM_GAP_ROUNDS, len(gap_frames))):
        known = Selection.concatenate(tracks)
        round_frames = gap_frames[round_index::NUM_GAP_ROUNDS]
        add(
            FrameQueries.from_frames(
                {t: _fill_gaps(scene, known, t, num_gap_points, rng) for t in round_frames}
            )
        )
    return FrameQueries.concatenate(seeds), Selection.concatenate(tracks)


def count_seeds(frames: range, size: tuple[int, int], total: float) -> int:
    """Return about how many points `seed_tracks` tracks in frames of `size` (h, w)."""
    per_frame = (1 + FIRST_SET_FRACTION) * _count_gap_points(frames, size, total)
    return math.ceil(per_frame * len(list_start_frames(frames, offset=1)))


def find_uncovered(frames: np.ndarray, new: Selection, continued: Selection) -> np.ndarray:
    """Return a mask (N,) of the new tracks whose seeds, in frames (N,), lie in gaps of others."""
    uncovered = np.ones(len(new), bool)
    if not len(continued):
        return uncovered

    for t in np.unique(frames).tolist():
        rows = frames == t
        seeds = describe_motion(new.xy[rows], t)
        # The nearest new track is the seed's own.
        to_new, _ = _index_confident(new, t).query(seeds, 1 + COVERAGE_NEIGHBOR)
        spacing = np.max(to_new, axis=1, where=np.isfinite(to_new), initial=0)
        to_continued, _ = _index_confident(continued, t).query(seeds)
        uncovered[rows] = to_continued > spacing
    return uncovered


def describe_motion(xy: np.ndarray, t: int) -> np.ndarray:
    """Return the position and weighted motion (N, 4) of tracks (N, T, 2) in a frame.

    Tracks that are close in both lie on one surface.
    """
    motion = xy[:, get_adjacent_frame(t)] - xy[:, t]
    return np.hstack([xy[:, t], MOTION_WEIGHT * motion])


def _count_gap_points(frames: range, size: tuple[int, int], total: float) -> int:
    """Return how many points fill the gaps of a frame, if `total` includes the random ones."""
    return count_points(frames, size, total / (1 + FIRST_SET_FRACTION), MAX_GAP_POINTS_PER_FRAME)


def _index_confident(tracks: Selection, t: int) -> cKDTree:
    """Build a tree of the positions and motions of the tracks that are confident in a frame."""
    return cKDTree(describe_motion(tracks.xy, t)[tracks.confidence[:, t] > 0.5])


def _fill_gaps(
    scene: SceneAnalysis,
    tracks: Selection,
    t: int,
    count: int,
    rng: np.random.Generator,
) -> np.ndarray:
    """Choose points (count, 2) of a frame that are far from its confident tracks.

    Distances are relative to the local spacing of the candidates, which are denser on objects. They
    include the difference in motion, so that a thin or small object is a gap even between tracks.
    """
    num_candidates = min(CANDIDATES_PER_TRACK * count, math.prod(scene.store.size))
    xy = sample_points(scene, t, num_candidates, rng)
    rank = min(SPACING_NEIGHBOR + 1, len(xy))
    distance, _ = cKDTree(xy).query(xy, [rank])
    spacing = np.ravel(distance)

    adjacent_xy, _ = scene.flow_graph.compose(t, get_adjacent_frame(t), xy)
    two_frame_tracks = np.stack([adjacent_xy, xy], axis=1)
    candidates = describe_motion(two_frame_tracks, t=1)
    gap, _ = _index_confident(tracks, t).query(candidates)

    chosen = np.zeros(count, np.int64)
    _sample_farthest(candidates, np.square(gap), 1 / spacing**2, chosen)
    return xy[chosen]


@kernel
def _sample_farthest(
    points: np.ndarray, gap: np.ndarray, weight: np.ndarray, chosen: np.ndarray
) -> None:
    """Fill `chosen` with rows of points (N, 4), each with the largest weighted squared gap (N,)."""
    for k in range(len(chosen)):
        best = 0
        for n in range(len(points)):
            if gap[n] * weight[n] > gap[best] * weight[best]:
                best = n
        chosen[k] = best
        for n in range(len(points)):
            squares = 0.0
            for axis in range(4):
                squares += (points[n, axis] - points[best, axis]) ** 2
            gap[n] = min(gap[n], squares)


def _measure_gaps(tracks: Selection, points: FrameQueries) -> np.ndarray:
    """Return the distance (N,) from each point to the nearest confident track in its frame."""
    gaps = np.empty(len(points))
    for t in np.unique(points.frames):
        tree = cKDTree(tracks.xy[tracks.confidence[:, t] > 0.5, t])
        rows = points.frames == t
        gaps[rows], _ = tree.query(points.xy[rows])
    return gaps
