"""Tracks from optical flow alone, for runs without a fit. They are computed on the host.

Shapes: N queries, T frames, M requested times. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np
import torch
from scipy.ndimage import median_filter
from torch import Tensor

from omni.config import TrackingConfig
from omni.correspondences.interface import BRIDGING_SOURCES, IMPORTED, FrameQueries, Selection
from omni.correspondences.selection.error_model import compute_error_features
from omni.correspondences.smoothing import Trajectories, interpolate_frames
from omni.correspondences.tracker import FlowTracker
from omni.field.windows import Windows
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.geometry.records import ArrayRecord
from omni.runtime.progress import Progress
from omni.runtime.threads import chunk_slices
from omni.tracking.interface import TrackEstimate

__all__ = ["FlowAloneTracker", "flag_visible"]

MEDIAN_WINDOW_FRAMES = 3
"""Length of the median filter that suppresses single-frame flicker of the visibility flag."""

MAX_BATCH_POSITIONS = 2**16
"""Maximum number of points times frames whose error features are computed at once."""

MAX_BATCH_POINTS = 1024
"""Maximum number of points whose error features are computed at once."""


@dataclass
class _State(ArrayRecord):
    """Queries with their tracks through all frames.

    Attributes:
        time: (N,) times of the queries.
        shift: (N, 2) offsets of the queries from their smoothed tracks.
        control: (N, T + 2, 2) control points of these tracks.
        tracks: The tracks before smoothing.
        ellipses: (N, T, 3) sigma, aspect and correlation.
    """

    time: np.ndarray
    shift: np.ndarray
    control: np.ndarray
    tracks: Selection
    ellipses: np.ndarray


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
        return _State(times, xy.numpy() - path.at_per_point(times), path.control, tracks, ellipses)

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
        source = tracks.source[:, np.rint(times).astype(int)]
        unverified = visible & (source[..., 0] != IMPORTED)
        bridged = np.isin(source[..., 0], BRIDGING_SOURCES)
        arrays = xy.astype(np.float32), visible, *values, source, unverified, bridged
        return TrackEstimate(*map(torch.from_numpy, arrays))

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
