"""Choose the points at which long tracks start: at random, and in the gaps of the existing ones.

Shapes: N points. Positions are in processing pixels.
"""

import math
from functools import partial

import cv2
import numpy as np
from scipy.spatial import cKDTree

from omni.config import Config
from omni.correspondences.imported.verification import COLOR_NOISE, compare_patches, sample_patches
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import length, pixel_centers, tolerance_scale, transform_points
from omni.runtime.kernels import kernel
from omni.runtime.progress import Progress, no_progress
from omni.storage.store import Store

__all__ = ["count_seeds", "describe_motion", "find_uncovered", "sample_track_starts", "seed_tracks"]

QUERY_INTERVAL_FRAMES = 3
"""Interval between the frames in which tracks start."""

MAX_QUERIES_PER_FRAME, MAX_GAP_POINTS_PER_FRAME = 250, 350
"""Largest number of points in such a frame: for another tracker, and to fill gaps."""

MIN_PIXELS_PER_QUERY = 16
"""Area of a frame per query, which limits the number of tracks in small videos."""

OBJECT_SAMPLING_WEIGHT = 0.5
"""Number of additional tracks on segmented objects, relative to the uniform ones."""

CORNER_FRACTION = 0.4
"""Fraction of the others that follow the corner response, since users point at distinct spots."""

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
"""Rank of the neighbor whose distance is the local spacing of those points."""

MOTION_WEIGHT = 4.0
"""Distance in pixels that equals a difference in motion of one pixel per frame."""

MAX_PARALLAX_PX = 2.0
"""Deviation from the dominant motion beyond which a pixel is not sampled more often."""


def seed_tracks(
    tracker: FlowTracker, frames: range, total: float, progress: Progress = no_progress
) -> tuple[FrameQueries, Selection]:
    """Choose seeds and track them, in several rounds.

    A query is only as accurate as the tracks around it, so later rounds fill the gaps of the
    earlier ones. Further tracks start on those that the tracker has imported.

    Args:
        tracker: Tracker of a segment.
        frames: Those of its frames in which tracks start.
        total: Approximate limit on the number of tracks.
        progress: Called with the number of newly tracked points.
    """
    store = tracker.store
    scene = tracker.scene
    rng = np.random.default_rng(tracker.config.seed % 2**32)
    seeds = list[FrameQueries]()
    tracks = list[Selection]()

    def add(points: FrameQueries) -> None:
        seeds.append(points)
        tracks.append(tracker.track(points))
        progress(len(points))

    random_frames = _list_frames(frames, 1)
    gap_frames = _list_frames(frames, 2)
    count = _count_gap_points(frames, store.size, total)
    first = math.ceil(FIRST_SET_FRACTION * count)
    add(_join({t: _sample_points(scene, t, first, rng) for t in random_frames}))
    if tracker.imported is not None:
        limit = round(IMPORTED_FRACTION * len(seeds[0]))
        points = tracker.imported.choose_points(frames, limit, rng)
        add(points.subset(_measure_gaps(tracks[0], points) > tolerance_scale(store.size)))
    for turn in range(min(NUM_GAP_ROUNDS, len(gap_frames))):
        known = Selection.concatenate(tracks)
        part = gap_frames[turn::NUM_GAP_ROUNDS]
        add(_join({t: _fill_gaps(scene, known, t, count, rng) for t in part}))
    return FrameQueries.concatenate(seeds), Selection.concatenate(tracks)


def count_seeds(frames: range, size: tuple[int, int], total: float) -> int:
    """Return about how many points `seed_tracks` tracks in frames of `size` (h, w)."""
    per_frame = (1 + FIRST_SET_FRACTION) * _count_gap_points(frames, size, total)
    return math.ceil(per_frame * len(_list_frames(frames, 1)))


def find_uncovered(frames: np.ndarray, new: Selection, continued: Selection) -> np.ndarray:
    """Return a mask (N,) of the new tracks whose seeds, in frames (N,), lie in gaps of others."""
    uncovered = np.ones(len(new), bool)
    for t in np.unique(frames).tolist() if len(continued) else ():
        seeds = describe_motion(new.xy[frames == t], t)
        nearest, _ = _index_confident(new, t).query(seeds, 1 + COVERAGE_NEIGHBOR)
        spacing = np.max(nearest, 1, where=np.isfinite(nearest), initial=0)
        uncovered[frames == t] = _index_confident(continued, t).query(seeds)[0] > spacing
    return uncovered


def describe_motion(xy: np.ndarray, t: int) -> np.ndarray:
    """Return the position and weighted motion (N, 4) of tracks (N, T, 2) in a frame.

    Tracks that are close in both lie on one surface.
    """
    return np.hstack([xy[:, t], MOTION_WEIGHT * (xy[:, _get_adjacent(t)] - xy[:, t])])


def sample_track_starts(store: Store, config: Config) -> FrameQueries:
    """Sample up to `sampling.num_tracks` points for another tracker, in every third frame.

    More of them lie on moving regions and objects, and where the flow is inconsistent or changes
    the color of a pixel, which is where another tracker is needed.
    """
    frames = range(store.num_frames)
    rng = np.random.default_rng(config.seed % 2**32)
    count = _count_points(frames, store.size, config.sampling.num_tracks, MAX_QUERIES_PER_FRAME)
    sample = partial(_sample_points, SceneAnalysis(store), where_flow_fails=True)
    return _join({t: sample(t, count, rng) for t in _list_frames(frames, 1)})


def _list_frames(frames: range, offset: int) -> range:
    return frames[min(offset, len(frames) - 1) :: QUERY_INTERVAL_FRAMES]


def _get_adjacent(t: int) -> int:
    return t - 1 if t else 1


def _join(points: dict[int, np.ndarray]) -> FrameQueries:
    """Concatenate positions (n, 2), which are given by frame."""
    xy = list(points.values())
    return FrameQueries(np.repeat(list(points), list(map(len, xy))), np.vstack(xy))


def _count_gap_points(frames: range, size: tuple[int, int], total: float) -> int:
    return _count_points(frames, size, total / (1 + FIRST_SET_FRACTION), MAX_GAP_POINTS_PER_FRAME)


def _count_points(frames: range, size: tuple[int, int], total: float, limit: int) -> int:
    """Return how many points start in a frame, so that there are at most about `total`."""
    count = math.ceil(total / len(_list_frames(frames, 1)))
    return min(count, limit, -(-size[0] * size[1] // MIN_PIXELS_PER_QUERY))


def _index_confident(tracks: Selection, t: int) -> cKDTree:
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
    graph = scene.flow_graph
    limit = math.prod(scene.store.size)
    xy = _sample_points(scene, t, min(CANDIDATES_PER_TRACK * count, limit), rng)
    spacing = np.ravel(cKDTree(xy).query(xy, [min(SPACING_NEIGHBOR + 1, len(xy))])[0])
    candidates = describe_motion(np.stack([graph.compose(t, _get_adjacent(t), xy)[0], xy], 1), 1)
    gap = _index_confident(tracks, t).query(candidates)[0]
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
        gaps[points.frames == t] = tree.query(points.xy[points.frames == t])[0]
    return gaps


def _sample_points(
    scene: SceneAnalysis,
    t: int,
    count: int,
    rng: np.random.Generator,
    where_flow_fails: bool = False,
) -> np.ndarray:
    """Sample pixels (count, 2): uniformly, where flow departs from a homography, and on objects.

    Corners are sampled more often, and optionally the pixels at which the flow fails.
    """
    store = scene.store
    graph = scene.flow_graph
    video = scene.store.frames
    xy = pixel_centers(graph.size).reshape(-1, 2)
    xy = xy[rng.choice(len(xy), min(len(xy), 2 * MIN_PIXELS_PER_QUERY * count), replace=False)]
    previous, confidence = graph.compose(t, _get_adjacent(t), xy)
    weight = np.full(len(xy), 1e-9)
    homography, _ = cv2.findHomography(xy[:1000], previous[:1000], cv2.RANSAC, 1.0)
    if homography is not None:
        weight += np.fmin(length(transform_points(homography, xy) - previous), MAX_PARALLAX_PX) ** 2
    probability = 1 / len(xy) + weight / weight.sum()
    gray = cv2.cvtColor(video[t], cv2.COLOR_RGB2GRAY)
    pixels = graph.locate_pixels(xy)
    corner = np.sqrt(cv2.cornerMinEigenVal(gray, 3)[pixels].clip(0))
    probability *= 1 + CORNER_FRACTION * (corner / (corner.mean() + 1e-6) - 1)
    if where_flow_fails:
        error = compare_patches(
            sample_patches(video[t], xy), sample_patches(video[t - 1], previous)
        )
        failure = 1 - confidence / (1 + (error / (np.median(error) + COLOR_NOISE) / 4) ** 4)
        probability += failure**2 / max(1, (failure**2).sum())
    if store.objects is not None and store.tracks_objects:
        on_object = store.objects[t][pixels] > 0
        probability += OBJECT_SAMPLING_WEIGHT * on_object / max(1, on_object.sum())
    return xy[rng.choice(len(xy), count, False, probability / probability.sum())]
