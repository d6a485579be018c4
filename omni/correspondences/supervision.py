"""Compute the long tracks of a window, and combine them with pins to supervise its fit.

A pin is a position that the user has set manually for one track in one frame.
"""

import cv2
import numpy as np
import torch

from omni.config import Config
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.imported.verification import COLOR_NOISE, compare_patches, sample_patches
from omni.correspondences.interface import IMPORTED, FrameQueries, Selection
from omni.correspondences.long_tracks import (
    MAX_VALUE_PX,
    MIN_SUPERVISION_SIGMA_PX,
    LongTracks,
    Supervision,
)
from omni.correspondences.steps.imported import ImportedStep
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import inside, length, pixel_centers, transform_points
from omni.io.tracks.api import Tracks
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.progress import Progress, progress_bar
from omni.storage.store import Store

__all__ = ["build_supervision", "sample_queries", "track_samples"]

PINNED_FRACTION = 0.25
"""Fraction of the supervision made up of pinned tracks, which would otherwise rarely be sampled."""

QUERY_INTERVAL_FRAMES = 3
"""Interval between the frames in which tracks start."""

MAX_QUERIES_PER_FRAME = 250
MIN_PIXELS_PER_QUERY = 16
"""Area of a frame per query, which limits the number of tracks in small videos."""

OBJECT_SAMPLING_WEIGHT = 0.5
"""Number of additional tracks on segmented objects, relative to the uniform ones."""

IMPORTED_FRACTION = 0.5
"""Number of additional tracks that start on imported ones, relative to the sampled ones."""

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


def sample_queries(
    store: Store, config: Config, where_flow_fails: bool = False
) -> tuple[np.ndarray, np.ndarray]:
    """Sample up to about `sampling.num_tracks` points, more of them on moving regions and objects.

    Args:
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        where_flow_fails: Whether to also prefer pixels whose flow is inconsistent or changes their
            color, which is where another tracker is needed.

    Returns:
        The (N,) frames and the (N, 2) positions in processing pixels.
    """
    frames, (height, width) = range(1, store.num_frames, QUERY_INTERVAL_FRAMES), store.size
    count = -(-config.sampling.num_tracks // len(frames))
    count = min(count, MAX_QUERIES_PER_FRAME, -(-height * width // MIN_PIXELS_PER_QUERY))
    rng = np.random.default_rng(config.seed % 2**32)
    objects = store.objects if config.objects.cutouts else None
    graph, video = FlowGraph(store), store.frames if where_flow_fails else None
    points = [_sample_points(graph, objects, t, count, rng, video) for t in frames]
    return np.repeat(frames, count), np.vstack(points)


def track_samples(
    store: Store, config: Config, device: torch.device, matches: Tracks | None = None
) -> LongTracks:
    """Track the points of `sample_queries` through all frames with `sampling.tracker`.

    Args:
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        device: Device of the tracker's networks.
        matches: Tracks of the whole video imported from another tracker, if any. The tracker
            weighs them against optical flow.
    """
    starts, points = sample_queries(store, config)
    imported = None if matches is None else ImportedStep(matches, store)
    if imported is not None:
        rng = np.random.default_rng(config.seed % 2**32)
        frames, more = imported.choose_points(round(IMPORTED_FRACTION * len(starts)), rng)
        starts, points = np.concatenate([starts, frames]), np.vstack([points, more])
    with progress_bar("long tracks", len(starts), unit="tracks") as bar:
        if config.sampling.tracker == "chains":
            similarity = config.flow.appearance_threshold
            xy, sigma, confidence = track_chains(store, starts, points, similarity, bar.update)
            if imported is not None:
                source = np.zeros(xy.shape, np.uint8)
                chains = Selection(xy, confidence, confidence.copy(), sigma, source)
                imported.refine(FrameQueries(starts, points), chains)
        else:
            queries = store.region.make_queries(0, points)
            queries[:, 0] = starts
            xy, sigma, confidence = _track_fully(
                store, queries, config, device, matches, bar.update
            )
    sigma, at_query = np.maximum(sigma, MIN_SUPERVISION_SIGMA_PX), (np.arange(len(xy)), starts)
    sigma[at_query], confidence[at_query] = MIN_SUPERVISION_SIGMA_PX, 1
    packed = np.dstack([xy, sigma, confidence]).astype(np.float32)
    packed[~(np.abs(packed) < MAX_VALUE_PX).all(-1)] = 0, 0, max(store.size), 0  # diverged
    values = torch.from_numpy(packed)
    return LongTracks(values[..., :2], values[..., 2], values[..., 3].clamp(0, 1))


def _track_fully(
    store: Store,
    queries: np.ndarray,
    config: Config,
    device: torch.device,
    matches: Tracks | None,
    progress: Progress,
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Run the complete tracker on queries (N, 3); return what `track_chains` does."""
    # The default tracking settings are used, so that changing them does not invalidate the fit.
    tracker = FlowTracker(store, matches=matches, device=device)
    points = FrameQueries.from_points(queries, store.region, tracker.scene.flow_graph)
    parts = AdaptiveChunker(config.output.chunk, device).map(
        lambda rows: tracker.track_smoothly(points.subset(rows), progress), len(points)
    )
    selected = Selection.concatenate(parts)
    components = tracker.scene.components  # no flow links different ones, such as two shots
    connected = components == components[queries[:, :1].astype(int)]
    connected |= selected.source[..., 0] == IMPORTED
    confidence = selected.confidence * inside(selected.xy, store.size) * connected
    return selected.xy, selected.sigma, confidence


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
        np.fmax(tracks.sigma * store.region.scale, MIN_SUPERVISION_SIGMA_PX).astype(np.float32),
        (tracks.visible & np.isfinite(tracks.tracks).all(-1)).astype(np.float32),
    )
    return LongTracks(*map(torch.from_numpy, arrays))
