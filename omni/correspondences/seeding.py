"""Choose the points at which long tracks start: at random, and in the gaps of the existing ones.

Shapes: N points. Positions are in processing pixels.
"""

import math
from collections.abc import Iterator

import cv2
import numpy as np
from scipy.spatial import cKDTree

from omni.config import Config
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.imported.verification import COLOR_NOISE, compare_patches, sample_patches
from omni.correspondences.interface import FrameQueries
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import length, pixel_centers, tolerance_scale, transform_points
from omni.storage.store import Store

__all__ = ["count_seeds", "sample_track_starts", "seed_tracks"]

QUERY_INTERVAL_FRAMES = 3
"""Interval between the frames in which tracks start."""

MAX_QUERIES_PER_FRAME, MAX_GAP_POINTS_PER_FRAME = 250, 350
"""Largest number of points in such a frame: for another tracker, and to fill gaps."""

MIN_PIXELS_PER_QUERY = 16
"""Area of a frame per query, which limits the number of tracks in small videos."""

OBJECT_SAMPLING_WEIGHT = 0.5
"""Number of additional tracks on segmented objects, relative to the uniform ones."""

IMPORTED_FRACTION = 0.8
"""Number of additional tracks that start on imported ones, relative to the sampled ones."""

FIRST_SET_FRACTION = 0.6
"""Number of the tracks that are sampled at random, relative to those that fill their gaps."""

NUM_GAP_ROUNDS = 2
"""Number of times that the gaps between the tracks are measured and filled."""

REFILL_ROUNDS = (4, 8), (0, 8), (2, 4), (1, 2)
"""Offset and step of the frames, among those in which tracks start, whose gaps each round fills if
tracks are continued. The first rounds find most gaps, so these are not filled in every frame."""

MIN_GAP = 2.0
"""Gap that counts as missing coverage, relative to the mean spacing of a segment's tracks."""

CANDIDATES_PER_TRACK = 4
"""Number of sampled points among which one is chosen to fill a gap."""

SPACING_NEIGHBOR = 8
"""Rank of the neighbor whose distance is the local spacing of those points."""

MOTION_WEIGHT = 4.0
"""Distance in pixels that equals a difference in motion of one pixel per frame."""

MAX_PARALLAX_PX = 2.0
"""Deviation from the dominant motion beyond which a pixel is not sampled more often."""


def seed_tracks(
    tracker: FlowTracker, config: Config, tracks: list[LongTracks], density: float
) -> Iterator[FrameQueries]:
    """Yield rounds of points to track, at most about `sampling.num_tracks` in all.

    A query is only as accurate as the tracks around it, so later rounds fill the gaps of the
    earlier ones. If tracks are continued from another segment, only missing coverage is filled.

    Args:
        tracker: Tracker of a segment. Further tracks start on those that it has imported.
        config: Settings of the run.
        tracks: The continued tracks, if any. The caller appends those of each round.
        density: Fraction of that number to use.
    """
    store, rng = tracker.store, np.random.default_rng([config.seed % 2**32, 1])
    count = math.ceil(density * _count_gap_points(store.num_frames, store.size, config))
    frames = np.arange(min(2, store.num_frames - 1), store.num_frames, QUERY_INTERVAL_FRAMES)
    first = math.ceil(FIRST_SET_FRACTION * count)
    if tracks:
        count += first
        rounds = [frames[start::step] for start, step in REFILL_ROUNDS]
        # This is the spacing of the points of all frames, relative to that of the candidates.
        spacing = math.sqrt(math.pi * CANDIDATES_PER_TRACK / SPACING_NEIGHBOR / len(frames))
        min_gap = MIN_GAP * spacing
    else:
        rounds, min_gap = [frames[turn::NUM_GAP_ROUNDS] for turn in range(NUM_GAP_ROUNDS)], -1
        yield FrameQueries(*sample_track_starts(store, config, count=first))
    if tracker.imported is not None:
        limit = round(IMPORTED_FRACTION * first * len(frames))
        points = FrameQueries(*tracker.imported.choose_points(limit, rng))
        gaps = _measure_gaps(LongTracks.concatenate(tracks), points)
        yield points.subset(gaps > tolerance_scale(store.size))
    for part in filter(len, rounds):
        known = LongTracks.concatenate(tracks)
        xy = [_fill_gaps(store, config, known, t, count, min_gap, rng) for t in part]
        yield FrameQueries(part.repeat([*map(len, xy)]), np.vstack(xy))


def sample_track_starts(
    store: Store, config: Config, where_flow_fails: bool = False, count: int | None = None
) -> tuple[np.ndarray, np.ndarray]:
    """Sample points in every third frame, more of them on moving regions and objects.

    Args:
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        where_flow_fails: Whether to also prefer pixels whose flow is inconsistent or changes their
            color, which is where another tracker is needed.
        count: Number of points per frame. By default, there are up to `sampling.num_tracks` in all.

    Returns:
        The (N,) frames and the (N, 2) positions in processing pixels.
    """
    frames = range(1, store.num_frames, QUERY_INTERVAL_FRAMES)
    default = _count_points(store.num_frames, store.size, config.sampling.num_tracks)
    count = count or min(default, MAX_QUERIES_PER_FRAME)
    rng = np.random.default_rng(config.seed % 2**32)
    objects = store.objects if config.objects.cutouts and store.tracks_objects else None
    graph, video = FlowGraph(store), store.frames if where_flow_fails else None
    points = [_sample_points(graph, objects, t, count, rng, video) for t in frames]
    return np.repeat(frames, count), np.vstack(points)


def count_seeds(num_frames: int, size: tuple[int, int], config: Config) -> float:
    """Return about how many points `seed_tracks` yields at full density."""
    per_frame = (1 + FIRST_SET_FRACTION) * _count_gap_points(num_frames, size, config)
    return per_frame * len(range(1, num_frames, QUERY_INTERVAL_FRAMES))


def _count_gap_points(num_frames: int, size: tuple[int, int], config: Config) -> int:
    total = config.sampling.num_tracks / (1 + FIRST_SET_FRACTION)
    return min(_count_points(num_frames, size, total), MAX_GAP_POINTS_PER_FRAME)


def _count_points(num_frames: int, size: tuple[int, int], total: float) -> int:
    """Return how many points start in a frame, so that there are at most about `total`."""
    count = math.ceil(total / len(range(1, num_frames, QUERY_INTERVAL_FRAMES)))
    return min(count, -(-size[0] * size[1] // MIN_PIXELS_PER_QUERY))


def _fill_gaps(
    store: Store,
    config: Config,
    tracks: LongTracks,
    t: int,
    count: int,
    min_gap: float,
    rng: np.random.Generator,
) -> np.ndarray:
    """Choose up to `count` points (N, 2) of a frame that are far from its confident tracks.

    Distances are relative to the local spacing of the candidates, which are denser on objects. They
    include the difference in motion, so that a thin or small object is a gap even between tracks.
    """
    graph = FlowGraph(store)
    objects = store.objects if config.objects.cutouts and store.tracks_objects else None
    limit = store.size[0] * store.size[1]
    xy = _sample_points(graph, objects, t, min(CANDIDATES_PER_TRACK * count, limit), rng, None)
    spacing = np.ravel(cKDTree(xy).query(xy, [min(SPACING_NEIGHBOR + 1, len(xy))])[0])
    candidates = np.hstack([xy, MOTION_WEIGHT * (graph.compose(t, t - 1, xy)[0] - xy)])
    before, here = tracks.xy[tracks.is_confident[:, t], t - 1 : t + 1].numpy().swapaxes(0, 1)
    gap = cKDTree(np.hstack([here, MOTION_WEIGHT * (before - here)])).query(candidates)[0]
    chosen = list[int]()
    while len(chosen) < count and (gap / spacing).max() > min_gap:  # farthest-point sampling
        chosen.append(int((gap / spacing).argmax()))
        gap = np.minimum(gap, np.linalg.norm(candidates - candidates[chosen[-1]], axis=1))
    return xy[chosen]


def _measure_gaps(tracks: LongTracks, points: FrameQueries) -> np.ndarray:
    """Return the distance (N,) from each point to the nearest confident track in its frame."""
    gaps = np.empty(len(points))
    for t in np.unique(points.frames):
        tree = cKDTree(tracks.xy[tracks.confidence[:, t] > 0.5, t].numpy())
        gaps[points.frames == t] = tree.query(points.xy[points.frames == t])[0]
    return gaps


def _sample_points(
    graph: FlowGraph,
    objects: np.ndarray | None,
    t: int,
    count: int,
    rng: np.random.Generator,
    video: np.ndarray | None,
) -> np.ndarray:
    """Sample pixels (count, 2): uniformly, where flow departs from a homography, and on objects.

    With the frames `video`, pixels at which the flow fails are sampled more often too.
    """
    xy = pixel_centers(graph.size).reshape(-1, 2)
    xy = xy[rng.permutation(len(xy))[: 2 * MIN_PIXELS_PER_QUERY * count]]
    (previous, confidence), weight = graph.compose(t, t - 1, xy), np.full(len(xy), 1e-9)
    homography, _ = cv2.findHomography(xy[:1000], previous[:1000], cv2.RANSAC, 1.0)
    if homography is not None:
        weight += np.fmin(length(transform_points(homography, xy) - previous), MAX_PARALLAX_PX) ** 2
    probability = 1 / len(xy) + weight / weight.sum()
    if video is not None:
        error = compare_patches(
            sample_patches(video[t], xy), sample_patches(video[t - 1], previous)
        )
        failure = 1 - confidence / (1 + (error / (np.median(error) + COLOR_NOISE) / 4) ** 4)
        probability += failure**2 / max(1, (failure**2).sum())
    if objects is not None:
        on_object = objects[t][xy[:, 1].astype(int), xy[:, 0].astype(int)] > 0
        probability += OBJECT_SAMPLING_WEIGHT * on_object / max(1, on_object.sum())
    return xy[rng.choice(len(xy), count, False, probability / probability.sum())]
