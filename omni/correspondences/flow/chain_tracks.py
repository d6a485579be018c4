"""Long tracks from flow chains alone, without the static scene, cutouts or smoothing.

They supervise the field in the `omnimotion` presets, which use nothing but filtered optical flow.

Shapes: N points, T frames. Positions are in processing pixels.
"""

import numpy as np
import torch

from omni.correspondences.flow.chaining import CONFIDENCE_BY_LEVEL, LOST, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.sources import OWN
from omni.geometry.coords import inside
from omni.geometry.gaps import bridge_gaps
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.runtime.threads import run_in_slices
from omni.storage.store import Store

__all__ = ["track_chains"]

MAX_POINTS_PER_THREAD = 1024
"""Number of points that a thread tracks at once."""

BYTES_PER_POSITION = 100
"""Peak memory per point and frame of a batch."""


def track_chains(
    store: Store,
    queries: FrameQueries,
    min_similarity: float = 0.0,
    device: torch.device | str = "cpu",
) -> Selection:
    """Track points by `chain_flows`, and interpolate their positions where no chain arrives.

    Args:
        store: Preprocessed video.
        queries: Points to track.
        min_similarity: Cosine similarity to the query's DINOv2 features below which a position has
            no confidence. This appearance filter is skipped at 0, or without descriptors.
        device: Device of the appearance filter.

    Returns:
        Tracks (N, T), whose visibility equals their confidence.
    """
    graph = FlowGraph(store)

    def track_batch(rows: slice) -> Selection:
        chains = chain_flows(graph, queries.frames[rows], queries.xy[rows])
        level = chains.level.T
        sigma = np.minimum(chains.sigma.T, max(store.size))  # finite even where a chain is lost
        xy = bridge_gaps(chains.xy.swapaxes(0, 1), level > LOST)
        confidence = CONFIDENCE_BY_LEVEL[level] * inside(xy, store.size)
        source = np.full_like(level, OWN)  # every position comes from the point's own flow chain
        return Selection(xy, confidence, visibility=confidence, sigma=sigma, source=source)

    thread_bytes = BYTES_PER_POSITION * store.num_frames * MAX_POINTS_PER_THREAD
    parts = run_in_slices(track_batch, len(queries), MAX_POINTS_PER_THREAD, thread_bytes)
    tracks = Selection.concatenate(parts)

    if min_similarity and store.descriptors is not None:
        unlike = _compare_appearance(store, queries.frames, tracks.xy, device) <= min_similarity
        tracks.confidence[unlike] = 0
        tracks.visibility[unlike] = 0
    return tracks


def _compare_appearance(
    store: Store, frames: np.ndarray, xy: np.ndarray, device: torch.device | str
) -> np.ndarray:
    """Return the similarity (N, T) of positions (N, T, 2) to their queries; 1 in nearby frames."""
    features = store.descriptors
    similarity = np.ones(xy.shape[:2], np.float32)
    assert features is not None
    for source in np.unique(frames).tolist():
        rows = np.flatnonzero(frames == source)
        points = torch.tensor(xy[rows], dtype=torch.float32, device=device).permute(1, 2, 0)
        for target in range(store.num_frames):
            if abs(target - source) >= MIN_FILTERED_GAP:
                (cosine,) = feature_similarity(
                    features[source, None],
                    features[target, None],
                    points[source, None],
                    points[target, None],
                    store.size,
                )
                similarity[rows, target] = cosine.cpu().numpy()
        store.release()
    return similarity
