"""From a run to trajectories: any query at any time, in chunks, with bounded memory.

Letters: N points, T times or frames, M times, K candidates.
"""

from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np
import torch

from omni.core.records import ArrayRecord
from omni.core.tracks import ARRAY_DTYPES, check_queries, check_times
from omni.field.model.field import Field
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, pixel_centers
from omni.io.tracks.api import Tracks
from omni.preprocess.global_motion import estimate_global_motion
from omni.preprocess.static_overlay import find_overlay
from omni.runtime.memory import require_memory
from omni.runtime.progress import Progress, fractional_progress, no_progress
from omni.runtime.threads import chunk_slices, run_in_slices
from omni.storage.store import Store
from omni.tracking.anchors import Anchors, interpolated
from omni.tracking.appearance import frame_contrast
from omni.tracking.chaining import integrate
from omni.tracking.corrections import Corrections, is_same
from omni.tracking.explanation import FOLLOWED, LED, Explanation
from omni.tracking.field_predictor import FieldPredictor
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.fusion import FieldEstimate, smoothed_path
from omni.tracking.imported import ImportedTracks
from omni.tracking.pins import ControlPoints, Pinned, at_rest, joined, supported
from omni.tracking.reconstruction import Structures
from omni.tracking.selection.candidates import (
    ANCHOR,
    NODE,
    SOURCES,
    Candidates,
    Tracked,
    gather_candidates,
)
from omni.tracking.selection.features import candidate_features
from omni.tracking.selection.network import Selection, SelectionNetwork, trained_network
from omni.tracking.selection.nodes import NEIGHBOURS, make_node_grid, neighbours
from omni.tracking.selection.redetection import Redetection
from omni.tracking.smoothing import Trajectories
from omni.tracking.uncertainty import LEAST_SIGMA, error_features

__all__ = ["TrackPredictor"]

CHAINED, SCORED = 2**22, 2**18
"""Most states of chains, 40 bytes each, and most positions of candidates, 400 bytes each, that a
thread works on at once."""

POINTS = 1024
"""Most points whose chains a thread follows at once: some seconds of work, which bounds the delay
of an interruption. Fewer are slower: each operation on a frame costs some time, however few the
points are, and threads wait for one another at every one."""

THREAD_BYTES = 40 * CHAINED + 400 * SCORED
"""Most memory that a thread needs."""

HALF_STEP = 0.05
"""Frames before and after over which velocities are central differences."""

BLANK = 2.0
"""Contrast below which a frame shows nothing, grey levels: noise and compression."""

DIM = 0.75
"""Share of the usual contrast below which a frame shows little."""

LOST_SIGMA = 0.15
"""Standard deviation of a point in a frame that no flow leads to, short sides of the picture for a
step of one frame; it grows with the square root of the frames."""

_Part = tuple[Candidates, torch.Tensor]
"""Candidates of some points, and their features."""

_Answers = tuple[Trajectories, Selection, np.ndarray]
"""Of some points: their paths, what was selected, and their error ellipses."""


class TrackPredictor(FieldPredictor):
    """Tracks of query points from a run's flows and, once fitted, its field.

    Args:
        store: finished preprocessing.
        field: fitted, on its device; None tracks by flows alone.
        chunk: points or rays processed at once.
        matches: another tracker's tracks on the same frames, by which points are followed, too.
        anchors: tracks of a grid of one frame. The points of that frame are then answered from
            them, and move with the processing pixel in which they lie: less exact, and much faster.

    Attributes:
        corrections: made by hand, which `tracks` heeds; at first none.
    """

    def __init__(
        self,
        store: Store,
        field: Field | None,
        chunk: int,
        matches: Tracks | None = None,
        settings=None,
        output_guard=None,
    ):
        super().__init__(store, field, chunk)
        self.flow_graph = FlowGraph(store)
        self.imported = None if matches is None else ImportedTracks(matches, store)
        self.anchors, self.corrections, self._store = None, Corrections(), store
        self.output_guard: Callable[[Path], None] | None = output_guard
        self.field_predictor = None if field is None else FieldPredictor(store, field, chunk)

    def with_anchors(self, anchors):
        """Return a predictor that interpolates anchors."""
        view = copy(self)
        view.anchors, view.corrections = anchors, Corrections(self.corrections.edits)
        return view

    def with_corrections(self, edits):
        """Return a predictor that applies corrections."""
        if tuple(edits) == self.corrections.edits:
            return self
        view = copy(self)
        view.corrections = replace(self.corrections, edits=tuple(edits))
        return view

    @cached_property
    def camera(self) -> GlobalAffineMotion:
        """The video's global motion, fitted on first use: rendering needs none."""
        threshold = self._store.meta("evidence")["threshold"]
        return GlobalAffineMotion(estimate_global_motion(self._store, threshold), self.size)

    @cached_property
    def structures(self) -> Structures:
        """What rests in the video, and how the camera moved, found on first use."""
        return Structures(self._store, self.camera)

    @cached_property
    def network(self) -> SelectionNetwork:
        """Selects among candidates."""
        return trained_network(self.device)

    @cached_property
    def redetection(self) -> Redetection | None:
        """Finds lost points again; None where the frames are not described."""
        described = self._store.descriptors is not None
        return Redetection(self._store, self.flow_graph, self.device) if described else None

    @cached_property
    def connected(self) -> np.ndarray:
        """(T,) groups of frames between which points can be followed; see `Links.connected`."""
        contrast = frame_contrast(self.frames)
        return self.flow_graph.connected(contrast < DIM * np.median(contrast))

    @cached_property
    def blank(self) -> np.ndarray:
        """(T,) bool; frames that show nothing, as between two fades."""
        return frame_contrast(self.frames) < BLANK

    @cached_property
    def covered(self) -> np.ndarray:
        """(h, w) bool; under what lies over the film: bars, borders, logos."""
        found = find_overlay(self.frames)
        return np.zeros(self.size, bool) if found is None else found

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
    ) -> Tracks:
        """Trajectories of points, forward and backward from their query time.

        Args:
            query_points: (N, 3) t, y, x; raster pixels of the original video, t may be fractional.
            times: (T,) times in frames, fractional or not; None: every frame.
            progress: counts the points, a few at a time, and from several threads.

        Raises:
            OmniError: a query outside the video's time range or frame, or a time outside it.
        """
        points = self._check_queries(query_points)
        times = np.arange(self.num_frames) if times is None else check_times(times, self.num_frames)
        if not self.corrections.edits:
            return self._uncorrected(points, times, progress)
        every = np.union1d(np.arange(self.num_frames), times)
        found = self.apply_corrections(self._uncorrected(points, every, progress))
        return found.select_times(np.searchsorted(every, times))

    def apply_corrections(self, tracks: Tracks) -> Tracks:
        """Tracks that were read out without corrections, in every frame at least, with them."""
        return self.corrections.apply(tracks, self._through, self.region, self.frames)

    def _uncorrected(
        self, points: np.ndarray, times: np.ndarray, progress: Progress = no_progress
    ) -> Tracks:
        """As `tracks`, of what is checked, without corrections."""
        shape = (len(points), len(times))
        require_memory(
            60 * len(points) * len(times),
            f"answering {len(points)} queries at {len(times)} times",
            "ask for fewer at once, or export with --dense",
        )
        found = {name: np.empty(shape, kind) for name, kind in ARRAY_DTYPES.items()}
        found["tracks"] = np.empty((*shape, 2), np.float32)

        def track(rows: slice) -> None:
            near = points[rows, 0] == (self.anchors.frame if self.anchors else -1)
            for kind in np.unique(near):
                some = rows.start + np.flatnonzero(near == kind)
                for name, values in self._track_at(points[some], times, progress).items():
                    found[name][some] = values

        self._in_chunks(len(points), track)
        timeline = self.timeline.at(times)
        return Tracks(
            **found,
            query_points=points,
            size=self.video_size,
            timeline=timeline,
            output_guard=self.output_guard,
        )

    def explain(self, query: Sequence[float]) -> Explanation:
        """Why the track of a query t, y, x is where it is; it is read out once more for that.

        Raises:
            OmniError: as `tracks`.
        """
        track, frames = self.tracks(np.array([query])), np.arange(self.num_frames)
        points, edits = track.query_points, self.corrections.edits
        placed = [e.first for e in edits if e.kind == "pin" and is_same(points, e.query)[0]]
        pinned = self.corrections.pinned(track.timeline.times, self._through)
        own = next((each for query, each in pinned.items() if is_same(points, query)[0]), None)
        found = own.right if own else self._uncorrected(points, frames)
        starts, part = (own.places, own.part) if own else (points, np.zeros_like(frames))
        sources, visibility = self._trace_sources(starts)
        best = sources[part, frames].T
        led = own.led if own else np.where((track.tracks != found.tracks)[0].any(1), LED, "")
        followed, second = np.where(led == "", best, (led, best[0]))
        path, shown = self.region.to_processing(track.tracks), track.visible[0]
        reasons = {"by hand": found.visible[0]}
        reasons |= {name: where[0] for name, where in self._unseen(points, path, frames).items()}
        reasons["no flow leads there"] = self.connected != self.connected[round(points[0, 0])]
        reasons["something covers it"] = visibility[part, frames] < 0.5
        reasons["its place is not certain"] = ~shown
        hidden = np.select([where & ~shown for where in reasons.values()], list(reasons), "")
        return Explanation(track, followed, second, hidden, np.isin(frames, placed))

    def _trace_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the names of the two best sources (N, T, 2) and the visibility (N, T)."""
        _, selected = self.answer(queries)
        return np.array(FOLLOWED)[selected.source], selected.visibility

    def control_points(self) -> ControlPoints:
        """The points that were pinned, processing pixels."""
        pinned = self.corrections.pinned(np.arange(float(self.num_frames)), self._through)
        return ControlPoints.of(pinned.values(), self.region, self.num_frames)

    def _through(self, places: np.ndarray, times: np.ndarray) -> Pinned:
        """The track through places (S, 3) that were given by hand, in every frame at least."""
        found = supported(places, lambda points: self._uncorrected(points, times), self.region)
        structure = self.structures.around(round(places[0, 0]))
        return at_rest(joined(found, len(places), self.region), structure, self.region)

    def velocity(self, query_points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Velocities `(N, M, 2)` of points at `(M,)` real times, original pixels per frame.

        Differences of the tracks over a tenth of a frame, one-sided at the ends of the video.
        Arguments and errors are those of `tracks`.
        """
        times = check_times(times, self.num_frames)
        before = np.maximum(times - HALF_STEP, 0)
        after = np.minimum(times + HALF_STEP, self.num_frames - 1)
        path = self.tracks(query_points, np.concatenate([before, after])).tracks
        first, second = np.split(path, 2, axis=1)
        return (second - first) / (after - before)[:, None].astype(np.float32)

    def select(self, query_points: np.ndarray, progress: Progress = no_progress) -> Selection:
        """Smoothed positions and predicted confidence in every frame, processing pixels.

        Arguments and errors are those of `tracks`.
        """
        points, parts = self._check_queries(query_points), list[Selection]()

        def select(rows: slice) -> None:
            path, selected = self.answer(points[rows], progress)
            queried = np.arange(len(selected.xy)), np.rint(points[rows, 0]).astype(int)
            xy = path.at(np.arange(self.num_frames))
            xy[queried] = self.region.query_positions(points[rows])
            parts.append(replace(selected, xy=xy))

        self._in_chunks(len(points), select)
        return Selection.concatenate(parts)

    def candidates(self, query_points: np.ndarray) -> Iterator[_Part]:
        """Candidates and their features, part by part of the points; processing pixels.

        See `omni.tracking.selection`. Arguments and errors are those of `tracks`.
        """
        points = self._points(self._check_queries(query_points))
        for rows in chunk_slices(len(points.xy), self._at_once(CHAINED, 1 + NEIGHBOURS)):
            yield from self._candidates_of(points.subset(rows), no_progress)

    def _track_at(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress
    ) -> dict[str, np.ndarray]:
        """The ARRAYS (N, M, ...) of queries at real times; all queries or none are of the anchors'
        frame.
        """
        queried = np.rint(queries[:, :1]).astype(int)
        if self.anchors is not None and queries[0, 0] == self.anchors.frame:
            path, selected, ellipses = self._by_pixels(queries, self.anchors)
            progress(len(queries))
        else:
            path, selected = self.answer(queries, progress)
            ellipses = self._ellipses(path, selected, queried[:, 0])
        # Smoothing moves the query a little; it is exact, so the path is moved back to it.
        nearness = np.clip(1 - np.abs(times - queries[:, :1]), 0, 1)[..., None]
        correction = self.region.query_positions(queries) - path.each_at(queries[:, 0])
        positions = path.at(times) + correction[:, None] * nearness
        before = np.clip(np.floor(times).astype(int), 0, self.num_frames - 2)
        share = np.clip(times - before, 0, 1)

        def interpolate(values: np.ndarray) -> np.ndarray:
            return (1 - share) * values[:, before] + share * values[:, before + 1]

        nearest = np.clip(np.rint(times).astype(int), 0, self.num_frames - 1)
        inbounds = ~np.any(list(self._unseen(queries, positions, nearest).values()), axis=0)
        lost = self.connected[nearest] != self.connected[queried]
        at_query = nearness[..., 0] > 0.999
        drift = lost * LOST_SIGMA * min(self.size) * np.sqrt(np.abs(nearest - queried))
        sigma, aspect, correlation = map(interpolate, np.moveaxis(ellipses, -1, 0))
        visibility = np.where(at_query, 1, interpolate(selected.visibility)) * inbounds
        flags = interpolate(selected.visible.astype(np.float32)) > 0.5
        return {
            "tracks": self.region.to_original(positions.astype(np.float32)),
            "visible": (at_query | (flags & ~lost)) & inbounds,
            "visibility": np.where(lost, np.minimum(visibility, 0.5), visibility),
            "confidence": np.where(at_query, 1, interpolate(selected.confidence))
            * inbounds
            * ~lost,
            "sigma": np.where(at_query, LEAST_SIGMA, np.hypot(sigma, drift)) / self.region.scale,
            "aspect": np.where(at_query | lost, 1, aspect),
            "correlation": np.where(at_query | lost, 0, correlation),
        }

    def _unseen(
        self, queries: np.ndarray, positions: np.ndarray, frames: np.ndarray
    ) -> dict[str, np.ndarray]:
        """Where (N, M) bool positions (N, M, 2) of queries in frames (M,) show nothing, and why."""
        covered = self.covered[self.flow_graph.locate_pixels(positions)]
        covered &= ~self.covered[self.flow_graph.locate_pixels(self.region.query_positions(queries))][
            :, None
        ]
        shots = self._store.shots
        return {
            "another shot": shots[frames] != shots[np.rint(queries[:, :1]).astype(int)],
            "outside the picture": ~inside(positions, self.size),
            "blank frame": np.broadcast_to(self.blank[frames], covered.shape),
            "under a border or logo": covered,
        }

    def answer(
        self, queries: np.ndarray, progress: Progress = no_progress
    ) -> tuple[Trajectories, Selection]:
        """Trajectories of queries, and what was selected in every frame; processing pixels.

        Arguments and errors are those of `tracks`.
        """
        points = self._points(self._check_queries(queries))
        # Structures are found before the threads begin, or each would find them.
        self.structures.of(np.unique(points.frames))

        def select(rows: slice) -> Selection:
            return self._select(points.subset(rows), progress)

        most = self._at_once(CHAINED, 1 + NEIGHBOURS)
        selected = Selection.concatenate(run_in_slices(select, len(queries), most, THREAD_BYTES))
        if self.redetection:
            self.redetection.correct(selected, points.frames, points.xy)
        return self._smoothed(points, selected), selected

    def _by_pixels(self, queries: np.ndarray, anchors: Anchors) -> _Answers:
        """Answers for queries in the anchors' frame: each moves with its pixel."""
        xy = self.region.query_positions(queries)
        row, column = self.flow_graph.locate_pixels(xy)
        unique, inverse = np.unique(row * self.size[1] + column, return_inverse=True)
        pixels = pixel_centers(self.size).reshape(-1, 2)[unique]

        def answer(rows: slice) -> _Answers:
            points = _Points(np.full(len(pixels[rows]), anchors.frame), pixels[rows])
            selected, enough = interpolated(anchors, points.xy, self.camera, self.flow_graph)
            some = np.flatnonzero(~enough.all(1))
            if len(some):
                found = self._select(points.subset(some))
                selected.update(some, ~enough[some], found)
            path = self._smoothed(points, selected)
            return path, selected, self._ellipses(path, selected, points.frames)

        parts = run_in_slices(answer, len(pixels), self._at_once(SCORED, 4), THREAD_BYTES)
        paths, selected, ellipses = map(list, zip(*parts, strict=True))
        control = np.concatenate([each.control for each in paths])[inverse]
        ends = np.stack([pixels[inverse], xy])[:, :, None]
        pixel, point = (self.camera.stabilize(each, anchors.frame) for each in ends)
        path = Trajectories(control + point - pixel, self.camera)
        return (
            path,
            Selection.concatenate(selected).subset(inverse),
            np.concatenate(ellipses)[inverse],
        )

    def _ellipses(self, path: Trajectories, selected: Selection, frames: np.ndarray) -> np.ndarray:
        """Sigma in processing pixels, aspect and correlation (N, T, 3); query frames are (N,)."""
        xy, told = path.at(np.arange(self.num_frames)), selected.quality
        found = np.empty((*xy.shape[:2], 3), np.float32)
        for n in chunk_slices(len(xy), self._at_once(SCORED, 4)):
            values = error_features(xy[n], selected.xy[n], told[:, n], frames[n], self.frames)
            found[n] = self.network.errors(values.to(self.device)).cpu().numpy()
        found[..., 0] *= min(self.size) / REFERENCE_SIDE_PX
        return found

    def _smoothed(self, points: "_Points", selected: Selection) -> Trajectories:
        """One smooth trajectory for each point through what was selected."""
        return smoothed_path(
            selected.xy,
            selected.sigma,
            points.frames,
            points.xy,
            self.camera,
            self.timeline.time_based_numbers,
        )

    def _select(self, points: "_Points", progress: Progress = no_progress) -> Selection:
        """The positions selected among all candidates of points."""
        parts = self._candidates_of(points, progress)
        return Selection.concatenate([self.network.select(*part) for part in parts])

    def _candidates_of(self, points: "_Points", progress: Progress) -> Iterator[_Part]:
        """Candidates and features of points, part by part.

        Half of the points count while the chains of all are followed, which takes about as long as
        the rest, and the others as their parts are used.
        """
        frames, xy, count = points.frames, points.xy, len(points.xy)
        chained, used = (
            fractional_progress(progress, half) for half in (count // 2, count - count // 2)
        )
        around = neighbours(self.flow_graph, self.frames, frames, xy)
        grid = make_node_grid(self.size)[0].reshape(-1, 2)
        nodes, index = np.unique(frames[:, None] * len(grid) + around.index, return_inverse=True)
        around = replace(around, index=index.reshape(count, -1))
        anchors = self.anchors if self.anchors and (frames == self.anchors.frame).all() else None
        followed = nodes if anchors is None else nodes[:0]
        starts = np.concatenate([frames, followed // len(grid)])
        places = np.concatenate([xy, grid[followed % len(grid)]])
        own, of_nodes = integrate(self.flow_graph, starts, places, self.imported, chained).split(
            count
        )
        tracked = Tracked.of_chains(own, self.camera, points.field)
        if anchors is None:
            others, source = Tracked.of_chains(of_nodes, self.camera), NODE
        else:
            others, source = anchors.tracked(nodes % len(grid), self.size), ANCHOR
        for rows in chunk_slices(count, self._at_once(SCORED, len(SOURCES) + NEIGHBOURS)):
            some, near, mine = points.subset(rows), around.subset(rows), tracked.subset(rows)
            found = gather_candidates(
                mine, some.field, others, source, near, some.frames, self.structures
            )
            yield found, candidate_features(found, self.frames)
            used(len(some.xy) / count)

    def _points(self, queries: np.ndarray) -> "_Points":
        """What is known of queries before any flow is followed."""
        frames = np.rint(queries[:, 0]).astype(int)
        xy, field = self.region.query_positions(queries), None
        if self.field is not None:
            field = self.predict(queries, np.arange(self.num_frames))
            between = queries[:, 0] != frames
            xy[between] = field.xy[between, frames[between]]
        return _Points(frames, xy, field)

    def _at_once(self, positions: int, each: int) -> int:
        """Number of points that have so many positions in all frames, `each` in every frame."""
        return max(1, min(POINTS, positions // (each * self.num_frames)))

    def _check_queries(self, query_points: np.ndarray) -> np.ndarray:
        return check_queries(query_points, self.num_frames, self.region)


@dataclass
class _Points(ArrayRecord):
    """N points before their tracks are known; processing pixels.

    Attributes:
        frames: (N,) query frames.
        xy: (N, 2) positions there.
        field: the field's estimate; None without a field, and where it is not asked.
    """

    frames: np.ndarray
    xy: np.ndarray
    field: FieldEstimate | None = None
