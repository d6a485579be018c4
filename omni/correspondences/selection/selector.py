"""Run the selection on any number of queries, in parallel and in bounded memory.

Shapes: N points, T frames, K candidates, F features.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import torch

from omni.correspondences.flow.chaining import chain_flows
from omni.correspondences.interface import SOURCES, FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.candidates import (
    Candidates,
    SourceTracks,
    compute_candidate_features,
    gather_candidates,
)
from omni.correspondences.selection.network import SelectionNetwork
from omni.correspondences.selection.nodes import NUM_NEIGHBORS, find_neighbors, make_node_grid
from omni.correspondences.selection.small_motion import resolve_small_motion
from omni.runtime.progress import Progress, fractional_progress, no_progress
from omni.runtime.threads import chunk_slices, run_in_slices

__all__ = ["THREAD_BYTES", "generate_candidates", "select_tracks"]

MAX_CHAIN_STATES = 2**22
"""Maximum number of chain states, 40 bytes each, that a thread holds at once."""

MAX_CANDIDATE_POSITIONS = 2**18
"""Maximum number of candidate positions, 400 bytes each, that a thread holds at once."""

MAX_POINTS_PER_THREAD = 1024
"""Maximum number of points that a thread chains at once. A batch takes a few seconds, which bounds
the delay of an interrupt. Smaller batches are slower because each frame has a fixed overhead."""

THREAD_BYTES = 40 * MAX_CHAIN_STATES + 400 * MAX_CANDIDATE_POSITIONS
"""Peak memory of one thread."""


def select_tracks(
    scene: SceneAnalysis, network: SelectionNetwork, queries: FrameQueries, progress: Progress
) -> Selection:
    """Select each point's position among its candidates in every frame.

    Args:
        scene: The video in which the points are tracked.
        network: Network that scores the candidates.
        queries: Points to track.
        progress: Called with the number of newly finished points, possibly from several threads.
    """
    # Fill the cache before the threads start, or each of them would reconstruct the scene.
    scene.reconstructions.get_for_frames(np.unique(queries.frames))

    def select(rows: slice) -> Selection:
        batches = []
        for candidates, features in _chain_and_gather(scene, queries.subset(rows), progress):
            batches.append(network.select(candidates, features))
            resolve_small_motion(batches[-1], candidates, scene.store.frames)
        return Selection.concatenate(batches)

    parts = run_in_slices(select, len(queries), _count_chained_points(scene), THREAD_BYTES)
    return Selection.concatenate(parts)


def generate_candidates(
    scene: SceneAnalysis, queries: FrameQueries
) -> Iterator[tuple[Candidates, torch.Tensor]]:
    """Yield what the network sees of consecutive queries: candidates and features (N, T, K, F)."""
    for rows in chunk_slices(len(queries), _count_chained_points(scene)):
        yield from _chain_and_gather(scene, queries.subset(rows), no_progress)


def _chain_and_gather(
    scene: SceneAnalysis, queries: FrameQueries, progress: Progress
) -> Iterator[tuple[Candidates, torch.Tensor]]:
    """Chain the queries and their neighbors, and yield candidates and features batch by batch.

    Chaining takes about half of the time, so it reports half of the progress. The rest is reported
    as the batches are consumed.
    """
    frames, xy, count, video = queries.frames, queries.xy, len(queries), scene.store.frames
    report_chaining, report_scoring = (
        fractional_progress(progress, half) for half in (count // 2, count - count // 2)
    )
    neighbors = find_neighbors(scene.flow_graph, video, frames, xy)
    grid = make_node_grid(scene.store.size)[0].reshape(-1, 2)
    # Nearby points share nodes, so each (frame, node) pair is tracked only once.
    nodes, index = np.unique(frames[:, None] * len(grid) + neighbors.index, return_inverse=True)
    neighbors = replace(neighbors, index=index.reshape(count, -1))
    start_frames = np.concatenate([frames, nodes // len(grid)])
    start_xy = np.concatenate([xy, grid[nodes % len(grid)]])
    chains = chain_flows(scene.flow_graph, start_frames, start_xy, report_chaining).split(count)
    own_tracks, node_tracks = (SourceTracks.from_chains(part, scene.camera) for part in chains)
    flat = scene.is_flat(frames, xy)
    batch_size = _count_points(scene, MAX_CANDIDATE_POSITIONS, len(SOURCES) + NUM_NEIGHBORS)
    for rows in chunk_slices(count, batch_size):
        candidates = gather_candidates(
            own_tracks.subset(rows),
            node_tracks,
            neighbors.subset(rows),
            frames[rows],
            scene.reconstructions,
            flat[rows],
        )
        yield candidates, compute_candidate_features(candidates, video)
        report_scoring(len(candidates.xy) / count)


def _count_chained_points(scene: SceneAnalysis) -> int:
    """Return how many points a thread chains at once, together with their neighbors."""
    return _count_points(scene, MAX_CHAIN_STATES, 1 + NUM_NEIGHBORS)


def _count_points(scene: SceneAnalysis, max_positions: int, per_frame: int) -> int:
    """Return how many points fit in `max_positions` if each has `per_frame` in every frame."""
    return max(1, min(MAX_POINTS_PER_THREAD, max_positions // (per_frame * scene.store.num_frames)))
