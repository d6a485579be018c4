"""Compute the long tracks of a window, and combine them with pins to supervise its fit.

A pin is a position that the user has set manually for one track in one frame.
"""

import math

import cv2
import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.config import Config
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.imported.verification import COLOR_NOISE, compare_patches, sample_patches
from omni.correspondences.interface import IMPORTED, MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks, Supervision
from omni.correspondences.steps.imported import ImportedStep
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import inside, length, pixel_centers, transform_points
from omni.io.tracks.api import Tracks
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.progress import Progress, no_progress, progress_bar
from omni.storage.store import Store

__all__ = ["build_supervision", "sample_track_starts", "track_fully", "track_samples"]

PINNED_FRACTION = 0.25
"""Fraction of the supervision made up of pinned tracks, which would otherwise rarely be sampled."""

QUERY_INTERVAL_FRAMES = 3
"""Interval between the frames in which tracks start."""

MAX_QUERIES_PER_FRAME = 250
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

CANDIDATES_PER_TRACK = 4
"""Number of sampled points among which one is chosen to fill a gap."""

SPACING_NEIGHBOR = 8
"""Rank of the neighbor whose distance is the local spacing of those points."""

MOTION_WEIGHT = 4.0
"""Distance in pixels that equals a difference in motion of one pixel per frame."""

MAX_PARALLAX_PX = 2.0
"""Deviation from the dominant motion beyond which a pixel is not sampled more often."""


def build_supervision(
    tracks: LongTracks, store: Store, config: Config, pinned: Tracks | None = None
) -> Supervision:
    """Hold out some of the long tracks of a window, and add the pinned tracks to the others.

    Args:
        tracks: Result of `track_samples`.
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        pinned: Manually pinned tracks, if any. They are repeated to make up `PINNED_FRACTION`.
    """
    split = tracks.hold_out(config.sampling.held_out, config.seed)
    parts = [split.training]
    if pinned is not None:
        count = round(PINNED_FRACTION / (1 - PINNED_FRACTION) * sum(len(part.xy) for part in parts))
        repeated = np.arange(max(len(pinned.tracks), count)) % len(pinned.tracks)
        parts.append(_convert_to_long_tracks(pinned, store).subset(repeated))
    return Supervision(LongTracks.concatenate(parts), split.held_out)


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
    count = count or _count_queries(store, config.sampling.num_tracks)
    rng = np.random.default_rng(config.seed % 2**32)
    objects = store.objects if config.objects.cutouts else None
    graph, video = FlowGraph(store), store.frames if where_flow_fails else None
    points = [_sample_points(graph, objects, t, count, rng, video) for t in frames]
    return np.repeat(frames, count), np.vstack(points)


def track_samples(
    store: Store, config: Config, device: torch.device, matches: Tracks | None = None
) -> LongTracks:
    """Compute the long tracks of a window with `sampling.tracker`.

    The points of `sample_track_starts` are tracked first. Further tracks then start where these
    leave gaps, because a query is only as accurate as the tracks around it.

    Args:
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        device: Device of the tracker's networks.
        matches: Tracks of the whole video imported from another tracker, if any. The tracker
            weighs them against optical flow.
    """
    count = _count_queries(store, config.sampling.num_tracks / (1 + FIRST_SET_FRACTION))
    starts, points = sample_track_starts(store, config, count=math.ceil(FIRST_SET_FRACTION * count))
    rng = np.random.default_rng([config.seed % 2**32, 1])
    imported = None if matches is None else ImportedStep(matches, store)
    if imported is not None:
        frames, more = imported.choose_points(round(IMPORTED_FRACTION * len(starts)), rng)
        starts, points = np.concatenate([starts, frames]), np.vstack([points, more])
    # The default tracking settings are used, so that changing them does not invalidate the fit.
    tracker = FlowTracker(store, matches=matches, device=device)
    gap_frames = np.arange(min(2, store.num_frames - 1), store.num_frames, QUERY_INTERVAL_FRAMES)
    with progress_bar("long tracks", len(starts) + count * len(gap_frames), unit="tracks") as bar:

        def track(queries: FrameQueries) -> LongTracks:
            if config.sampling.tracker == "chains":
                return _track_chains(store, queries, config, imported, bar.update, device)
            return track_fully(tracker, queries, config.output.chunk, bar.update)

        tracks = track(FrameQueries(starts, points))
        for turn in range(min(NUM_GAP_ROUNDS, len(gap_frames))):
            frames = gap_frames[turn::NUM_GAP_ROUNDS]
            points = np.vstack([_fill_gaps(store, config, tracks, t, count, rng) for t in frames])
            tracks = LongTracks.concatenate(
                [tracks, track(FrameQueries(frames.repeat(count), points))]
            )
    return tracks


def _count_queries(store: Store, total: float) -> int:
    """Return how many points start in a frame, so that there are at most about `total`."""
    frames = len(range(1, store.num_frames, QUERY_INTERVAL_FRAMES))
    count, (height, width) = math.ceil(total / frames), store.size
    return min(count, MAX_QUERIES_PER_FRAME, -(-height * width // MIN_PIXELS_PER_QUERY))


def _fill_gaps(
    store: Store, config: Config, tracks: LongTracks, t: int, count: int, rng: np.random.Generator
) -> np.ndarray:
    """Choose the points (count, 2) of a frame that are farthest from its confident tracks.

    Distances are relative to the local spacing of the candidates, which are denser on objects. They
    include the difference in motion, so that a thin or small object is a gap even between tracks.
    """
    graph, objects = FlowGraph(store), store.objects if config.objects.cutouts else None
    limit = store.size[0] * store.size[1]
    xy = _sample_points(graph, objects, t, min(CANDIDATES_PER_TRACK * count, limit), rng, None)
    spacing = np.ravel(cKDTree(xy).query(xy, [min(SPACING_NEIGHBOR + 1, len(xy))])[0])
    candidates = np.hstack([xy, MOTION_WEIGHT * (graph.compose(t, t - 1, xy)[0] - xy)])
    before, here = tracks.xy[tracks.is_confident[:, t], t - 1 : t + 1].numpy().swapaxes(0, 1)
    gap = cKDTree(np.hstack([here, MOTION_WEIGHT * (before - here)])).query(candidates)[0]
    chosen = []
    for _ in range(count):  # farthest-point sampling
        chosen.append(int((gap / spacing).argmax()))
        gap = np.minimum(gap, np.linalg.norm(candidates - candidates[chosen[-1]], axis=1))
    return xy[chosen]


def _track_chains(
    store: Store,
    queries: FrameQueries,
    config: Config,
    imported: ImportedStep | None,
    progress: Progress,
    device: torch.device,
) -> LongTracks:
    """Track queries by chaining flow alone, and weigh the imported tracks against that."""
    similarity = config.flow.appearance_threshold
    xy, sigma, confidence = track_chains(
        store, queries.frames, queries.xy, similarity, progress, device
    )
    chains = Selection(xy, confidence, confidence.copy(), sigma, np.zeros(xy.shape, np.uint8))
    if imported is not None:
        imported.refine(queries, chains)
    return _pack(queries, chains, store)


def track_fully(
    tracker: FlowTracker, queries: FrameQueries, chunk: int, progress: Progress = no_progress
) -> LongTracks:
    """Run the complete flow tracker on queries, at most `chunk` at a time."""
    parts = AdaptiveChunker(chunk, tracker.device).map(
        lambda rows: tracker.track_smoothly(queries.subset(rows), progress), len(queries)
    )
    selected = Selection.concatenate(parts)
    components = tracker.scene.components  # no flow links different ones, such as two shots
    connected = components == components[queries.frames, None]
    connected |= selected.source[..., 0] == IMPORTED
    selected.confidence *= inside(selected.xy, tracker.store.size) * connected
    return _pack(queries, selected, tracker.store)


def _pack(queries: FrameQueries, tracks: Selection, store: Store) -> LongTracks:
    """Convert the tracks of queries to finite long tracks, whose confidence marks their start."""
    sigma, confidence = np.maximum(tracks.sigma, MIN_SIGMA_PX), tracks.confidence.clip(0, 0.9999)
    packed = np.dstack([tracks.xy, sigma, confidence]).astype(np.float32)
    packed[~(np.abs(packed) < MAX_VALUE_PX).all(-1)] = 0, 0, max(store.size), 0  # diverged
    packed[np.arange(len(packed)), queries.frames, 2:] = MIN_SIGMA_PX, 1
    arrays = packed[..., :2], packed[..., 2], packed[..., 3], tracks.source[..., 0]
    return LongTracks(*map(torch.tensor, arrays))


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


def _convert_to_long_tracks(tracks: Tracks, store: Store) -> LongTracks:
    """Convert tracks in original pixels to supervision in processing pixels."""
    tracks = tracks.select_times(np.array(store.span))
    arrays = (
        np.nan_to_num(store.region.to_processing(tracks.tracks)).astype(np.float32),
        np.fmax(tracks.sigma * store.region.scale, MIN_SIGMA_PX).astype(np.float32),
        (tracks.visible & np.isfinite(tracks.tracks).all(-1)).astype(np.float32),
        np.full(tracks.sigma.shape, IMPORTED, np.uint8),
    )
    return LongTracks(*map(torch.from_numpy, arrays))
