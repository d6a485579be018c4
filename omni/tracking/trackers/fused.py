"""Tracks from optical flow, refined by the fitted field if there is one.

Shapes: N queries, T frames, M requested times. Queries are valid (t, y, x) in original pixels.
"""

import numpy as np
import torch

from omni.correspondences.interface import TRACK_SOURCES, FrameQueries, Selection, Step
from omni.correspondences.smoothing import Trajectories
from omni.correspondences.tracker import FlowTracker
from omni.field.motion import MotionField
from omni.runtime.progress import Progress, no_progress
from omni.tracking.trackers.field_step import FieldStep
from omni.tracking.trackers.interface import Estimate
from omni.tracking.trackers.uncertainty import interpolate_ellipses, predict_ellipses
from omni.tracking.visibility.rules import VisibilityRules

__all__ = ["FusedTracker"]


class FusedTracker:
    """A `Tracker` that continues the steps of a flow tracker with the field.

    Args:
        flow: Tracker that uses optical flow alone.
        field: Fitted field, or None.
        rules: Decides the visibility.

    Attributes:
        steps: The steps that follow those of the flow tracker. They are separate because the field
            is fitted to the flow tracker's results.
    """

    def __init__(self, flow: FlowTracker, field: MotionField | None, rules: VisibilityRules):
        self._flow, self._field, self._rules, self._region = flow, field, rules, flow.store.region
        self.steps: list[Step] = [] if field is None else [FieldStep(field, self._region)]

    def estimate(self, queries: np.ndarray, times: np.ndarray, progress: Progress) -> Estimate:
        """Track queries (N, 3) to times (M,)."""
        starts = self._move_to_frames(queries)
        tracks = self._track(starts, progress)
        path = self._flow.fit_trajectories(starts, tracks)
        xy = self._evaluate(path, queries, times)
        visibility = self._rules.judge_selection(queries, times, xy, tracks)
        per_frame = predict_ellipses(self._flow, starts, tracks, path)
        ellipses = interpolate_ellipses(
            per_frame, queries, times, visibility.disconnected, self._region
        )
        return Estimate(self._region.to_original(xy.astype(np.float32)), visibility, ellipses)

    def track_smoothly(self, queries: np.ndarray, progress: Progress) -> Selection:
        """Return the smoothed tracks of queries (N, 3) in every frame, in processing pixels."""
        starts = self._move_to_frames(queries)
        return self._flow.smooth(starts, self._track(starts, progress))

    def name_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the names (N, T, 2) of the two best sources, and the raw visibility (N, T)."""
        tracks = self._track(self._move_to_frames(queries), no_progress)
        return np.array(TRACK_SOURCES)[tracks.source], tracks.visibility

    def _track(self, queries: FrameQueries, progress: Progress) -> Selection:
        tracks = self._flow.track(queries, progress)
        for step in self.steps:
            step.refine(queries, tracks)
        return tracks

    def _move_to_frames(self, queries: np.ndarray) -> FrameQueries:
        """Move queries (N, 3) to their nearest frames, along the field or else the flow."""
        starts = FrameQueries.from_points(queries, self._region, self._flow.scene.flow_graph)
        rows = np.flatnonzero(queries[:, 0] != starts.frames)
        if self._field is not None and len(rows):
            with torch.no_grad():
                moved = self._field(queries[rows, :0:-1], queries[rows, 0], starts.frames[rows])
            xy = self._region.to_processing(moved.cpu().numpy())
            starts.xy[rows] = np.where(np.isfinite(xy), xy, starts.xy[rows])
        return starts

    def _evaluate(self, path: Trajectories, queries: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return the positions (N, M, 2) at `times`, in processing pixels."""
        # Smoothing shifts the track slightly off its query, so shift it back near that time.
        weight = np.clip(1 - np.abs(times - queries[:, :1]), 0, 1)[..., None]
        shift = self._region.query_positions(queries) - path.at_per_point(queries[:, 0])
        return path.at(times) + shift[:, None] * weight
