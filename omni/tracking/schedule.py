"""Divide a request into blocks, and compute them window by window in bounded memory.

The result of a request is a table with one row per query and one column per time.

- A batch is a range of rows whose queries start together in one window, their home.
- A block is a part of a batch at the times of one window. It is the unit that is returned, and that
  an export stores and resumes.
- A sweep leads many batches through the windows together, so that it loads each at most twice.

The scheduler decides only what is computed when. `omni.tracking.steps` has the algorithm.

Shapes: N queries, M times. Queries are (t, y, x) in original pixels.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import NamedTuple, Protocol

import numpy as np

from omni.field.windows import UNREACHED, Route
from omni.runtime.progress import Progress, fractional_progress
from omni.runtime.threads import chunk_slices, map_on_device
from omni.tracking.interface import TrackEstimate
from omni.tracking.steps import QuerySteps

__all__ = ["BatchRunner", "Block", "Scheduler"]

MAX_BLOCK_POSITIONS = 2**19
"""Number of positions that are returned at once."""

MAX_SWEEP_QUERIES = 2**23
"""Number of queries that pass through the windows together, about one frame of 4K video."""

START_PROGRESS_FRACTION = 0.3
"""Fraction of the progress of a batch that is reported once it has reached a window."""


class Block(NamedTuple):
    """A part of a result, which is computed in one window.

    Attributes:
        rows: Rows of its queries.
        columns: (m,) indices of its times.
        window: Index of the window, or `UNREACHED` for times such as those of another shot.
        batch: Rows of the batch that it belongs to.
        home: Index of the window in which that batch starts.
    """

    rows: slice
    columns: np.ndarray
    window: int
    batch: range
    home: int

    @property
    def size(self) -> int:
        """Number of positions."""
        return (self.rows.stop - self.rows.start) * len(self.columns)

    @property
    def rows_in_batch(self) -> slice:
        """Rows of its queries, counted from the start of the batch."""
        return slice(self.rows.start - self.batch.start, self.rows.stop - self.batch.start)


class BatchRunner[BatchState](Protocol):
    """Takes batches through the steps: `SparseRunner` every query, `DenseRunner` only a lattice.

    Attributes:
        steps: The steps of a query.
    """

    steps: QuerySteps

    def split(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3), sorted by time, into batches."""

    def start(self, queries: np.ndarray, home: int) -> BatchState:
        """Start the queries (N, 3) of a batch in their home window."""

    def hand_over(self, batch: BatchState, window: int, successor: int) -> BatchState:
        """Continue a batch in the next window."""

    def track(
        self, batch: BatchState, blocks: Sequence[Block], times: np.ndarray, check_appearance: bool
    ) -> Iterator[TrackEstimate]:
        """Return the tracks of blocks in the window that a batch has reached, at times (m,).

        Work that all blocks share is done at once, and the rest as the iterator advances.
        """


class _BatchJob:
    """The blocks of one batch that are to be computed, by their index, and its progress."""

    def __init__(self, blocks: dict[int, Block], num_times: int, progress: Progress):
        first = next(iter(blocks.values()))
        self.rows = first.batch
        self.home = first.home
        self.reached_blocks = [block for block in blocks.values() if block.window != UNREACHED]
        self._blocks = blocks
        self._num_positions = len(self.rows) * num_times
        self._advance = fractional_progress(progress, len(self.rows))

    def select_blocks(self, window: int) -> dict[int, Block]:
        """Return the blocks in a window, by their index."""
        return {index: block for index, block in self._blocks.items() if block.window == window}

    def report_progress(self, num_positions: float) -> None:
        """Count some positions of the batch as finished."""
        self._advance(num_positions / self._num_positions)


@dataclass(frozen=True)
class Scheduler[BatchState]:
    """Plans and computes the blocks of a request.

    Attributes:
        runner: Computes the batches.
        states: If given, it keeps the last window that the queries of each batch have reached,
            with their state there. A request for later windows starts from that.
    """

    runner: BatchRunner[BatchState]
    states: dict[bytes, tuple[int, BatchState]] | None = None

    def plan(self, queries: np.ndarray, times: np.ndarray, first_row: int = 0) -> list[Block]:
        """Divide the tracks of valid queries (N, 3), sorted by time, at times (M,) into blocks.

        Rows are counted from `first_row`. The plan does not depend on the free memory, so that an
        interrupted export can resume it.
        """
        windows = self.runner.steps.tracker.windows
        blocks = []
        for rows in self.runner.split(queries):
            batch = range(first_row + rows.start, first_row + rows.stop)
            query_time = queries[rows.start, 0]
            home = int(windows.find(query_time))
            window_of_time = windows.assign_times(home, times)
            if not windows.covers(home, query_time):
                window_of_time[:] = UNREACHED

            for window in np.unique(window_of_time).tolist():
                columns = np.flatnonzero(window_of_time == window)
                max_rows = max(1, MAX_BLOCK_POSITIONS // len(columns))
                for part in chunk_slices(len(batch), max_rows):
                    block_rows = slice(batch[part].start, batch[part].stop)
                    blocks.append(Block(block_rows, columns, window, batch, home))
        return blocks

    def compute(
        self,
        queries: np.ndarray,
        times: np.ndarray,
        blocks: Sequence[Block],
        progress: Progress,
        check_appearance: bool,
    ) -> Iterator[tuple[int, TrackEstimate]]:
        """Compute any of the blocks of `plan`, in the order that loads each window least often.

        Args:
            queries: (N, 3) queries to which the rows of the blocks refer.
            times: (M,) times to which their columns refer.
            blocks: Blocks in the order of the plan.
            progress: Called with the number of newly finished queries. A query counts in proportion
                to its times that are computed.
            check_appearance: Whether to reject positions by their colors.

        Yields:
            The index of a block in `blocks`, and its tracks.

        Raises:
            OmniError: The video has changed since it was opened, or the temporary folder is full.
        """
        self._decode_frames(queries, times, blocks)

        by_batch: dict[range, dict[int, Block]] = {}
        for index, block in enumerate(blocks):
            by_batch.setdefault(block.batch, {})[index] = block
        jobs = [_BatchJob(own, len(times), progress) for own in by_batch.values()]

        for _, group in groupby(jobs, lambda job: job.rows.start // MAX_SWEEP_QUERIES):
            sweep_jobs = list(group)
            yield from self._fill_unreached(queries, times, sweep_jobs)
            yield from self._sweep(queries, times, sweep_jobs, check_appearance)

    def _decode_frames(
        self, queries: np.ndarray, times: np.ndarray, blocks: Sequence[Block]
    ) -> None:
        """Decode the original frames that the blocks need in one pass, which saves seeks.

        If they are too many to keep, refinement decodes them window by window instead.
        """
        refiner = self.runner.steps.refiner
        reached = [block for block in blocks if block.window != UNREACHED]
        if refiner is None or not reached:
            return
        requested_times = [times[block.columns] for block in reached]
        query_times = [queries[[block.batch[0], block.batch[-1]], 0] for block in reached]
        needed = np.concatenate(requested_times + query_times)
        refiner.frames.prefetch(range(math.floor(needed.min()), math.ceil(needed.max()) + 1))

    def _fill_unreached(
        self, queries: np.ndarray, times: np.ndarray, jobs: list[_BatchJob]
    ) -> Iterator[tuple[int, TrackEstimate]]:
        """Yield the blocks that no window leads to."""
        steps = self.runner.steps
        for job in jobs:
            for index, block in job.select_blocks(UNREACHED).items():
                yield index, steps.report_lost(queries[block.rows], times[block.columns])
                job.report_progress(block.size)

    def _sweep(
        self, queries: np.ndarray, times: np.ndarray, jobs: list[_BatchJob], check_appearance: bool
    ) -> Iterator[tuple[int, TrackEstimate]]:
        """Lead batches through the windows together, and yield their blocks in each."""
        runner = self.runner

        def start(job_index: int) -> BatchState:
            job = jobs[job_index]
            # The queries of an export are mapped from a read-only file, which torch cannot wrap.
            own_queries = np.array(queries[job.rows.start : job.rows.stop])
            return runner.start(own_queries, job.home)

        def name(job: _BatchJob) -> bytes:
            return queries[job.rows.start : job.rows.stop].tobytes()

        def track(job_index: int, window: int, batch: BatchState) -> Iterator[TrackEstimate]:
            if self.states is not None and window >= jobs[job_index].home:
                self.states[name(jobs[job_index])] = window, batch
            blocks = list(jobs[job_index].select_blocks(window).values())
            window_times = times[blocks[0].columns]  # these blocks differ only in their rows
            return runner.track(batch, blocks, window_times, check_appearance)

        routes = [Route(job.home, {block.window for block in job.reached_blocks}) for job in jobs]
        tracker = runner.steps.tracker
        map_batches = partial(map_on_device, device=tracker.device)
        known = {k: self.states.get(name(job)) for k, job in enumerate(jobs)} if self.states else {}
        resumed = {k: s for k, s in known.items() if s and s[0] < min(routes[k].needed, default=0)}
        visits = tracker.windows.sweep(routes, start, runner.hand_over, track, map_batches, resumed)
        for job_index, window, results in visits:
            job = jobs[job_index]
            by_index = job.select_blocks(window)
            num_positions = sum(block.size for block in by_index.values())
            job.report_progress(START_PROGRESS_FRACTION * num_positions)
            for index, tracks in zip(by_index, results, strict=True):
                yield index, tracks
                job.report_progress((1 - START_PROGRESS_FRACTION) * by_index[index].size)
            runner.steps.store.release()
