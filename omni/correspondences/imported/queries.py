"""Choose the points that another tracker is asked to track. Positions are in processing pixels."""

import numpy as np

from omni.config import Config
from omni.correspondences.imported.verification import COLOR_NOISE, compare_patches, sample_patches
from omni.correspondences.interface import FrameQueries
from omni.correspondences.point_sampling import (
    count_points,
    get_adjacent_frame,
    list_start_frames,
    sample_points,
)
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.storage.store import Store

__all__ = ["sample_track_starts"]

MAX_QUERIES_PER_FRAME = 250
"""Largest number of points in one frame that are sampled for another tracker."""

FAILURE_ERROR_RATIO = 4
"""Color change along the flow, relative to the typical one, that halves the flow's confidence."""


def sample_track_starts(store: Store, config: Config) -> FrameQueries:
    """Sample up to `sampling.num_tracks` points for another tracker, in every third frame.

    More of them lie on moving regions and objects, and where the flow is inconsistent or changes
    the color of a pixel, which is where another tracker is needed.
    """
    frames = range(store.num_frames)
    rng = np.random.default_rng(config.seed % 2**32)
    count = count_points(frames, store.size, config.sampling.num_tracks, MAX_QUERIES_PER_FRAME)
    scene = SceneAnalysis(store)
    starts = list_start_frames(frames, offset=1)
    return FrameQueries.from_frames(
        {t: sample_points(scene, t, count, rng, _weigh_failures) for t in starts}
    )


def _weigh_failures(scene: SceneAnalysis, t: int, xy: np.ndarray) -> np.ndarray:
    """Return weights (N,) that favor the points (N, 2) of a frame at which the flow fails."""
    video = scene.store.frames
    adjacent = get_adjacent_frame(t)
    moved, confidence = scene.flow_graph.compose(t, adjacent, xy)
    error = compare_patches(sample_patches(video[t], xy), sample_patches(video[adjacent], moved))
    relative_error = error / (np.median(error) + COLOR_NOISE)
    failure = 1 - confidence / (1 + (relative_error / FAILURE_ERROR_RATIO) ** 4)
    return failure**2 / max(1, (failure**2).sum())
