"""Long tracks from flow chains alone, without the selection network, the scene or cutouts.

They supervise the field in the `omnimotion` presets, which use nothing but filtered optical flow.

Shapes: N points, T frames. Positions are in processing pixels.
"""

import numpy as np
import torch

from omni.correspondences.flow.chaining import LOST, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import inside
from omni.geometry.gaps import bridge_gaps
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.runtime.progress import Progress, no_progress
from omni.runtime.threads import run_in_slices
from omni.storage.store import Store

__all__ = ["track_chains"]

CONFIDENCE_BY_LEVEL = np.array([0, 0.05, 0.6, 1], np.float32)
"""Confidence of a position at each consistency level, from `LOST` to `STRICT`."""

MAX_POINTS_PER_THREAD = 512

BYTES_PER_PROPOSAL_PAIR = 32
"""Memory of the vote among the flows that reach a frame, per point."""


def track_chains(
    store: Store,
    frames: np.ndarray,
    xy: np.ndarray,
    min_similarity: float = 0.0,
    progress: Progress = no_progress,
    device: torch.device | str = "cpu",
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Track points by chaining all stored flows; see `chain_flows`.

    Args:
        store: Preprocessed video.
        frames: (N,) query frames.
        xy: (N, 2) query positions.
        min_similarity: Cosine similarity to the query's DINOv2 features below which a position has
            no confidence. This appearance filter is skipped at 0, or without descriptors.
        progress: Called with the number of newly finished points, possibly from several threads.
        device: Device of the appearance filter.

    Returns:
        Positions (N, T, 2), their standard deviations (N, T) in pixels, and the confidence (N, T)
        that they are visible and right. Where no chain arrives, positions are interpolated.
    """
    graph = FlowGraph(store)

    def track_batch(rows: slice) -> np.ndarray:
        chains = chain_flows(graph, frames[rows], xy[rows])
        positions = bridge_gaps(chains.xy.swapaxes(0, 1), chains.level.T > LOST)
        confidence = CONFIDENCE_BY_LEVEL[chains.level.T] * inside(positions, store.size)
        progress(len(positions))
        return np.dstack([positions, np.minimum(chains.sigma.T, max(store.size)), confidence])

    thread_bytes = BYTES_PER_PROPOSAL_PAIR * len(graph.gaps) ** 2 * MAX_POINTS_PER_THREAD
    packed = np.concatenate(
        run_in_slices(track_batch, len(xy), MAX_POINTS_PER_THREAD, thread_bytes)
    )
    positions, sigma, confidence = packed[..., :2], packed[..., 2], packed[..., 3]
    if min_similarity and store.descriptors is not None:
        confidence *= _compare_appearance(store, frames, positions, device) > min_similarity
    return positions, sigma, confidence


def _compare_appearance(
    store: Store, frames: np.ndarray, xy: np.ndarray, device: torch.device | str
) -> np.ndarray:
    """Return the similarity (N, T) of positions (N, T, 2) to their queries; 1 in nearby frames."""
    features, similarity = store.descriptors, np.ones(xy.shape[:2], np.float32)
    assert features is not None
    for source in np.unique(frames).tolist():
        rows = np.flatnonzero(frames == source)
        points = torch.tensor(xy[rows], dtype=torch.float32, device=device).permute(1, 2, 0)
        for target in range(store.num_frames):
            if abs(target - source) >= MIN_FILTERED_GAP:
                codes = features[source, None], features[target, None]
                ends = points[source, None], points[target, None]
                similarity[rows, target] = (
                    feature_similarity(*codes, *ends, store.size)[0].cpu().numpy()
                )
        store.release()
    return similarity
