"""Take every query of a batch through the steps, in chunks that fit in memory and in threads.

Shapes: N queries, M times.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

import numpy as np
import torch
from torch import Tensor

from omni.field.windows import UNREACHED
from omni.geometry.records import ArrayRecord
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.threads import run_in_slices
from omni.tracking.interface import TrackEstimate
from omni.tracking.points import Points
from omni.tracking.schedule import Block
from omni.tracking.small_objects.silhouettes import Silhouette
from omni.tracking.steps import QuerySteps
from omni.tracking.subframe import OriginSearch

__all__ = ["SparseRunner"]

TASK_POINTS = 2048
"""Largest number of points that one thread of a CPU processes at once."""

TASK_BYTES = 2**27
"""Memory that such a thread needs."""


class SparseRunner[TrackerState: ArrayRecord]:
    """The `BatchRunner` of arbitrary queries. The state of a batch is its `Points`.

    Args:
        steps: The steps of a query.
        batch_size: Largest number of queries in a batch. Chunks begin at this size, and are halved
            whenever memory runs out.
    """

    def __init__(self, steps: QuerySteps[TrackerState], batch_size: int):
        self.steps = steps
        self._batch_size = batch_size
        self._chunker = AdaptiveChunker(batch_size, steps.tracker.device)

    def split(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3), sorted by time, into batches that start in the same window."""
        windows = self.steps.tracker.windows
        times, first_rows = np.unique(queries[:, 0], return_index=True)
        homes = [
            nearest if windows.covers(nearest, time) else UNREACHED
            for nearest, time in zip(windows.find(times), times, strict=True)
        ]
        home_changes = np.flatnonzero(np.diff(homes)) + 1
        bounds = [0, *first_rows[home_changes].tolist(), len(queries)]
        for start, stop in pairwise(bounds):
            for first in range(start, stop, self._batch_size):
                yield slice(first, min(first + self._batch_size, stop))

    def start(self, queries: np.ndarray, home: int) -> Points[TrackerState]:
        """Start queries (N, 3), given as (t, y, x) in original pixels, in their home window."""
        positions = self.steps.store.region.query_positions(queries)
        xy = torch.from_numpy(positions).to(self.steps.tracker.device)
        return self.start_points(xy, queries[:, 0].copy(), home)

    def hand_over(
        self, batch: Points[TrackerState], window: int, successor: int
    ) -> Points[TrackerState]:
        """Apply `QuerySteps.hand_over` to any number of points."""

        def hand_over_chunk(rows: slice) -> Points[TrackerState]:
            return self.steps.hand_over(batch.subset(rows), window, successor)

        return self.map_chunks(hand_over_chunk, len(batch))

    def track(
        self,
        batch: Points[TrackerState],
        blocks: Sequence[Block],
        times: np.ndarray,
        check_appearance: bool,
    ) -> Iterator[TrackEstimate]:
        """Yield the tracks of each block at times (M,)."""
        for block in blocks:
            points = batch.subset(block.rows_in_batch)
            yield self.track_points(points, block.window, times, check_appearance)

    def start_points(
        self,
        xy: Tensor,
        times: np.ndarray,
        home: int,
        silhouettes: Sequence[Silhouette | None] | None = None,
    ) -> Points[TrackerState]:
        """Start any number of points.

        Args:
            xy: (N, 2) positions in processing pixels.
            times: (N,) their times in frames, which may be fractional.
            home: Index of the window that contains these times.
            silhouettes: See `QuerySteps.find_small_objects`.
        """

        def track_at_home(points: Points[TrackerState], targets: np.ndarray) -> TrackEstimate:
            return self.track_points(points, home, targets, check_appearance=False)

        search = OriginSearch(self.steps, home, track_at_home)

        def start_chunk(rows: slice) -> Points[TrackerState]:
            return search.start(xy[rows], times[rows], on_small_objects=silhouettes is None)

        points = self.map_chunks(start_chunk, len(xy))
        return self.steps.find_small_objects(points, silhouettes)

    def track_points(
        self, points: Points[TrackerState], window: int, times: np.ndarray, check_appearance: bool
    ) -> TrackEstimate:
        """Apply `QuerySteps.track` to any number of points."""

        def track_chunk(rows: slice) -> TrackEstimate:
            return self.steps.track(points.subset(rows), window, times, check_appearance)

        return self.map_chunks(track_chunk, len(points))

    def map_chunks[Record: ArrayRecord](
        self, process: Callable[[slice], Record], num_rows: int
    ) -> Record:
        """Apply a function to slices of rows that fit in memory, and concatenate its results."""

        def process_chunk(chunk: slice) -> list[Record]:
            if self.steps.tracker.device.type != "cpu":
                return [process(chunk)]

            def process_task(rows: slice) -> Record:
                return process(slice(chunk.start + rows.start, chunk.start + rows.stop))

            return run_in_slices(process_task, chunk.stop - chunk.start, TASK_POINTS, TASK_BYTES)

        chunks = self._chunker.map(process_chunk, num_rows)
        parts = [part for chunk in chunks for part in chunk]
        return parts[0] if len(parts) == 1 else parts[0].concatenate(parts)
