"""Predict the track of any query at any time, window by window and in bounded memory.

Shapes: N queries, M requested times. Queries are (t, y, x) in original pixels.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby, pairwise
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import SILHOUETTE
from omni.geometry.coords import rescale
from omni.geometry.queries import check_queries, check_times
from omni.geometry.records import ArrayRecord
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.memory import require_memory
from omni.runtime.progress import Progress, fractional_progress, no_progress
from omni.runtime.threads import chunk_slices, run_in_slices
from omni.tracking.extrapolation import TextureHulls, add_extrapolation_error
from omni.tracking.interface import TrackEstimate, WindowTracker
from omni.tracking.refinement.refiner import Refinement, Refiner, Templates, list_waypoints
from omni.tracking.resampling import Resampler
from omni.tracking.result import TrackResult, finish_tracks
from omni.tracking.small_objects.details import detect_details
from omni.tracking.small_objects.silhouettes import Silhouette
from omni.tracking.small_objects.tracker import Pursuits, SmallObjectTracker
from omni.tracking.visibility.rules import Origins, VisibilityRules, measure_elapsed
from omni.tracking.visibility.verification import verify_patches

__all__ = ["UNREACHED", "Audit", "Block", "Points", "TrackPredictor"]

BYTES_PER_POSITION = 60
"""Memory that is required per point and time: for the result, and for a copy of it."""

MAX_BLOCK_POSITIONS = 2**19
"""Number of positions that are returned at once."""

MAX_SWEEP_QUERIES = 2**23
"""Number of queries that pass through the windows together, about one frame of 4K video."""

MAX_MET_OBJECTS = 32
"""Number of the most distinct small objects that a query between two frames can lie on."""

TASK_POINTS, TASK_BYTES = 2048, 2**27
"""Largest number of points that one thread of a CPU processes at once, and its memory."""

START_SHARE = 0.3
"""Fraction of the progress that is reported once the queries have been started."""

UNREACHED = -1
"""The window of the times to which a query cannot be followed, such as those of another shot."""


class Audit(NamedTuple):
    """Tracks in every frame, and their mask (N, T) `TrackEstimate.mismatched`."""

    tracks: Tracks
    mismatched: np.ndarray


class Block(NamedTuple):
    """A part of a result, which is computed in one window.

    Attributes:
        rows: Its queries.
        columns: (m,) indices of its times.
        window: The window, or `UNREACHED`.
        batch: The queries with which its own are started and handed over.
        home: The window of these queries.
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


@dataclass
class _Exit(ArrayRecord):
    """The templates with which N points leave a window at one end, if they have reached it."""

    templates: Templates
    is_reached: Tensor

    @classmethod
    def make_pending(cls, origins: Origins) -> "_Exit":
        """Allocate the arrays, none of which shares its memory."""
        templates = Templates.concatenate([Templates.at_queries(origins.frame, origins.xy)])
        return cls(templates, torch.zeros_like(origins.time, dtype=torch.bool))


@dataclass
class Points(ArrayRecord):
    """Queries that have reached a window.

    Attributes:
        origins: Where they start.
        shift: (N, 2) offsets of the queries from their refined tracks, if they lie between frames.
        origin_sigma: (N,) standard deviations of the origins, which are then only estimated.
        extrapolation: (N,) their distances from texture; see `TextureHulls.measure_distance`.
        state: What their tracker keeps in that window.
        forward: How their refinement leaves its last frame. It is filled in place, also by a slice.
        backward: The same for its first frame.
        templates: Those with which their refinement enters it; None in their own window.
        pursuits: Those of the small objects under them, if such objects are followed.
    """

    origins: Origins
    shift: Tensor
    origin_sigma: Tensor
    extrapolation: Tensor
    state: Any
    forward: _Exit
    backward: _Exit
    templates: Templates | None = None
    pursuits: Pursuits | None = None

    def pass_through_queries(self, times: np.ndarray, tracks: TrackEstimate) -> TrackEstimate:
        """Make tracks at times (M,) exact at their queries, instead of in the nearest frames."""
        elapsed = measure_elapsed(self.origins.time, times)
        xy = tracks.xy + (1 - elapsed).clamp(min=0)[..., None] * self.shift[:, None]
        reach = ((self.origins.time - self.origins.frame).abs() * (self.origin_sigma > 0))[:, None]
        sigma = tracks.sigma.hypot(self.origin_sigma[:, None])
        return replace(tracks, xy=xy, sigma=sigma.where(elapsed >= reach, sigma * elapsed / reach))


class TrackPredictor:
    """Validates queries, leads them through the windows of a tracker, and returns `Tracks`.

    Args:
        tracker: Locates the queries.
        rules: Decides the visibility.
        chunk: Number of points to process at once.
        output_guard: Check that the returned tracks apply to a path before saving to it.
        refiner: Refines the tracks in the original video, if they are to be refined.
        small_objects: Whether refinement also follows the objects that optical flow misses.

    Attributes:
        store: The preprocessed video.
    """

    def __init__(
        self,
        tracker: WindowTracker,
        rules: VisibilityRules,
        chunk: int,
        output_guard: Callable[[Path], None] | None = None,
        refiner: Refiner | None = None,
        small_objects: bool = True,
    ):
        self.tracker = tracker
        self.rules = rules
        self.store = rules.scene.store
        self._chunker = AdaptiveChunker(chunk, tracker.device)
        self.output_guard = output_guard
        self._batch_size = chunk
        self.refiner = refiner
        self.small_objects = (
            SmallObjectTracker(refiner.frames) if refiner and small_objects else None
        )
        self._hulls = TextureHulls(rules.scene)

    @property
    def chunk(self) -> int:
        """Number of points processed at once; halved whenever memory runs out."""
        return self._chunker.size

    def load_refiner(self) -> Refiner | None:
        """Return the refiner, if there is one and `OriginalFrames.load` finds its video."""
        return self.refiner if self.refiner and self.refiner.frames.load() else None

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
        queries, times = self._validate(query_points, times)
        arrays = self._collect(queries, times, progress, check_appearance, self.to_arrays)
        return self._to_tracks(queries, times, arrays)

    def audit(self, query_points: np.ndarray, progress: Progress = no_progress) -> Audit:
        """Return `tracks` in every frame, with the evidence against them."""
        queries, times = self._validate(query_points)
        convert = partial(self.to_arrays, names=[*ARRAY_DTYPES, "mismatched"])
        arrays = self._collect(queries, times, progress, True, convert)
        mismatched = arrays.pop("mismatched")
        return Audit(self._to_tracks(queries, times, arrays), mismatched)

    def _to_tracks(self, queries: np.ndarray, times: np.ndarray, arrays: dict[str, Any]) -> Tracks:
        return Tracks(
            **arrays,
            query_points=queries,
            size=self.store.video_size,
            timeline=self.store.timeline.at(times),
            output_guard=self.output_guard,
            refined=self.load_refiner() is not None,
        )

    def select(
        self, query_points: np.ndarray, progress: Progress = no_progress
    ) -> TrackResult[np.ndarray]:
        """Return tracks in every frame and in processing pixels, with the source of each position.

        Their appearance is not checked. See `tracks` for the arguments and errors.
        """

        def convert(tracks: TrackResult[Tensor]) -> dict[str, np.ndarray]:
            return {name: values.cpu().numpy() for name, values in vars(tracks).items()}

        return TrackResult(**self._collect(*self._validate(query_points), progress, False, convert))

    def plan(self, queries: np.ndarray, times: np.ndarray, first_row: int = 0) -> list[Block]:
        """Divide the tracks of valid queries (N, 3), sorted by time, at times (M,) into blocks.

        Rows are counted from `first_row`. The plan does not depend on the free memory.
        """
        windows = self.tracker.windows
        blocks = list[Block]()
        for rows in self._list_batches(queries):
            time = queries[rows.start, 0]
            batch = range(first_row + rows.start, first_row + rows.stop)
            home = int(windows.find(time))
            assigned = windows.assign_times(home, times)
            if not windows.covers(home, time):
                assigned[:] = UNREACHED
            for window in np.unique(assigned).tolist():
                columns = np.flatnonzero(assigned == window)
                for part in chunk_slices(len(batch), MAX_BLOCK_POSITIONS // len(columns) or 1):
                    part_rows = slice(batch[part].start, batch[part].stop)
                    blocks.append(Block(part_rows, columns, window, batch, home))
        return blocks

    def compute(
        self,
        queries: np.ndarray,
        times: np.ndarray,
        blocks: Sequence[Block],
        progress: Progress = no_progress,
        check_appearance: bool = True,
    ) -> Iterator[tuple[int, TrackResult[Tensor]]]:
        """Compute any of the blocks of `plan`, in the order that loads each window least often.

        Args:
            queries: (N, 3) queries to which the rows of the blocks refer.
            times: (M,) times to which their columns refer.
            blocks: Blocks in the order of the plan.
            progress: See `tracks`. A point counts in proportion to the times that are computed.
            check_appearance: See `tracks`.

        Yields:
            The index of a block in `blocks`, and its tracks.
        """
        reached = [block for block in blocks if block.window != UNREACHED]
        if reached and (refiner := self.load_refiner()):  # in one pass, which saves seeks
            needed = [times[block.columns] for block in reached]
            needed += [queries[[block.batch[0], block.batch[-1]], 0] for block in reached]
            ends = np.sort(np.concatenate(needed))
            refiner.frames.decode(math.floor(ends[0]), math.ceil(ends[-1]))
        batches = [
            list(group) for _, group in groupby(range(len(blocks)), lambda k: blocks[k].batch)
        ]
        for _, group in groupby(batches, lambda ks: blocks[ks[0]].batch.start // MAX_SWEEP_QUERIES):
            parts = self._sweep(queries, times, blocks, list(group), progress, check_appearance)
            for k, estimate in parts:
                yield k, self._finish(queries[blocks[k].rows], times[blocks[k].columns], estimate)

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

    def _validate(
        self, query_points: np.ndarray, times: np.ndarray | None = None
    ) -> tuple[np.ndarray, np.ndarray]:
        store = self.store
        queries = check_queries(query_points, store.num_frames, store.region)
        times = check_times(
            np.arange(store.num_frames) if times is None else times, store.num_frames
        )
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
        progress: Progress,
        check_appearance: bool,
        convert: Callable[[TrackResult[Tensor]], dict[str, np.ndarray]],
    ) -> dict[str, Any]:
        """Compute all blocks, and assemble the arrays (N, M, ...) that `convert` makes of them."""
        empty = convert(self._finish(queries[:0], times, self._stay(queries[:0], times)))
        shape = (len(queries), len(times))
        order = np.argsort(queries[:, 0], kind="stable")
        arrays = {name: np.empty((*shape, *v.shape[2:]), v.dtype) for name, v in empty.items()}
        blocks = self.plan(queries := queries[order], times)
        for index, tracks in self.compute(queries, times, blocks, progress, check_appearance):
            rows = order[blocks[index].rows]
            columns = blocks[index].columns
            cells = rows if len(columns) == len(times) else np.ix_(rows, columns)  # much faster
            for name, values in convert(tracks).items():
                arrays[name][cells] = values
        return arrays

    def _sweep(
        self,
        queries: np.ndarray,
        times: np.ndarray,
        blocks: Sequence[Block],
        batches: list[list[int]],
        progress: Progress,
        check_appearance: bool,
    ) -> Iterator[tuple[int, TrackEstimate]]:
        """Compute the blocks of batches, each of which is a list of indices into `blocks`."""
        firsts = [blocks[batch[0]] for batch in batches]
        advances = []
        for batch, first in zip(batches, firsts, strict=True):
            advances.append(fractional_progress(progress, len(first.batch)))
            for k in (k for k in batch if blocks[k].window == UNREACHED):
                block = blocks[k]
                yield k, self._stay(queries[block.rows], times[block.columns])
                advances[-1](block.size / (len(block.batch) * len(times)))

        def start(index: int) -> Any:
            batch = firsts[index].batch
            home = firsts[index].home
            points = self._start(np.array(queries[batch.start : batch.stop]), home)
            reached = sum(blocks[k].size for k in batches[index] if blocks[k].window != UNREACHED)
            advances[index](START_SHARE * reached / (len(batch) * len(times)))
            return points

        routes = [
            (first.home, {blocks[k].window for k in batch} - {UNREACHED})
            for batch, first in zip(batches, firsts, strict=True)
        ]
        for index, window, points in self.tracker.windows.sweep(routes, start, self._hand_over):
            ks = [k for k in batches[index] if blocks[k].window == window]
            parts = self._track_blocks(points, [blocks[k] for k in ks], times, check_appearance)
            for k, estimate in zip(ks, parts, strict=True):
                yield k, estimate
                advances[index](
                    (1 - START_SHARE) * blocks[k].size / (len(blocks[k].batch) * len(times))
                )
            self.store.release()

    def _list_batches(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3), sorted by time, into batches that start in the same window."""
        windows = self.tracker.windows
        times, firsts = np.unique(queries[:, 0], return_index=True)
        nearest = zip(windows.find(times), times, strict=True)
        homes = [window if windows.covers(window, t) else UNREACHED for window, t in nearest]
        changes = firsts[np.flatnonzero(np.diff(homes)) + 1].tolist()
        for start, stop in pairwise([0, *changes, len(queries)]):
            for first in range(start, stop, self._batch_size):
                yield slice(first, min(first + self._batch_size, stop))

    def _start(self, queries: np.ndarray, home: int) -> Any:
        """Start a batch of queries (N, 3) in their window."""
        xy = torch.from_numpy(self.store.region.query_positions(queries)).to(self.tracker.device)
        return self.start_points(xy, queries[:, 0].copy(), home)

    def _hand_over(self, points: Any, window: int, successor: int) -> Any:
        """Continue a result of `_start` in the next window."""
        span = self.tracker.windows.spans[window]
        step = 1 if successor > window else -1

        def hand_over_chunk(part: Points) -> Points:
            templates = None
            if refiner := self.load_refiner():
                leaving = part.forward if step > 0 else part.backward
                if not leaving.is_reached.all():
                    self._track_refined(refiner, part, window, np.array([span[::step][-1]]), False)
                templates = leaving.templates
            state = self.tracker.hand_over(part.state, window, successor)
            forward, backward = map(_Exit.make_pending, [part.origins] * 2)
            return replace(
                part, state=state, forward=forward, backward=backward, templates=templates
            )

        return self._map_chunks(points, hand_over_chunk)

    def _track_blocks(
        self,
        points: Any,
        blocks: list[Block],
        times: np.ndarray,
        check_appearance: bool,
    ) -> Iterator[TrackEstimate]:
        """Yield the tracks of the blocks of one batch in one window."""
        for rows, columns, window, batch, _ in blocks:
            part = points.subset(slice(rows.start - batch.start, rows.stop - batch.start))
            yield self.track_points(part, window, times[columns], check_appearance)

    def start_points(
        self,
        xy: Tensor,
        times: np.ndarray,
        home: int,
        objects: Sequence[Silhouette | None] | None = None,
    ) -> Points:
        """Start queries (N, 2), in processing pixels, at times (N,) of their window.

        The small object under each is sought, unless they are given as `objects`.
        """

        def start_chunk(rows: slice) -> Points:
            origins = xy[rows].clone()
            shift = torch.zeros_like(xy[rows])
            sigma = torch.zeros_like(shift[:, 0])
            if len(between := np.flatnonzero(times[rows] % 1)):
                moved = self._move_to_frames(origins[between], times[rows][between], home)
                origins[between], shift[between], sigma[between] = moved
                if objects is None:
                    for n, origin in self._meet_small_objects(xy[rows], times[rows], home):
                        origins[n] = origin
                        shift[n] = 0
            points = self._start_in_frames(origins, times[rows], home)
            return replace(points, shift=shift, origin_sigma=sigma)

        started = self._map_rows(start_chunk, len(xy))
        if self.small_objects and self.load_refiner():
            frames = np.rint(times).astype(int)
            started.pursuits = self.small_objects.start(frames, started.origins.xy, objects)
        return started

    def track_points(
        self, points: Points, window: int, times: np.ndarray, check_appearance: bool
    ) -> TrackEstimate:
        """Track points that have reached a window to times (M,) in it; see `compute`."""
        resampler = Resampler(self.tracker.windows.spans[window], times, self.tracker.device)

        def track_chunk(part: Points) -> TrackEstimate:
            origins = part.origins
            frames = resampler.frames
            if refiner := self.load_refiner():
                tracks = self._track_refined(refiner, part, window, frames, check_appearance)
            else:
                tracks = self._track_frames(part, window, frames)
            if check_appearance:
                tracks = self.rules.check_appearance(origins, frames, tracks)
            tracks = part.pass_through_queries(times, resampler.resample(tracks))
            return self.rules.apply(origins, times, tracks)

        return self._map_chunks(points, track_chunk)

    def _start_in_frames(self, xy: Tensor, times: np.ndarray, home: int) -> Points:
        """Start queries at times (N,), given their positions (N, 2) in the nearest frames."""
        frames = np.rint(times).astype(int)
        distance = self._hulls.measure_distance(frames, xy.cpu().numpy())
        origins = Origins(torch.from_numpy(times).to(xy.device), xy)
        return Points(
            origins=origins,
            shift=torch.zeros_like(xy),
            origin_sigma=torch.zeros_like(xy[:, 0]),
            extrapolation=torch.from_numpy(distance).to(xy.device),
            state=self.tracker.start(home, xy, frames),
            forward=_Exit.make_pending(origins),
            backward=_Exit.make_pending(origins),
        )

    def _move_to_frames(self, xy: Tensor, times: np.ndarray, home: int) -> tuple[Tensor, ...]:
        """Find the points (N, 2) of the nearest frames whose tracks pass queries between frames.

        Also returns the offsets (N, 2) by which the tracks still miss them, and their sigma (N,).
        """

        def measure_offsets(origins: Tensor) -> tuple[Tensor, Tensor]:
            points = self._start_in_frames(origins, times, home)
            offsets = xy.clone()
            sigma = torch.zeros_like(xy[:, 0])
            for frame in np.unique(np.floor(times)):
                rows = np.flatnonzero(np.floor(times) == frame)
                own, column = np.unique(times[rows].astype(float), return_inverse=True)
                tracks = self.track_points(points.subset(rows), home, own, False)
                offsets[rows] -= tracks.xy[np.arange(len(rows)), column]
                sigma[rows] = tracks.sigma[np.arange(len(rows)), column]
            return offsets, sigma

        guess = self.rules.scene.flow_graph.advect_to_nearest_frame(times, xy.cpu().numpy())
        origins = torch.from_numpy(guess).to(xy.device)
        origins = origins + measure_offsets(origins)[0]
        return origins, *measure_offsets(origins)

    def _meet_small_objects(
        self, xy: Tensor, times: np.ndarray, home: int
    ) -> Iterator[tuple[int, Tensor]]:
        """Yield the queries between frames that a small object passes, with their origins (2,).

        No frame shows it at the query, so those of the nearest frame are followed to that time.
        """
        if not (self.small_objects and self.load_refiner()):
            return
        for frame in np.unique(np.rint(times[times % 1 > 0])):
            details = detect_details(self.small_objects.video, int(frame))
            if not (objects := list(filter(None, details.silhouettes[:MAX_MET_OBJECTS]))):
                continue
            rows = np.flatnonzero((np.rint(times) == frame) & (times != frame))
            beyond = frame + np.sign(times[rows] - frame)
            own, columns = np.unique(np.r_[times[rows], beyond].astype(float), return_inverse=True)
            centers = torch.from_numpy(details.xy[: len(objects)]).to(xy.device)
            points = self.start_points(centers, np.full(len(objects), frame), home, objects)
            tracks = self.track_points(points, home, own, False)
            at, after = np.split(columns, 2)
            offsets = xy[rows] - tracks.xy[:, at]
            radii = xy.new_tensor([[o.radius * self.store.region.scale] for o in objects])
            is_followed = (tracks.visible & (tracks.source[..., 0] == SILHOUETTE))[:, after]
            for k, n in (is_followed & (offsets.norm(dim=-1) < radii)).nonzero().tolist():
                yield int(rows[n]), centers[k] + offsets[k, n]

    def _track_frames(self, points: Points, window: int, frames: np.ndarray) -> TrackEstimate:
        """Track points to frames (F,), without refinement."""
        tracks = self.tracker.track(points.state, window, frames)
        return add_extrapolation_error(tracks, points.origins.xy, points.extrapolation)

    def _track_refined(
        self, refiner: Refiner, points: Points, window: int, frames: np.ndarray, verifies: bool
    ) -> TrackEstimate:
        """Track points to ascending frames (F,) of the original video, and note their exits."""
        tracks, is_aligned, ends = self._refine(refiner, points, window, frames)
        if verifies:
            queries = points.origins.frame, points.origins.xy
            tracks = verify_patches(refiner.frames, *queries, frames, tracks, is_aligned)
        tracks = self._pursue(refiner, points, window, frames, tracks)
        for step, leaving in ((1, points.forward), (-1, points.backward)):
            if frames[::step][-1] == self.tracker.windows.spans[window][::step][-1]:
                leaving.templates.assign(slice(None), ends[step])
                leaving.is_reached.fill_(True)
        return tracks

    def _refine(
        self, refiner: Refiner, points: Points, window: int, frames: np.ndarray
    ) -> Refinement:
        """Apply `Refiner.refine` to ascending frames (F,), by way of the window's waypoints."""
        span = self.tracker.windows.spans[window]
        queries = Templates.at_queries(points.origins.frame, points.origins.xy)
        latest = queries if points.templates is None else points.templates
        visited = np.r_[frames, latest.waypoint.cpu().numpy()].clip(span[0], span[-1])
        all_frames = np.union1d(frames, list_waypoints(visited.min(), visited.max()))
        coarse = self._track_frames(points, window, all_frames)
        tracks, is_aligned, ends = refiner.refine(queries, latest, all_frames, coarse)
        columns = torch.from_numpy(all_frames.searchsorted(frames)).to(self.tracker.device)
        return Refinement(tracks.select_times(columns), is_aligned[:, columns], ends)

    def _pursue(
        self,
        refiner: Refiner,
        points: Points,
        window: int,
        frames: np.ndarray,
        tracks: TrackEstimate,
    ) -> TrackEstimate:
        """Advance the pursuits of points past frames (F,), and correct their refined tracks."""
        if self.small_objects is None or points.pursuits is None:
            return tracks

        def track(rows: np.ndarray, visited: np.ndarray) -> TrackEstimate:
            if not np.isin(visited, frames).all():
                return self._refine(refiner, points.subset(rows), window, visited).tracks
            columns = torch.from_numpy(frames.searchsorted(visited)).to(self.tracker.device)
            return tracks.subset(rows).select_times(columns)

        self.small_objects.advance(
            points.pursuits, self.tracker.windows.spans[window], frames, track
        )
        return self.small_objects.apply(points.pursuits, frames, tracks)

    def _stay(self, queries: np.ndarray, times: np.ndarray) -> TrackEstimate:
        """Return the tracks of queries (N, 3) at times (M,) that they cannot be followed to."""
        xy = self.store.region.query_positions(queries)
        device = self.tracker.device
        origins = Origins(*(torch.tensor(values).to(device) for values in (queries[:, 0], xy)))
        zero = origins.xy.new_zeros(len(queries), len(times))
        tracks = TrackEstimate.from_positions(origins.xy[:, None] + zero[..., None], zero, zero)
        tracks.lost.fill_(True)
        return self.rules.apply(origins, times, tracks)

    def _finish(
        self, queries: np.ndarray, times: np.ndarray, tracks: TrackEstimate
    ) -> TrackResult[Tensor]:
        rows = slice(1 if (queries[:, 0] == queries[:1, 0]).all() else None)  # which broadcasts
        starts = torch.tensor(queries[rows, 0]).to(self.tracker.device)
        return finish_tracks(tracks, measure_elapsed(starts, times), self.store.size)

    def _map_chunks(self, points: Points, process: Callable[[Points], Any]) -> Any:
        """Apply `_map_rows` to a function of some of the points."""
        return self._map_rows(lambda rows: process(points.subset(rows)), len(points))

    def _map_rows(self, process: Callable[[slice], Any], count: int) -> Any:
        """Apply a function to chunks that fit in memory, and concatenate the records it returns."""

        def process_chunk(chunk: slice) -> list[Any]:
            if self.tracker.device.type != "cpu":
                return [process(chunk)]
            first = chunk.start
            return run_in_slices(
                lambda rows: process(slice(first + rows.start, first + rows.stop)),
                chunk.stop - first,
                TASK_POINTS,
                TASK_BYTES,
            )

        parts = [part for chunk in self._chunker.map(process_chunk, count) for part in chunk]
        return parts[0] if len(parts) == 1 else parts[0].concatenate(parts)
