"""Predict the track of any query at any time, in chunks of bounded memory.

Shapes: N queries, M requested times.
"""

from collections.abc import Callable
from pathlib import Path

import numpy as np

from omni.config import TrackSource
from omni.correspondences.interface import Selection
from omni.correspondences.tracker import FlowTracker
from omni.field.motion import MotionField
from omni.geometry.tracks import ARRAY_DTYPES, check_queries, check_times
from omni.io.tracks.api import Tracks
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.memory import require_memory
from omni.runtime.progress import Progress, no_progress
from omni.tracking.trackers.field_alone import FieldTracker
from omni.tracking.trackers.fused import FusedTracker
from omni.tracking.trackers.interface import Tracker
from omni.tracking.visibility.rules import VisibilityRules, add_nearest_frames

__all__ = ["TrackPredictor"]

BYTES_PER_POSITION = 60
"""Memory that is required per point and time: for the result, and for a copy of it."""


class TrackPredictor:
    """Validates queries, runs a tracker on them, and returns `Tracks`.

    Args:
        flow: Tracker that uses optical flow alone. It also provides the video and the settings.
        field: Fitted field, on the flow tracker's device. None tracks with flow alone.
        chunk: Number of points to process at once.
        source: "fused" to refine the tracks from flow by the field, or "field" for it alone.
        output_guard: Check that the returned tracks apply to a path before saving to it.

    Attributes:
        store: The preprocessed video.
        rules: Decides the visibility.
        tracker: The tracker that `source` selects.
    """

    def __init__(
        self,
        flow: FlowTracker,
        field: MotionField | None,
        chunk: int,
        source: TrackSource = "fused",
        output_guard: Callable[[Path], None] | None = None,
    ):
        self.flow, self.field, self.store = flow, field, flow.store
        self.rules = VisibilityRules(flow.scene, flow.settings, flow.matches)
        self.tracker: Tracker = (
            FieldTracker(field, self.store.region, self.rules)
            if source == "field" and field is not None
            else FusedTracker(flow, field, self.rules)
        )
        self._chunker, self._output_guard = AdaptiveChunker(chunk, flow.device), output_guard

    @property
    def chunk(self) -> int:
        """Number of points processed at once; halved whenever memory runs out."""
        return self._chunker.size

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
        check_appearance: bool = True,
    ) -> Tracks:
        """Track points forward and backward from their query times.

        Args:
            query_points: (N, 3) queries (t, y, x) in original pixels; t may be fractional.
            times: (M,) times in frames, which may be fractional. Defaults to every frame.
            progress: Called with the number of newly finished points, possibly from several
                threads.
            check_appearance: Whether to mark as lost the positions that contradict their query.

        Returns:
            Tracks in original pixels, in the order of the queries.

        Raises:
            OmniError: A query or time is outside the video, or the result would not fit in memory.
        """
        result = self.allocate(query_points, times)
        queries, count = result.query_points, len(result.timeline.times)

        def track_chunk(rows: slice) -> None:
            part = self._predict(queries[rows], result.timeline.times, progress, check_appearance)
            for name, values in result.arrays.items():
                values[rows] = part.arrays[name][:, :count]

        self._chunker.map(track_chunk, len(queries))
        return result

    def select(self, query_points: np.ndarray, progress: Progress = no_progress) -> Selection:
        """Return fused and smoothed tracks in every frame and in processing pixels, for warping.

        They have the probabilities and the source of each position, to which no rule of visibility
        has been applied. See `tracks` for the arguments and errors.
        """
        queries = check_queries(query_points, self.store.num_frames, self.store.region)
        fused = FusedTracker(self.flow, self.field, self.rules)
        return Selection.concatenate(
            self._chunker.map(
                lambda rows: fused.track_smoothly(queries[rows], progress), len(queries)
            )
        )

    def allocate(self, query_points: np.ndarray, times: np.ndarray | None) -> Tracks:
        """Validate the arguments of `tracks`, and return its result with uninitialized arrays."""
        store = self.store
        queries = check_queries(query_points, store.num_frames, store.region)
        times = np.arange(store.num_frames) if times is None else times
        timeline = store.timeline.at(check_times(times, store.num_frames))
        shape = len(queries), len(timeline.times)
        require_memory(
            BYTES_PER_POSITION * shape[0] * shape[1],
            f"tracking {shape[0]} queries at {shape[1]} times",
            "track fewer points at once or use a larger stride, or export with --dense, which "
            "needs little memory",
        )
        arrays = {name: np.empty(shape, dtype) for name, dtype in ARRAY_DTYPES.items()}
        arrays["tracks"] = np.empty((*shape, 2), np.float32)
        return Tracks(
            **arrays,
            query_points=queries,
            size=store.video_size,
            timeline=timeline,
            output_guard=self._output_guard,
        )

    def _predict(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress, check_appearance: bool
    ) -> Tracks:
        """Track a chunk of queries at `times`, followed by any frames that the check needs."""
        all_times = add_nearest_frames(queries, times) if check_appearance else times
        xy, visibility, ellipses = self.tracker.estimate(queries, all_times, progress)
        tracks = Tracks(
            tracks=xy,
            visible=visibility.visible,
            visibility=visibility.probability,
            confidence=visibility.confidence,
            sigma=ellipses.sigma,
            aspect=ellipses.aspect,
            correlation=ellipses.correlation,
            query_points=queries,
            size=self.store.video_size,
            timeline=self.store.timeline.at(all_times),
        )
        if check_appearance:
            requested = np.arange(len(all_times)) < len(times)
            self.rules.mark_contradicted(tracks, visibility.unverified & requested)
        return tracks
