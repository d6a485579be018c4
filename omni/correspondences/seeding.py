"""Choose the points at which long tracks start: at random, and in the gaps of the existing ones.

Shapes: N points. Positions are in processing pixels.
"""

import math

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

MAX_QUERIES_PER_FRAME = 250
"""Largest number of points in one frame that are sampled for another tracker."""

MAX_GAP_POINTS_PER_FRAME = 350
"""Largest number of points in one frame that fill gaps."""

MIN_PIXELS_PER_QUERY = 16
"""Area of a frame per query, which limits the number of tracks in small videos."""

OBJECT_SAMPLING_WEIGHT = 0.5
"""Number of additional tracks on segmented objects, relative to the uniform ones."""

CORNER_FRACTION = 0.4
"""Fraction of the sampling that follows the corner response, since users pick distinct spots."""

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

MAX_PARALLAX_PX = 2.0
"""Deviation from the dominant motion beyond which a pixel is not sampled more often."""

MAX_HOMOGRAPHY_POINTS = 1000
"""Number of pixels to which the dominant motion is fitted."""

FAILURE_ERROR_RATIO = 4
"""Color change along the flow, relative to the typical one, that halves the flow's confidence."""


def seed_tracks(
    tracker: FlowTracker, frames: range, total: float, progress: Progress = no_progress
) -> tuple[FrameQueries, Selection]:
    """Choose seeds and track them, in several rounds.

    A query is only as accurate as the tracks around it, so later rounds fill the gaps of the
    earlier ones. Further tracks start on the tracks that the tracker has imported.

    Args:
        tracker: Tracker of a segment.
        frames: Frames of the segment in which tracks start.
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

    random_frames = _list_frames(frames, offset=1)
    gap_frames = _list_frames(frames, offset=2)
    num_gap_points = _count_gap_points(frames, store.size, total)
    num_random_points = math.ceil(FIRST_SET_FRACTION * num_gap_points)
    add(_join({t: _sample_points(scene, t, num_random_points, rng) for t in random_frames}))

    if tracker.imported is not None:
        limit = round(IMPORTED_FRACTION * len(seeds[0]))
        points = tracker.imported.choose_points(frames, limit, rng)
        is_new = _measure_gaps(tracks[0], points) > tolerance_scale(store.size)
        add(points.subset(is_new))

    for round_index in range(min(NUM_GAP_ROUNDS, len(gap_frames))):
        known = Selection.concatenate(tracks)
        round_frames = gap_frames[round_index::NUM_GAP_ROUNDS]
        add(_join({t: _fill_gaps(scene, known, t, num_gap_points, rng) for t in round_frames}))
    return FrameQueries.concatenate(seeds), Selection.concatenate(tracks)


def count_seeds(frames: range, size: tuple[int, int], total: float) -> int:
    """Return about how many points `seed_tracks` tracks in frames of `size` (h, w)."""
    per_frame = (1 + FIRST_SET_FRACTION) * _count_gap_points(frames, size, total)
    return math.ceil(per_frame * len(_list_frames(frames, offset=1)))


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
    motion = xy[:, _get_adjacent(t)] - xy[:, t]
    return np.hstack([xy[:, t], MOTION_WEIGHT * motion])


def sample_track_starts(store: Store, config: Config) -> FrameQueries:
    """Sample up to `sampling.num_tracks` points for another tracker, in every third frame.

    More of them lie on moving regions and objects, and where the flow is inconsistent or changes
    the color of a pixel, which is where another tracker is needed.
    """
    frames = range(store.num_frames)
    rng = np.random.default_rng(config.seed % 2**32)
    count = _count_points(frames, store.size, config.sampling.num_tracks, MAX_QUERIES_PER_FRAME)
    scene = SceneAnalysis(store)
    starts = _list_frames(frames, offset=1)
    return _join({t: _sample_points(scene, t, count, rng, where_flow_fails=True) for t in starts})


def _list_frames(frames: range, offset: int) -> range:
    """Return the frames in which tracks start, from the index `offset` on; at least one."""
    return frames[min(offset, len(frames) - 1) :: QUERY_INTERVAL_FRAMES]


def _get_adjacent(t: int) -> int:
    """Return the previous frame, or the next one at the start of the video."""
    return t - 1 if t else 1


def _join(points: dict[int, np.ndarray]) -> FrameQueries:
    """Concatenate positions (n, 2), which are given by frame."""
    counts = [len(xy) for xy in points.values()]
    frames = np.repeat(list(points), counts)
    return FrameQueries(frames, np.vstack(list(points.values())))


def _count_gap_points(frames: range, size: tuple[int, int], total: float) -> int:
    """Return how many points fill the gaps of a frame, if `total` includes the random ones."""
    return _count_points(frames, size, total / (1 + FIRST_SET_FRACTION), MAX_GAP_POINTS_PER_FRAME)


def _count_points(frames: range, size: tuple[int, int], total: float, limit: int) -> int:
    """Return how many points start in a frame, so that there are at most about `total`."""
    count = math.ceil(total / len(_list_frames(frames, offset=1)))
    area_limit = math.ceil(math.prod(size) / MIN_PIXELS_PER_QUERY)
    return min(count, limit, area_limit)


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
    xy = _sample_points(scene, t, num_candidates, rng)
    rank = min(SPACING_NEIGHBOR + 1, len(xy))
    distance, _ = cKDTree(xy).query(xy, [rank])
    spacing = np.ravel(distance)

    adjacent_xy, _ = scene.flow_graph.compose(t, _get_adjacent(t), xy)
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
    video = store.frames
    xy = pixel_centers(graph.size).reshape(-1, 2)
    num_candidates = min(len(xy), 2 * MIN_PIXELS_PER_QUERY * count)
    xy = xy[rng.choice(len(xy), num_candidates, replace=False)]
    pixels = graph.locate_pixels(xy)

    previous, confidence = graph.compose(t, _get_adjacent(t), xy)
    probability = 1 / len(xy) + _weigh_parallax(xy, previous)

    gray = cv2.cvtColor(video[t], cv2.COLOR_RGB2GRAY)
    corner = np.sqrt(cv2.cornerMinEigenVal(gray, blockSize=3)[pixels].clip(0))
    probability *= 1 + CORNER_FRACTION * (corner / (corner.mean() + 1e-6) - 1)

    if where_flow_fails:
        patches = sample_patches(video[t], xy)
        error = compare_patches(patches, sample_patches(video[t - 1], previous))
        relative_error = error / (np.median(error) + COLOR_NOISE)
        failure = 1 - confidence / (1 + (relative_error / FAILURE_ERROR_RATIO) ** 4)
        probability += failure**2 / max(1, (failure**2).sum())

    if store.objects is not None and store.tracks_objects:
        on_object = store.objects[t][pixels] > 0
        probability += OBJECT_SAMPLING_WEIGHT * on_object / max(1, on_object.sum())

    return xy[rng.choice(len(xy), count, replace=False, p=probability / probability.sum())]


def _weigh_parallax(xy: np.ndarray, moved: np.ndarray) -> np.ndarray:
    """Return probabilities (N,) that favor the points (N, 2) that depart from the dominant motion.

    The points must be in random order, since a homography is fitted to the first ones.
    """
    fitted = slice(MAX_HOMOGRAPHY_POINTS)
    homography, _ = cv2.findHomography(
        xy[fitted], moved[fitted], cv2.RANSAC, ransacReprojThreshold=1.0
    )
    weight = np.full(len(xy), 1e-9)
    if homography is not None:
        parallax = length(transform_points(homography, xy) - moved)
        weight += np.fmin(parallax, MAX_PARALLAX_PX) ** 2
    return weight / weight.sum()
