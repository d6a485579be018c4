"""Validate a request for tracks, and assemble its result from the scheduler's blocks.

`omni.tracking.steps` has the algorithm, and `omni.tracking.factory` builds predictors.

Shapes: N queries, M requested times, T frames. Queries are (t, y, x) in original pixels.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import rescale
from omni.geometry.queries import check_queries, check_times
from omni.geometry.raster import Raster
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES
from omni.preprocess.fixed_layer.fence import read_fence
from omni.runtime.memory import require_memory
from omni.runtime.progress import Progress, no_progress
from omni.tracking.fence import hold_on_fence
from omni.tracking.interface import TrackEstimate
from omni.tracking.result import TrackResult, finish_tracks
from omni.tracking.schedule import BatchRunner, Block, Scheduler
from omni.tracking.visibility.rules import measure_elapsed

__all__ = ["Audit", "TrackPredictor"]

BYTES_PER_POSITION = 60
"""Memory that is required per point and time: for the result, and for a copy of it."""


class Audit(NamedTuple):
    """Tracks with the evidence against them.

    Attributes:
        tracks: N tracks.
        mismatched: (N, M) mask of the positions that the original frames have shown to be wrong.
    """

    tracks: Tracks
    mismatched: np.ndarray


class TrackPredictor:
    """Answers queries with `Tracks`, without manual corrections.

    `tracks`, `audit` and `select` return a whole result. `plan`, `compute` and `to_arrays` stream
    one that does not fit in memory.

    Args:
        runner: Computes batches of sparse or of dense queries.
        output_guard: Check that the returned tracks apply to a path before saving to it.
        raster: Stored pixels of the video, for the exports of the returned tracks.

    Attributes:
        store: The preprocessed video.
        rules: The visibility rules, which also apply to corrected tracks.
        is_refined: Whether the tracks are refined in the original frames.
        checks_colors: Whether a position is lost if its colors contradict its query.
    """

    def __init__(
        self,
        runner: BatchRunner,
        output_guard: Callable[[Path], None] | None = None,
        raster: Raster | None = None,
    ):
        self.raster = raster
        self._steps = runner.steps
        self._scheduler = Scheduler(runner)
        self._output_guard = output_guard
        self.store = self._steps.store
        self.rules = self._steps.rules
        self._fence = read_fence(self.store)
        self.is_refined = self._steps.refiner is not None
        self.checks_colors = self._steps.settings.color_check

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
        queries, times = self.validate(query_points, times)
        arrays = self._collect(queries, times, self.to_arrays, progress, check_appearance)
        return self.to_tracks(queries, times, arrays)

    def resume(self, states: dict) -> TrackPredictor:
        """Return a predictor that goes on from where it has left the same queries.

        Args:
            states: Receives their states. It starts empty, and is valid for a run that grows.
        """
        other = copy(self)
        other._scheduler = replace(self._scheduler, states=states)
        return other

    def await_queries(self, queries: np.ndarray, times: np.ndarray) -> Tracks:
        """Return invisible tracks at times (M,) of queries (N, 3) in frames that are to come."""
        last = np.insert(queries[:, 1:], 0, self.store.num_frames - 1, axis=1)
        lost = self._steps.report_lost(last, times)
        elapsed = torch.ones_like(lost.sigma)
        arrays = self.to_arrays(finish_tracks(lost, elapsed, self.store.size))
        return self.to_tracks(queries, times, arrays)

    def audit(
        self,
        query_points: np.ndarray,
        progress: Progress = no_progress,
        times: np.ndarray | None = None,
    ) -> Audit:
        """Return `tracks` with the evidence against them."""
        queries, times = self.validate(query_points, times)
        convert = partial(self.to_arrays, names=[*ARRAY_DTYPES, "mismatched"])
        arrays = self._collect(queries, times, convert, progress, check_appearance=True)
        mismatched = arrays.pop("mismatched")
        return Audit(self.to_tracks(queries, times, arrays), mismatched)

    def join(self, parts: Sequence[Audit]) -> Audit:
        """Join the audits of the same queries in consecutive frames, which are all of the video."""
        first = parts[0].tracks
        arrays = {name: np.hstack([p.tracks.arrays[name] for p in parts]) for name in ARRAY_DTYPES}
        tracks = self.to_tracks(*self.validate(first.query_points), arrays)
        return Audit(tracks, np.hstack([part.mismatched for part in parts]))

    def select(
        self,
        query_points: np.ndarray,
        progress: Progress = no_progress,
        times: np.ndarray | None = None,
    ) -> TrackResult[np.ndarray]:
        """Return tracks in processing pixels, with the source of each position.

        Their appearance is not checked. See `tracks` for the arguments and errors.
        """

        def convert(tracks: TrackResult[Tensor]) -> dict[str, np.ndarray]:
            return {name: values.cpu().numpy() for name, values in vars(tracks).items()}

        queries, times = self.validate(query_points, times)
        arrays = self._collect(queries, times, convert, progress, check_appearance=False)
        return TrackResult(**arrays)

    def plan(self, queries: np.ndarray, times: np.ndarray, first_row: int = 0) -> list[Block]:
        """Divide a request into blocks; see `Scheduler.plan`."""
        return self._scheduler.plan(queries, times, first_row)

    def compute(
        self,
        queries: np.ndarray,
        times: np.ndarray,
        blocks: Sequence[Block],
        progress: Progress = no_progress,
        check_appearance: bool = True,
    ) -> Iterator[tuple[int, TrackResult[Tensor]]]:
        """Yield the index and the finished tracks of each block; see `Scheduler.compute`."""
        estimates = self._scheduler.compute(queries, times, blocks, progress, check_appearance)
        for index, estimate in estimates:
            block = blocks[index]
            yield index, self._finish(queries[block.rows], times[block.columns], estimate)

    def to_arrays(
        self, tracks: TrackResult[Tensor], names: Iterable[str] = ARRAY_DTYPES
    ) -> dict[str, np.ndarray]:
        """Convert a result of `compute` to arrays of `Tracks` by name, in original pixels."""
        region = self.store.region
        # Along a short last axis, `Region.to_original` would take several times as long.
        corner = region.to_original(torch.zeros_like(tracks.xy[:1]))
        factor = rescale(torch.ones_like(corner), region.size, region.extent)
        converted = {
            "tracks": (tracks.xy * factor).add_(corner),
            "sigma": tracks.sigma / region.scale,
        }
        values = vars(tracks) | converted
        return {name: values[name].cpu().numpy() for name in names}

    def validate(
        self, query_points: np.ndarray, times: np.ndarray | None = None
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the queries (N, 3) and the times (M,) of a request, or raise `OmniError`."""
        num_frames = self.store.num_frames
        queries = check_queries(query_points, num_frames, self.store.region)
        times = check_times(np.arange(num_frames) if times is None else times, num_frames)
        require_memory(
            BYTES_PER_POSITION * len(queries) * len(times),
            f"tracking {len(queries)} queries at {len(times)} times",
            "track fewer points at once or use a larger stride, or export with --dense, which "
            "needs little memory",
        )
        return queries, times

    def _collect(
        self,
        queries: np.ndarray,
        times: np.ndarray,
        convert: Callable[[TrackResult[Tensor]], dict[str, np.ndarray]],
        progress: Progress,
        check_appearance: bool,
    ) -> dict[str, Any]:
        """Compute all blocks, and assemble the arrays (N, M, ...) that `convert` makes of them."""
        # A result without queries tells the names, the types and the trailing axes of the arrays.
        no_queries = queries[:0]
        empty = self._finish(no_queries, times, self._steps.report_lost(no_queries, times))
        arrays = {
            name: np.empty((len(queries), len(times), *values.shape[2:]), values.dtype)
            for name, values in convert(empty).items()
        }

        order = np.argsort(queries[:, 0], kind="stable")
        by_time = queries[order]
        blocks = self.plan(by_time, times)
        for index, tracks in self.compute(by_time, times, blocks, progress, check_appearance):
            rows = order[blocks[index].rows]
            columns = blocks[index].columns
            # Whole rows are much faster to assign.
            cells = rows if len(columns) == len(times) else np.ix_(rows, columns)
            for name, values in convert(tracks).items():
                arrays[name][cells] = values
        return arrays

    def _finish(
        self, queries: np.ndarray, times: np.ndarray, tracks: TrackEstimate
    ) -> TrackResult[Tensor]:
        """Return the tracks of queries (N, 3) as they are reported."""
        if self._fence is not None:
            tracks = hold_on_fence(self._fence, self.rules, queries, times, tracks)
        query_times = queries[:, 0]
        if (query_times == query_times[:1]).all():
            query_times = query_times[:1]  # one row broadcasts, which saves time in dense tracks
        starts = torch.tensor(query_times).to(self._steps.tracker.device)
        return finish_tracks(tracks, measure_elapsed(starts, times), self.store.size)

    def to_tracks(self, queries: np.ndarray, times: np.ndarray, arrays: dict[str, Any]) -> Tracks:
        """Return arrays (N, M, ...) as the tracks of valid queries (N, 3) at times (M,)."""
        return Tracks(
            **arrays,
            query_points=queries,
            size=self.store.video_size,
            timeline=self.store.timeline.at(times),
            output_guard=self._output_guard,
            refined=self.is_refined,
            raster=self.raster,
        )
