"""Tracks from optical flow alone, for runs without a fit. They are computed on the host.

Shapes: N queries, T frames, M requested times. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np
import torch
from scipy.ndimage import median_filter
from torch import Tensor

from omni.config import TrackingConfig
from omni.correspondences.flow.chaining import chain_flows, complete_chains
from omni.correspondences.interface import BRIDGING_SOURCES, IMPORTED, FrameQueries, Selection
from omni.correspondences.selection.error_model import compute_error_features
from omni.correspondences.selection.selector import THREAD_BYTES
from omni.correspondences.smoothing import Trajectories, interpolate_frames
from omni.correspondences.tracker import FlowTracker
from omni.field.windows import Windows
from omni.geometry.coords import REFERENCE_SIDE_PX, length, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.runtime.progress import Progress
from omni.runtime.threads import chunk_slices, run_in_slices
from omni.tracking.interface import JACOBIAN_STEP_PX, MAX_ANISOTROPY, TrackEstimate

__all__ = ["FlowAloneTracker", "flag_visible"]

MEDIAN_WINDOW_FRAMES = 3
"""Length of the median filter that suppresses single-frame flicker of the visibility flag."""

MAX_BATCH_POSITIONS = 2**16
"""Maximum number of points times frames whose error features are computed at once."""

MAX_BATCH_POINTS = 1024
"""Maximum number of points whose error features are computed at once."""

MAX_CHAINED_POSITIONS = 2**17
"""Maximum number of points times frames whose Jacobians a thread computes at once."""

MAX_BENDING = 0.4
"""Gap between the midpoints of two opposite pairs of chains, relative to their distance from the
query, up to which they lie on one surface."""


@dataclass
class _State(ArrayRecord):
    """Queries with their tracks through all frames.

    Attributes:
        time: (N,) times of the queries.
        shift: (N, 2) offsets of the queries from their smoothed tracks.
        control: (N, T + 2, 2) control points of these tracks.
        tracks: The tracks before smoothing.
        ellipses: (N, T, 3) sigma, aspect and correlation.
        jacobian: (N, T, 2, 2) derivatives of the tracks by their queries.
    """

    time: np.ndarray
    shift: np.ndarray
    control: np.ndarray
    tracks: Selection
    ellipses: np.ndarray
    jacobian: np.ndarray


class FlowAloneTracker:
    """A `WindowTracker` that runs a `FlowTracker` with the whole video as its only window."""

    start_share = 1.0

    def __init__(self, flow: FlowTracker):
        self._flow, self.device = flow, torch.device("cpu")
        self.windows = Windows([range(flow.store.num_frames)])

    def start(self, window: int, xy: Tensor, times: np.ndarray, progress: Progress) -> _State:
        """Track queries (N, 2) from their times (N,) through all frames."""
        flow = self._flow
        queries = FrameQueries.from_times(times, xy.numpy(), flow.scene.flow_graph)
        tracks = flow.track(queries, progress)
        link_variance = flow.redetect(queries, tracks, flow.track)
        path = flow.fit_trajectories(queries, tracks)
        ellipses = self._predict_ellipses(queries, tracks, path)
        ellipses[..., 0] = np.sqrt(ellipses[..., 0] ** 2 + np.abs(link_variance))
        shift, jacobian = xy.numpy() - path.at_per_point(times), self._differentiate(queries)
        return _State(times, shift, path.control, tracks, ellipses, jacobian)

    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Return the state, which already covers every frame."""
        return state

    def track(self, state: _State, window: int, home: int, times: np.ndarray) -> TrackEstimate:
        """Evaluate the tracks at times (M,)."""
        tracks, path = state.tracks, Trajectories(state.control, self._flow.scene.camera)
        # Smoothing shifts the track slightly off its query, so shift it back near that time.
        weight = np.clip(1 - np.abs(times - state.time[:, None]), 0, 1)[..., None]
        xy = path.at(times) + state.shift[:, None] * weight
        per_frame = tracks.visibility, tracks.confidence, *np.moveaxis(state.ellipses, -1, 0)
        values = [interpolate_frames(array, times).astype(np.float32) for array in per_frame]
        visible = interpolate_frames(flag_visible(tracks, self._flow.settings), times) > 0.5
        nearest = np.rint(times).astype(int)
        source, jacobian = tracks.source[:, nearest], state.jacobian[:, nearest]
        unverified = visible & (source[..., 0] != IMPORTED)
        bridged = np.isin(source[..., 0], BRIDGING_SOURCES)
        arrays = xy.astype(np.float32), jacobian, visible, *values, source, unverified, bridged
        return TrackEstimate(*map(torch.from_numpy, arrays))

    def _differentiate(self, queries: FrameQueries) -> np.ndarray:
        """Return Jacobians (N, T, 2, 2), from four flow chains around each query.

        Where these are not on one surface, the global motion stands in for them.
        """
        scene, store = self._flow.scene, self._flow.store
        step, axes = JACOBIAN_STEP_PX * tolerance_scale(store.size), np.eye(2, dtype=np.float32)

        def differentiate(rows: slice) -> np.ndarray:
            frames, xy = queries.frames[rows], queries.xy[rows] + step * np.r_[axes, -axes][:, None]
            chains = chain_flows(scene.flow_graph, np.tile(frames, 4), xy.reshape(-1, 2))
            after, before = complete_chains(chains, scene.camera).reshape(2, 2, len(frames), -1, 2)
            local = np.moveaxis(after - before, 0, -1) / (2 * step)
            affine = length(np.subtract(*(after + before))) < MAX_BENDING * step
            affine &= np.square(local).sum((2, 3)) < MAX_ANISOTROPY * np.linalg.det(local)
            return np.where(affine[..., None, None], local, scene.camera.jacobians(frames))

        size = max(1, MAX_CHAINED_POSITIONS // store.num_frames)
        parts = run_in_slices(differentiate, len(queries), size, THREAD_BYTES)
        return np.concatenate(parts, dtype=np.float32)

    def _predict_ellipses(
        self, queries: FrameQueries, tracks: Selection, path: Trajectories
    ) -> np.ndarray:
        """Apply the learned `ErrorModel` to tracks and their trajectories, giving (N, T, 3)."""
        flow, store, quality = self._flow, self._flow.store, tracks.quality
        xy = path.at(np.arange(store.num_frames))
        ellipses = np.empty((*xy.shape[:2], 3), np.float32)
        batch_size = max(1, min(MAX_BATCH_POINTS, MAX_BATCH_POSITIONS // store.num_frames))
        for rows in chunk_slices(len(xy), batch_size):
            features = compute_error_features(
                xy[rows], tracks.xy[rows], quality[:, rows], queries.frames[rows], store.frames
            )
            ellipses[rows] = flow.network.error_model(features.to(flow.device)).cpu().numpy()
        ellipses[..., 0] *= min(store.size) / REFERENCE_SIDE_PX
        return ellipses


def flag_visible(tracks: Selection, settings: TrackingConfig) -> np.ndarray:
    """Return (N, T) flags: median-filtered confidence or visibility exceeds its threshold.

    For a Jaccard index J, the optimal confidence threshold is J / (1 + J), or 0.4 at J = 0.67. The
    default is lower, so that textureless surfaces are less often flagged as occluded.
    """
    scores = np.stack([tracks.confidence, tracks.visibility])
    confidence, visibility = median_filter(scores, (1, 1, MEDIAN_WINDOW_FRAMES), mode="nearest")
    flags = confidence > settings.confidence_threshold
    return flags | (visibility > settings.visibility_threshold)
