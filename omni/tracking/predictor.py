"""Predict the track of any query at any time, in chunks of bounded memory.

Shapes: N points, T frames, M requested times, K candidates, F features, S keypoints.
"""

from collections.abc import Callable, Iterator, Sequence
from copy import copy, deepcopy
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

import numpy as np
import torch

from omni.config import TrackingConfig
from omni.core.cutout import Cutout
from omni.core.records import ArrayRecord
from omni.core.tracks import ARRAY_DTYPES, check_queries, check_times
from omni.field.motion import MotionField
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, inside
from omni.io.tracks.api import Tracks
from omni.runtime.memory import require_memory
from omni.runtime.progress import Progress, fractional_progress, no_progress
from omni.runtime.threads import chunk_slices, count_threads, run_in_slices, run_tasks
from omni.storage.store import Store
from omni.tracking.chaining import chain_flows
from omni.tracking.chunking import AdaptiveChunker
from omni.tracking.combination import combine_with_field
from omni.tracking.corrections import Corrections, Edit, match_query
from omni.tracking.explanation import PINNED_NEIGHBOR, TRACK_SOURCES, Explanation
from omni.tracking.fusion import smooth_positions
from omni.tracking.imported import ImportedTracks
from omni.tracking.lost import LostPoints
from omni.tracking.objects import ObjectTracker, assign_objects
from omni.tracking.pins import (
    ControlPoints,
    PinnedTrack,
    join_at_pins,
    snap_to_static_scene,
    track_with_supporters,
)
from omni.tracking.scene import SceneAnalysis
from omni.tracking.selection.candidates import (
    CUTOUT,
    FIELD,
    IMPORTED,
    SOURCES,
    Candidates,
    SourceTracks,
    gather_candidates,
)
from omni.tracking.selection.features import compute_candidate_features
from omni.tracking.selection.network import Selection, SelectionNetwork, load_default_network
from omni.tracking.selection.nodes import NUM_NEIGHBORS, find_neighbors, make_node_grid
from omni.tracking.smoothing import Trajectories
from omni.tracking.uncertainty import (
    LOST_SIGMA_FRACTION,
    MIN_SIGMA_PX,
    add_disagreement,
    compute_error_features,
    is_lost,
)

__all__ = ["SelectionCache", "TrackPredictor"]

MAX_CHAIN_STATES = 2**22
"""Maximum number of chain states, 40 bytes each, that a thread holds at once."""

MAX_CANDIDATE_POSITIONS = 2**18
"""Maximum number of candidate positions, 400 bytes each, that a thread holds at once."""

MAX_POINTS_PER_THREAD = 1024
"""Maximum number of points that a thread chains at once. A batch takes a few seconds, which bounds
the delay of an interrupt. Smaller batches are slower because each frame has a fixed overhead."""

THREAD_BYTES = 40 * MAX_CHAIN_STATES + 400 * MAX_CANDIDATE_POSITIONS
"""Peak memory of one thread."""

VELOCITY_STEP_FRAMES = 0.05
"""Half-width of the central difference used for velocities."""

SelectionCache = dict[bytes, Selection]
"""Tracks from flow alone, keyed by the frames and positions of a chunk of queries."""

_CandidateBatch = tuple[Candidates, torch.Tensor]
"""Candidates of a batch of points and their (N, T, K, F) features."""


class TrackPredictor:
    """Tracks query points using a run's optical flow and, if there is one, its fitted field.

    Treat a predictor as immutable: `with_corrections` returns a view that shares its caches.

    Args:
        store: Preprocessed frames and flows.
        field: Fitted field, whose device is used for inference. None tracks with flow alone.
        chunk: Number of points to process at once.
        matches: Another tracker's tracks, which correct those from flow; see `ImportedTracks`.
        settings: Tracking settings. Defaults to `TrackingConfig()`.
        device: Device of the networks if there is no field. Defaults to the CPU.
        network: Selection network, on the field's device. Defaults to the shipped one.
        output_guard: Check that the returned tracks apply to a path before saving to it.

    Attributes:
        field: The fitted field, or None.
        scene: Cached query-independent properties of the video.
        objects: Trackers of the objects that have a cutout.
        lost: Finds the positions that their appearance contradicts.
        corrections: Manual corrections set by `with_corrections`; initially empty.
    """

    def __init__(
        self,
        store: Store,
        field: MotionField | None,
        chunk: int,
        matches: Tracks | None = None,
        settings: TrackingConfig | None = None,
        *,
        device: torch.device | None = None,
        network: SelectionNetwork | None = None,
        output_guard: Callable[[Path], None] | None = None,
    ):
        self.settings = settings or TrackingConfig()
        self.region, self.timeline = store.region, store.timeline
        self.size, self.video_size = store.size, store.video_size
        self.num_frames, self.frames = store.num_frames, store.frames
        self.field = field
        self.device = (device or torch.device("cpu")) if field is None else field.device
        self._chunker = AdaptiveChunker(chunk, self.device)
        self.scene = SceneAnalysis(store, self.settings, self.device)
        self.flow_graph = self.scene.flow_graph
        self._imported = None if matches is None else ImportedTracks(matches, store)
        self.lost = LostPoints(store, self._imported.tracks if self._imported else None)
        self.corrections = Corrections()
        self._selections: SelectionCache | None = None
        self._store, self._network, self._output_guard = store, network, output_guard
        self.objects = [self._open_object(*cutout) for cutout in store.open_cutouts()]

    def _open_object(self, cutout: Cutout, store: Store) -> ObjectTracker:
        """Create the tracker of a cutout, which uses flow alone."""
        assert self._store.objects is not None
        predictor = TrackPredictor(
            store, None, self.chunk, settings=self.settings, device=self.device
        )
        return ObjectTracker(cutout, self._store.objects, predictor.flow_graph, predictor.select)

    def with_selection_cache(self, cache: SelectionCache) -> Self:
        """Return a view that keeps its tracks from flow in `cache`, and reuses those it finds.

        The field only modifies these tracks afterward, so predictors with and without one
        can share a cache if their store, matches, settings and network are the same.
        """
        view = copy(self)
        view._selections = cache
        return view

    def with_corrections(self, edits: Sequence[Edit]) -> Self:
        """Return a view that applies the given manual edits instead of the current ones."""
        if tuple(edits) == self.corrections.edits:
            return self
        view = copy(self)
        view.corrections = replace(self.corrections, edits=tuple(edits))
        return view

    @property
    def chunk(self) -> int:
        """Number of points processed at once; halved whenever memory runs out."""
        return self._chunker.size

    @property
    def camera(self) -> GlobalAffineMotion:
        """Global affine motion of the video."""
        return self.scene.camera

    @property
    def network(self) -> SelectionNetwork:
        """Network that selects among the candidates."""
        return load_default_network(self.device) if self._network is None else self._network

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
    ) -> Tracks:
        """Track points forward and backward from their query times, with corrections applied.

        Args:
            query_points: (N, 3) queries (t, y, x) in original pixels; t may be fractional.
            times: (M,) times in frames, which may be fractional. Defaults to every frame.
            progress: Called with the number of newly finished points, possibly from several
                threads.

        Returns:
            Tracks in original pixels, in the order of the queries.

        Raises:
            OmniError: A query or time is outside the video, or the result would not fit in memory.
        """
        return self.track_with(self._track_uncorrected, query_points, times, progress)

    def track_with(
        self,
        track: Callable[[np.ndarray, np.ndarray, Progress], Tracks],
        query_points: np.ndarray,
        times: np.ndarray | None,
        progress: Progress,
    ) -> Tracks:
        """Like `tracks`, with `track(points, times, progress)` computing the uncorrected tracks."""
        points = self._check_queries(query_points)
        times = np.arange(self.num_frames) if times is None else check_times(times, self.num_frames)
        if not self.corrections.edits:
            return track(points, times, progress)
        all_times = np.union1d(np.arange(self.num_frames), times)
        corrected = self.apply_corrections(track(points, all_times, progress))
        return corrected.select_times(np.searchsorted(all_times, times))

    def apply_corrections(self, tracks: Tracks) -> Tracks:
        """Apply the manual corrections to uncorrected tracks, which must include every frame."""
        return self.corrections.apply(tracks, self._track_through_pins, self.region, self.frames)

    def _track_uncorrected(
        self,
        points: np.ndarray,
        times: np.ndarray,
        progress: Progress = no_progress,
        verify: bool = True,
    ) -> Tracks:
        """Track validated queries (N, 3) at times (M,), ignoring manual corrections.

        With `verify`, positions that their appearance contradicts are marked as lost.
        """
        shape = (len(points), len(times))
        require_memory(
            60 * len(points) * len(times),
            f"tracking {len(points)} queries at {len(times)} times",
            "track fewer points at once, or export with --dense",
        )
        arrays = {name: np.empty(shape, dtype) for name, dtype in ARRAY_DTYPES.items()}
        arrays["tracks"] = np.empty((*shape, 2), np.float32)

        def track_chunk(rows: slice) -> None:
            predict = partial(self._track_at, points[rows], progress=progress)
            result = self.lost.track(points[rows], times, predict) if verify else predict(times)
            for name, values in arrays.items():
                values[rows] = result[name]

        self._chunker.run(len(points), track_chunk)
        timeline = self.timeline.at(times)
        return Tracks(
            **arrays,
            query_points=points,
            size=self.video_size,
            timeline=timeline,
            output_guard=self._output_guard,
        )

    def explain(self, query: Sequence[float]) -> Explanation:
        """Track one query (t, y, x) and report the source of its position in each frame.

        Raises:
            OmniError: The query is outside the video.
        """
        track, frames = self.tracks(np.array([query])), np.arange(self.num_frames)
        points, edits = track.query_points, self.corrections.edits
        pin_frames = [e.first for e in edits if e.kind == "pin" and match_query(points, e.query)[0]]
        pinned_tracks = self.corrections.solve_pins(track.timeline.times, self._track_through_pins)
        pinned = next(
            (result for query, result in pinned_tracks.items() if match_query(points, query)[0]),
            None,
        )
        base = pinned.corrected if pinned else self._track_uncorrected(points, frames)
        starts, start_index = (
            (pinned.keypoints, pinned.keypoint_index) if pinned else (points, np.zeros_like(frames))
        )
        sources, occlusions = self._trace_sources(starts)
        best = sources[start_index, frames].T
        override = (
            pinned.source_override
            if pinned
            else np.where((track.tracks != base.tracks)[0].any(1), PINNED_NEIGHBOR, "")
        )
        source, runner_up = np.where(override == "", best, (override, best[0]))
        path, visible = self.region.to_processing(track.tracks), track.visible[0]
        # For each invisible frame, the first reason that applies is reported.
        reasons = {"hidden manually": base.visible[0]}
        reasons |= {
            name: mask[0] for name, mask in self._find_unobservable(points, path, frames).items()
        }
        reasons["no reliable flow"] = (
            self.scene.components != self.scene.components[round(points[0, 0])]
        )
        reasons["appearance contradicts the query"] = is_lost(base)[0]
        occlusion = occlusions[start_index, frames]
        reasons |= {name: occlusion == name for name in np.unique(occlusion).tolist() if name}
        reasons["low confidence"] = ~visible
        reason = np.select([mask & ~visible for mask in reasons.values()], list(reasons), "")
        return Explanation(track, source, runner_up, reason, np.isin(frames, pin_frames))

    def _trace_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Name the two best sources (N, T, 2), and describe any occlusion (N, T)."""
        sources, visibility = self._select_sources(queries)
        best, occlusion = sources[..., 0], np.full(visibility.shape, "occluded")
        if self.field is not None:
            tracks = self.field.track(queries)
            in_field = (best == TRACK_SOURCES[FIELD]) & np.isfinite(tracks.depth)
            best = np.where(in_field, np.char.mod("field at depth %.0f", tracks.depth), best)
            by_surface = np.char.mod("occluded by a surface at depth %.0f", tracks.occluder)
            occlusion = np.where(in_field & np.isfinite(tracks.occluder), by_surface, occlusion)
        return np.dstack([best, sources[..., 1]]), np.where(visibility < 0.5, occlusion, "")

    def _select_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the names of the two best sources (N, T, 2) and the visibility (N, T)."""
        _, selected = self.predict_trajectories(queries)
        return np.array(TRACK_SOURCES)[selected.source], selected.visibility

    def control_points(self) -> ControlPoints:
        """Return the pinned tracks as control points for warps, in processing pixels."""
        pinned = self.corrections.solve_pins(
            np.arange(float(self.num_frames)), self._track_through_pins
        )
        return ControlPoints.from_pinned(pinned.values(), self.region, self.num_frames)

    def _track_through_pins(self, keypoints: np.ndarray, times: np.ndarray) -> PinnedTrack:
        """Compute the track through keypoints (S, 3), at times that include every frame."""
        tracks = track_with_supporters(
            keypoints,
            lambda points: self._track_uncorrected(points, times, verify=False),
            self.region,
        )
        reconstruction = self.scene.reconstructions.get(round(keypoints[0, 0]))
        pinned = snap_to_static_scene(
            join_at_pins(tracks, len(keypoints), self.region), reconstruction, self.region
        )
        self.lost.check_pinned(pinned)  # only now, because pins move the positions between them
        return pinned

    def velocity(self, query_points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Compute velocities by central differences, one-sided at the ends of the video.

        Args:
            query_points: (N, 3) queries (t, y, x) in original pixels.
            times: (M,) times in frames, which may be fractional.

        Returns:
            (N, M, 2) velocities (x, y) in original pixels per frame.

        Raises:
            OmniError: A query or time is outside the video.
        """
        times = check_times(times, self.num_frames)
        before = np.maximum(times - VELOCITY_STEP_FRAMES, 0)
        after = np.minimum(times + VELOCITY_STEP_FRAMES, self.num_frames - 1)
        path = self.tracks(query_points, np.concatenate([before, after])).tracks
        start, end = np.split(path, 2, axis=1)
        return (end - start) / (after - before)[:, None].astype(np.float32)

    def select(self, query_points: np.ndarray, progress: Progress = no_progress) -> Selection:
        """Predict smoothed positions in processing pixels, and their confidence, in every frame.

        Ignores manual corrections. See `tracks` for the arguments and errors.
        """
        points, parts = self._check_queries(query_points), list[Selection]()

        def select_chunk(rows: slice) -> None:
            path, selected = self.predict_trajectories(points[rows], progress)
            query_index = np.arange(len(selected.xy)), np.rint(points[rows, 0]).astype(int)
            xy = path.at(np.arange(self.num_frames))
            xy[query_index] = self.region.query_positions(points[rows])
            parts.append(replace(selected, xy=xy))

        self._chunker.run(len(points), select_chunk)
        return Selection.concatenate(parts)

    def candidates(self, query_points: np.ndarray) -> Iterator[_CandidateBatch]:
        """Yield the candidates and their (N, T, K, F) features for consecutive batches of queries.

        Positions are in processing pixels. See `tracks` for the argument and errors.
        """
        points = self._prepare_points(self._check_queries(query_points))
        for rows in chunk_slices(
            len(points.xy), self._compute_batch_size(MAX_CHAIN_STATES, 1 + NUM_NEIGHBORS)
        ):
            yield from self._generate_candidates(points.subset(rows), no_progress)

    def _track_at(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress
    ) -> dict[str, np.ndarray]:
        """Predict the (N, M, ...) arrays of `LostPoints.track` for queries (N, 3) at times (M,)."""
        query_frames = np.rint(queries[:, :1]).astype(int)
        path, selected = self.predict_trajectories(queries, progress)
        ellipses = self._predict_ellipses(path, selected, query_frames[:, 0])
        # Smoothing shifts the track slightly off its query, so shift it back near that time.
        query_weight = np.clip(1 - np.abs(times - queries[:, :1]), 0, 1)[..., None]
        correction = self.region.query_positions(queries) - path.at_per_point(queries[:, 0])
        positions = path.at(times) + correction[:, None] * query_weight
        before = np.clip(np.floor(times).astype(int), 0, self.num_frames - 2)
        fraction = np.clip(times - before, 0, 1)

        def interpolate(values: np.ndarray) -> np.ndarray:
            return (1 - fraction) * values[:, before] + fraction * values[:, before + 1]

        nearest = np.clip(np.rint(times).astype(int), 0, self.num_frames - 1)
        observable = ~np.any(
            list(self._find_unobservable(queries, positions, nearest).values()), axis=0
        )
        lost = self.scene.components[nearest] != self.scene.components[query_frames]
        lost &= ~np.isin(selected.source[:, nearest, 0], (CUTOUT, IMPORTED))
        at_query = query_weight[..., 0] > 0.999
        drift = (
            lost * LOST_SIGMA_FRACTION * min(self.size) * np.sqrt(np.abs(nearest - query_frames))
        )
        sigma, aspect, correlation = map(interpolate, np.moveaxis(ellipses, -1, 0))
        visibility = np.where(at_query, 1, interpolate(selected.visibility)) * observable
        confidence = np.where(at_query, 1, interpolate(selected.confidence)) * observable * ~lost
        flags = interpolate(selected.is_visible(self.settings).astype(np.float32)) > 0.5
        visible = (at_query | (flags & ~lost)) & observable
        return {
            "tracks": self.region.to_original(positions.astype(np.float32)),
            "visible": visible,
            "unverified": visible & (selected.source[:, nearest, 0] != IMPORTED),
            "visibility": np.where(lost, np.minimum(visibility, 0.5), visibility),
            "confidence": confidence,
            "sigma": np.where(at_query, MIN_SIGMA_PX, np.hypot(sigma, drift)) / self.region.scale,
            "aspect": np.where(at_query | lost, 1, aspect),
            "correlation": np.where(at_query | lost, 0, correlation),
        }

    def _find_unobservable(
        self, queries: np.ndarray, positions: np.ndarray, frames: np.ndarray
    ) -> dict[str, np.ndarray]:
        """Find the positions that cannot be visible, regardless of the predicted visibility.

        Args:
            queries: (N, 3) queries (t, y, x) in original pixels.
            positions: (N, M, 2) tracked positions in processing pixels.
            frames: (M,) frame index of each position.

        Returns:
            An (N, M) mask for each reason, keyed by the text that `omni explain` prints.
        """
        overlay, locate = self.scene.overlay, self.flow_graph.locate_pixels
        query_on_overlay = overlay[locate(self.region.query_positions(queries))]
        covered = overlay[locate(positions)] & ~query_on_overlay[:, None]
        shots = self._store.shots
        return {
            "in another shot": shots[frames] != shots[np.rint(queries[:, :1]).astype(int)],
            "out of frame": ~inside(positions, self.size),
            "blank frame": np.broadcast_to(self.scene.blank_frames[frames], covered.shape),
            "under a border or logo": covered,
        }

    def predict_trajectories(
        self, queries: np.ndarray, progress: Progress = no_progress
    ) -> tuple[Trajectories, Selection]:
        """Predict smoothed trajectories and the per-frame selection that they are fitted to.

        Positions are in processing pixels, without manual corrections. See `tracks` for the
        arguments and errors.
        """
        points = self._prepare_points(self._check_queries(queries))
        if self._selections is None:
            selected = self._track_with_flow(points, progress)
        else:
            key = points.frames.tobytes() + points.xy.tobytes()
            if key in self._selections:
                progress(len(points.xy))
            else:
                self._selections[key] = self._track_with_flow(points, progress)
            selected = deepcopy(self._selections[key])
        self._combine_with_field(points, selected)
        return self._smooth(points, selected), selected

    def _track_with_flow(self, points: "_Points", progress: Progress) -> Selection:
        """Select among the candidates, re-detect lost points, and apply cutouts and matches."""
        # Fill the cache before the threads start, or each of them would reconstruct the scene.
        self.scene.reconstructions.get_for_frames(np.unique(points.frames))

        def select_batch(rows: slice) -> Selection:
            return self._select(points.subset(rows), progress)

        batch_size = self._compute_batch_size(MAX_CHAIN_STATES, 1 + NUM_NEIGHBORS)
        selected = Selection.concatenate(
            run_in_slices(select_batch, len(points.xy), batch_size, THREAD_BYTES)
        )
        if self.scene.redetector:
            self.scene.redetector.correct(selected, points.frames, points.xy)

        def refine(part: tuple[ObjectTracker, np.ndarray]) -> tuple[np.ndarray, Selection]:
            tracker, rows = part
            return rows, tracker.refine(selected.subset(rows), points.frames[rows], points.xy[rows])

        parts = assign_objects(self.objects, points.frames, points.xy)
        for rows, refined in list(run_tasks(refine, parts, count_threads(THREAD_BYTES))):
            selected.update(rows, np.ones(refined.sigma.shape, bool), refined)
        if self._imported is not None:
            self._imported.correct(selected, points.frames, points.xy)
        return selected

    def _combine_with_field(self, points: "_Points", selected: Selection) -> None:
        """Update the tracks from flow with those of the field, if there is one."""
        if self.field is not None:
            queries = self.region.make_queries(0, points.xy)
            queries[:, 0] = points.frames
            corner = np.array(self.region.corner[::-1])  # rounding can leave the region
            queries[:, 1:] = queries[:, 1:].clip(corner, corner + self.region.extent)
            combine_with_field(selected, self.field.track(queries), self.region)

    def _predict_ellipses(
        self, path: Trajectories, selected: Selection, query_frames: np.ndarray
    ) -> np.ndarray:
        """Predict (N, T, 3) error ellipses: sigma in processing pixels, aspect and correlation."""
        xy, quality = path.at(np.arange(self.num_frames)), selected.quality
        ellipses = np.empty((*xy.shape[:2], 3), np.float32)
        for rows in chunk_slices(len(xy), self._compute_batch_size(MAX_CANDIDATE_POSITIONS, 4)):
            features = compute_error_features(
                xy[rows], selected.xy[rows], quality[:, rows], query_frames[rows], self.frames
            )
            ellipses[rows] = self.network.error_model(features.to(self.device)).cpu().numpy()
        ellipses[..., 0] *= min(self.size) / REFERENCE_SIDE_PX
        return add_disagreement(ellipses, selected.disagreement)

    def _smooth(self, points: "_Points", selected: Selection) -> Trajectories:
        """Fit a smooth trajectory to each point's selected positions."""
        return smooth_positions(
            selected.xy,
            selected.sigma,
            points.frames,
            points.xy,
            self.camera,
            self.settings.smoothing,
            self.timeline.time_based_numbers,
        )

    def _select(self, points: "_Points", progress: Progress = no_progress) -> Selection:
        """Select each point's position among its candidates in every frame."""
        parts = self._generate_candidates(points, progress)
        return Selection.concatenate([self.network.select(*part) for part in parts])

    def _generate_candidates(
        self, points: "_Points", progress: Progress
    ) -> Iterator[_CandidateBatch]:
        """Yield the candidates and their features for consecutive batches of points.

        Chaining takes about half of the time, so it reports half of the progress. The rest is
        reported as the batches are consumed.
        """
        frames, xy, count = points.frames, points.xy, len(points.xy)
        report_chaining, report_scoring = (
            fractional_progress(progress, half) for half in (count // 2, count - count // 2)
        )
        neighbors = find_neighbors(self.flow_graph, self.frames, frames, xy)
        grid = make_node_grid(self.size)[0].reshape(-1, 2)
        # Nearby points share nodes, so each (frame, node) pair is tracked only once.
        nodes, index = np.unique(frames[:, None] * len(grid) + neighbors.index, return_inverse=True)
        neighbors = replace(neighbors, index=index.reshape(count, -1))
        start_frames = np.concatenate([frames, nodes // len(grid)])
        start_xy = np.concatenate([xy, grid[nodes % len(grid)]])
        own_chains, node_chains = chain_flows(
            self.flow_graph, start_frames, start_xy, report_chaining
        ).split(count)
        own_tracks = SourceTracks.from_chains(own_chains, self.camera)
        node_tracks = SourceTracks.from_chains(node_chains, self.camera)
        for rows in chunk_slices(
            count, self._compute_batch_size(MAX_CANDIDATE_POSITIONS, len(SOURCES) + NUM_NEIGHBORS)
        ):
            batch = points.subset(rows)
            candidates = gather_candidates(
                own_tracks.subset(rows),
                node_tracks,
                neighbors.subset(rows),
                batch.frames,
                self.scene.reconstructions,
            )
            yield candidates, compute_candidate_features(candidates, self.frames)
            report_scoring(len(batch.xy) / count)

    def _prepare_points(self, queries: np.ndarray) -> "_Points":
        """Move queries (N, 3) to their nearest frames, along the field or else the flow."""
        frames, xy = np.rint(queries[:, 0]).astype(int), self.region.query_positions(queries)
        between = np.flatnonzero(queries[:, 0] != frames)
        xy[between] = self.flow_graph.advect_to_nearest_frame(queries[between, 0], xy[between])
        if self.field is not None and len(between):
            with torch.no_grad():
                moved = self.field(queries[between, :0:-1], queries[between, 0], frames[between])
            moved_xy = self.region.to_processing(moved.cpu().numpy())
            xy[between] = np.where(np.isfinite(moved_xy), moved_xy, xy[between])
        return _Points(frames, xy)

    def _compute_batch_size(self, max_positions: int, per_frame: int) -> int:
        """Return how many points fit in `max_positions` if each has `per_frame` in every frame."""
        return max(1, min(MAX_POINTS_PER_THREAD, max_positions // (per_frame * self.num_frames)))

    def _check_queries(self, query_points: np.ndarray) -> np.ndarray:
        return check_queries(query_points, self.num_frames, self.region)


@dataclass
class _Points(ArrayRecord):
    """A batch of queries, ready for flow chaining.

    Attributes:
        frames: (N,) query frames.
        xy: (N, 2) query positions in processing pixels.
    """

    frames: np.ndarray
    xy: np.ndarray
