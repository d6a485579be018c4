"""Collect the examples from which the appearance model learns: short, reliable flow chains.

Shapes: N points, F frames. The video consists of the key frames.
"""

from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.correspondences.flow.chaining import STRICT, chain_flows
from omni.correspondences.interface import FrameQueries
from omni.correspondences.point_sampling import count_points, sample_points
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.subsampling import evenly_spaced_indices
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = ["Examples", "choose_excerpts", "track_examples"]

MAX_EXCERPTS = 3
"""Number of parts of a video that provide examples, which bounds the time and the memory."""

EXCERPT_FRAMES = 64
"""Largest length of such a part. Few chains stay reliable for longer."""

MAX_EXAMPLE_FRAMES = 16
"""Number of frames of an excerpt whose features are examples."""

NUM_TRACKS = 3000
"""Number of points that are tracked in an excerpt."""


class Examples(NamedTuple):
    """Points in some frames.

    Attributes:
        uv: (N, F, 2) positions, from 0 to 1 across the frame.
        is_seen: (N, F) mask of the positions that are almost surely right.
    """

    uv: np.ndarray
    is_seen: np.ndarray


def choose_excerpts(described: np.ndarray, shots: np.ndarray) -> list[np.ndarray]:
    """Choose the frames of the examples, in groups that are close in time and span no cut.

    Args:
        described: Ascending indices of the frames that have features.
        shots: (T,) shot ID of each frame.

    >>> [frames.tolist() for frames in choose_excerpts(np.arange(0, 9, 2), np.arange(9) // 5)]
    [[0, 2, 4], [6, 8]]
    """
    cuts = np.flatnonzero(np.diff(shots)) + 1
    excerpts = []
    for start, stop in pairwise([0, *cuts, len(shots)]):
        count = -(-(stop - start) // EXCERPT_FRAMES)
        for part in np.array_split(np.arange(start, stop), count):
            frames = np.intersect1d(part, described)
            excerpts.append(frames[evenly_spaced_indices(len(frames), MAX_EXAMPLE_FRAMES)])

    # A single frame shows no change, so it serves only if there is nothing else.
    longest = max(map(len, excerpts))
    excerpts = [frames for frames in excerpts if 2 * len(frames) > longest]
    return [excerpts[k] for k in evenly_spaced_indices(len(excerpts), MAX_EXCERPTS)]


def track_examples(store: Store, frames: np.ndarray) -> Examples:
    """Sample points in the frames (F,) of an excerpt, and chain the flow between these."""
    rng = np.random.default_rng(0)
    count = count_points(range(1), store.size, NUM_TRACKS / len(frames), NUM_TRACKS)
    if len(frames) == 1:
        return Examples(rng.random((count, 1, 2), np.float32), np.ones((count, 1), bool))

    scene = SceneAnalysis(select_window(store, range(frames[0], frames[-1] + 1)))
    columns = frames - frames[0]
    seeds = FrameQueries.from_frames({t: sample_points(scene, t, count, rng) for t in columns})
    chains = chain_flows(scene.flow_graph, seeds.frames, seeds.xy)
    uv = chains.xy[columns].swapaxes(0, 1) / np.array(store.size[::-1], np.float32)
    return Examples(uv, is_seen=chains.level[columns].T == STRICT)
