"""The steps of a query. Start reading at `QuerySteps.track`, which lists them in order.

A video is divided into windows. A query starts in the one that contains it, its home, and is handed
over from there to the others, forward and backward in time:

    start, find_small_objects -> track -> hand_over -> track -> hand_over -> track ...

`omni.tracking.schedule` makes these calls, and skips `track` in windows without a requested time.

To add a step, write a function that takes a `TrackEstimate` and returns a new one, and call it in
`QuerySteps.track`. Sparse tracks, dense tracks and pins then all pass through it. Its result for a
position must depend neither on the other queries nor on the other requested times, because the
scheduler divides both freely. If it needs data of the run, add an attribute to `QuerySteps` and set
it in `omni.tracking.factory`. If it needs data per query, add a field to `Points` and set it in
`start`.

A step that proposes positions comes before step 4, and declares a source in
`omni.correspondences.sources`. One that only doubts them is a check: it adds to `Checks` in step 4
and to `list_features`, and leaves sigma and confidence to the error model.

The origin of a query is its position in the nearest frame. A pin is a position that the user has
set, which is tracked like a query. For exits and pursuits, see `omni.tracking.points`.

Shapes: N queries, F frames, M times. Positions are in processing pixels, those of `store.frames`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import torch
from torch import Tensor

from omni.config import TrackingConfig
from omni.correspondences.interface import AGREEMENT_RADIUS_PX
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.runtime.threads import chunk_slices
from omni.storage.store import Store
from omni.tracking.ambiguity import AmbiguityCheck
from omni.tracking.errors.details import check_details
from omni.tracking.errors.evidence import Checks, Evidence
from omni.tracking.errors.model import load_error_model
from omni.tracking.errors.patches import PatchComparison, compare_patches
from omni.tracking.errors.rivals import Rivals
from omni.tracking.errors.verdict import judge_tracks
from omni.tracking.extrapolation import TextureSupport
from omni.tracking.interface import Located, Origins, SourceEvidence, TrackEstimate, WindowTracker
from omni.tracking.points import Exit, Points
from omni.tracking.refinement.refiner import (
    TYPICAL_ERROR,
    AlignmentEvidence,
    Refinement,
    Refiner,
    Templates,
    list_waypoints,
)
from omni.tracking.resampling import Resampler
from omni.tracking.small_objects.silhouettes import Silhouette
from omni.tracking.small_objects.tracker import SmallObjectTracker
from omni.tracking.strays import StrayReturn
from omni.tracking.visibility.rules import VisibilityRules, measure_elapsed

__all__ = ["QuerySteps"]

JUDGED_POSITIONS = {"cpu": 2**13, "cuda": 2**18, "mps": 2**18}
"""Positions that are compared or judged at once, by device type. Each takes about 1 kB."""


@dataclass(frozen=True)
class QuerySteps[TrackerState: ArrayRecord]:
    """Tracks as many queries as fit in memory, through one window at a time.

    Its methods may be called from several threads at once, and again after running out of memory.

    Attributes:
        store: The preprocessed video.
        settings: Switches of the checks.
        tracker: Locates the queries by the long tracks, the field, or both.
        texture_support: Parts of each frame in which motion can be measured.
        ambiguity: Compares the possible motions in the other parts.
        rivals: Finds the other answers that the video allows.
        refiner: Aligns patches in the original frames. None if refinement is off or the video is
            missing.
        small_objects: Tracks the objects that optical flow misses. None if that is off, or without
            a refiner.
        rules: Checks masks and colors, and hides what cannot be observed.
        strays: Moves lost points back to their objects. None without labels, or if that is off.
    """

    store: Store
    settings: TrackingConfig
    tracker: WindowTracker[TrackerState]
    texture_support: TextureSupport
    ambiguity: AmbiguityCheck
    rivals: Rivals
    refiner: Refiner | None
    small_objects: SmallObjectTracker | None
    rules: VisibilityRules
    strays: StrayReturn | None = None

    def track(
        self, points: Points[TrackerState], window: int, times: np.ndarray, check_appearance: bool
    ) -> TrackEstimate:
        """Track points to some times of the window that they have reached.

        Args:
            points: Result of `start` or `hand_over`. Their exits and pursuits advance in place.
            window: Index of the window.
            times: (M,) times in frames, which may be fractional and in any order.
            check_appearance: Whether to reject positions by their colors. It is off in
                auxiliary passes, such as those for pins and handovers.

        Returns:
            Tracks (N, M). Dense tracks are interpolated between them, and manual corrections apply
            last.
        """
        span = self.tracker.windows.spans[window]
        resampler = Resampler(span, times, self.tracker.device)
        frames = resampler.frames  # steps 1 to 5 know only whole frames

        # 1 to 4. Find the positions, and the evidence about them.
        evidence = self.gather_evidence(points, window, frames, check_appearance)

        # 5. Turn it into sigma and visibility, and keep the hidden points with their objects.
        judge = partial(judge_tracks, load_error_model(self.tracker.device), size=self.store.size)
        tracks = evidence.map_batches(judge, self._count_batch_rows(frames))
        if self.strays is not None:
            tracks = self.strays.apply(points.origins, frames, tracks)

        # 6. Interpolate the times between frames.
        tracks = resampler.resample(tracks)
        tracks = _pass_through_queries(points, times, tracks)

        # 7. Hide the positions that cannot be observed, such as those outside the frame.
        return self.rules.apply(points.origins, times, tracks)

    def gather_evidence(
        self, points: Points[TrackerState], window: int, frames: np.ndarray, check_appearance: bool
    ) -> Evidence:
        """Take points through the steps 1 to 4 of `track`, in ascending frames (F,)."""
        span = self.tracker.windows.spans[window]
        origins = points.origins

        # 1. Locate the points by the long tracks and the field.
        route = self._plan_route(points, span, frames)
        located = self.tracker.track(points.state, window, route)
        sources = located.evidence.select_times(self._find_columns(frames, among=route))

        # 2. Align the patch of each query in the original frames.
        tracks, alignment, last_templates = self._refine(points, located, route, frames)

        # 3. Measure the small objects under the points, and combine that with their tracks.
        tracks = self._track_small_objects(points, window, frames, tracks)
        _record_exits(points, span, frames, last_templates)
        has_silhouette = np.zeros(len(points), bool)
        if points.pursuits is not None:
            has_silhouette = points.pursuits.forward.astype(bool)
        if has_silhouette.any():  # where it replaces the track, the evidence about that is void
            is_kept = ~has_trait(tracks.source[..., 0], Trait.LOCAL)
            sources = SourceEvidence(*(is_kept * values for values in vars(sources).values()))
            alignment = AlignmentEvidence(
                *(is_kept * values for values in vars(alignment).values())
            )

        # 4. Check the positions, and compare them with their queries and with the other answers.
        checks = self._run_checks(points, span, frames, tracks, check_appearance)
        return Evidence(
            tracks=tracks,
            query_xy=origins.xy,
            has_silhouette=self._upload(has_silhouette),
            texture=points.extrapolation,
            departures=points.departures,
            rivals=self.rivals.measure(origins, points.departures, span, frames, tracks.xy),
            sources=sources,
            alignment=alignment,
            patches=self._compare_patches(points, window, frames, tracks, checks.is_excused),
            checks=checks,
        )

    def start(self, xy: Tensor, times: np.ndarray, home: int) -> Points[TrackerState]:
        """Prepare queries for `track` in their home window.

        Args:
            xy: (N, 2) positions in the frames that are nearest to the queries. For a query between
                two frames, `omni.tracking.subframe` finds that position.
            times: (N,) times of the queries, in frames.
            home: Index of the window that contains them.
        """
        frames = np.rint(times).astype(int)
        origins = Origins(torch.from_numpy(times).to(xy.device), xy)
        extrapolation = self.texture_support.measure(frames, xy)
        state = self.tracker.start(home, xy, frames, extrapolation.is_plain)

        def locate(rows: np.ndarray, t: int) -> TrackEstimate:
            return self.tracker.track(state.subset(self._upload(rows)), home, np.array([t])).tracks

        return Points(
            origins=origins,
            miss=torch.zeros_like(xy),
            origin_sigma=torch.zeros_like(xy[:, 0]),
            extrapolation=extrapolation,
            colors=self.rules.colors.describe_queries(origins.frame, xy),
            departures=self.rivals.start(origins, self.tracker.windows.spans[home], locate),
            state=state,
            forward_exit=Exit.make_pending(origins),
            backward_exit=Exit.make_pending(origins),
        )

    def find_small_objects(
        self,
        points: Points[TrackerState],
        silhouettes: Sequence[Silhouette | None] | None = None,
    ) -> Points[TrackerState]:
        """Attach the small objects under started points, which step 3 of `track` then tracks.

        Args:
            points: Result of `start`.
            silhouettes: The object under each point, or None for a point without one. By default,
                the objects are detected.
        """
        if self.small_objects is None:
            return points
        frames = points.origins.frame.cpu().numpy()
        pursuits = self.small_objects.start(frames, points.origins.xy, silhouettes)
        return replace(points, pursuits=pursuits)

    def hand_over(
        self, points: Points[TrackerState], window: int, successor: int
    ) -> Points[TrackerState]:
        """Prepare the points of a window for `track` in the next one, in either direction."""
        entry_templates = None
        if self.refiner is not None:
            entry_templates = self._reach_exit(points, window, is_forward=successor > window)
        return replace(
            points,
            state=self.tracker.hand_over(points.state, window, successor),
            forward_exit=Exit.make_pending(points.origins),
            backward_exit=Exit.make_pending(points.origins),
            entry_templates=entry_templates,
        )

    def report_lost(self, queries: np.ndarray, times: np.ndarray) -> TrackEstimate:
        """Replace `track` at times that no window leads to, such as those of another shot.

        Args:
            queries: (N, 3) queries (t, y, x) in original pixels.
            times: (M,) times in frames.

        Returns:
            Lost tracks (N, M) that stay at their queries, and of whose errors nothing is known.
        """
        origins = self.rules.locate_origins(queries)
        zeros = origins.xy.new_zeros(len(queries), len(times))
        xy = origins.xy[:, None] + zeros[..., None]
        tracks = TrackEstimate.from_positions(xy, visibility=zeros, sigma=zeros + torch.inf)
        tracks.lost.fill_(True)
        return self.rules.apply(origins, times, tracks)

    def _plan_route(
        self, points: Points[TrackerState], span: range, frames: np.ndarray
    ) -> np.ndarray:
        """Return ascending frames (F,) with the waypoints that refinement passes on its way there.

        Waypoints are the fixed frames at which refinement updates its templates.
        """
        if self.refiner is None:
            return frames
        templates = points.entry_templates
        entries = points.origins.frame if templates is None else templates.waypoint
        ends = np.concatenate([frames, entries.cpu().numpy()]).clip(span[0], span[-1])
        return np.union1d(frames, list_waypoints(ends.min(), ends.max()))

    def _refine(
        self,
        points: Points[TrackerState],
        located: Located,
        route: np.ndarray,
        frames: np.ndarray,
    ) -> Refinement:
        """Refine tracks in the frames of a route, and keep only its requested frames (F,)."""
        tracks = located.tracks
        if self.refiner is None:
            return Refinement(tracks, AlignmentEvidence.make_empty(tracks), templates={})
        at_queries = Templates.at_queries(points.origins.frame, points.origins.xy)
        latest = at_queries if points.entry_templates is None else points.entry_templates

        # The field smooths faint motion, so the search must reach back to the long tracks.
        pull = located.evidence.field_distance.clamp(max=AGREEMENT_RADIUS_PX * self._scale)
        pull *= has_trait(tracks.source[..., 0], Trait.IN_VOLUME)
        prior = replace(tracks, sigma=tracks.sigma.hypot(pull / TYPICAL_ERROR))
        refined, evidence, templates = self.refiner.refine(at_queries, latest, route, prior)
        tracks = replace(refined, sigma=refined.sigma.minimum(tracks.sigma.hypot(evidence.shift)))

        columns = self._find_columns(frames, among=route)
        return Refinement(tracks.select_times(columns), evidence.select_times(columns), templates)

    def _track_small_objects(
        self, points: Points[TrackerState], window: int, frames: np.ndarray, tracks: TrackEstimate
    ) -> TrackEstimate:
        """Advance the pursuits of points past frames (F,), and correct their refined tracks."""
        if self.small_objects is None or points.pursuits is None:
            return tracks
        span = self.tracker.windows.spans[window]

        def get_refined_tracks(rows: np.ndarray, needed: np.ndarray) -> TrackEstimate:
            if np.isin(needed, frames).all():
                return tracks.subset(rows).select_times(self._find_columns(needed, among=frames))
            # A pursuit examines every frame, so repeat steps 1 and 2 in those not requested.
            pursued = points.subset(rows)
            route = self._plan_route(pursued, span, needed)
            located = self.tracker.track(pursued.state, window, route)
            return self._refine(pursued, located, route, needed).tracks

        self.small_objects.advance(points.pursuits, span, frames, get_refined_tracks)
        return self.small_objects.apply(points.pursuits, frames, tracks)

    def _run_checks(
        self,
        points: Points[TrackerState],
        span: range,
        frames: np.ndarray,
        tracks: TrackEstimate,
        check_appearance: bool,
    ) -> Checks:
        """Return the results of the checks on tracks in frames (F,) of a window."""
        origins = points.origins
        settings = self.settings
        checks = Checks.make_empty(tracks)
        checks.ambiguity = self.ambiguity.measure(
            origins, points.extrapolation, span, frames, tracks
        )
        if settings.membership:
            checks.is_off_object = self.rules.check_membership(origins, frames, tracks)
        if not (check_appearance and settings.color_check):
            checks.is_excused.fill_(True)
        else:
            # The model does not know that another tracker can confirm a change of appearance.
            checks.is_excused = self.rules.find_confirmed(origins, frames, tracks.xy)
            checks.is_excused |= has_trait(tracks.source[..., 0], Trait.EXTERNAL)
            if self.refiner is not None:
                checks.is_missing = check_details(
                    self.refiner.frames,
                    self.rules.colors,
                    origins.frame,
                    origins.xy,
                    frames,
                    tracks,
                )
        return checks

    def _compare_patches(
        self,
        points: Points[TrackerState],
        window: int,
        frames: np.ndarray,
        tracks: TrackEstimate,
        is_excused: Tensor,
    ) -> PatchComparison:
        """Compare tracks in frames (F,) with their queries; see `Checks` for `is_excused`."""
        video, first = self.tracker.get_video(window), self.tracker.windows.spans[window].start
        compare = partial(compare_patches, self.rules.colors, video, first, frames)
        tested = tracks.unverified & ~tracks.lost & ~is_excused
        tested &= self.rules.is_observable(points.origins, frames, tracks.xy)
        return PatchComparison.concatenate(
            [
                compare(points.colors.subset(rows), tracks.subset(rows), tested[rows])
                for rows in chunk_slices(len(points), self._count_batch_rows(frames))
            ]
        )

    def _count_batch_rows(self, frames: np.ndarray) -> int:
        return max(1, JUDGED_POSITIONS[self.tracker.device.type] // len(frames))

    def _reach_exit(self, points: Points[TrackerState], window: int, is_forward: bool) -> Templates:
        """Track points to an end of a window unless that is done, and return their templates."""
        window_exit = points.forward_exit if is_forward else points.backward_exit
        if not window_exit.is_reached.all():
            span = self.tracker.windows.spans[window]
            end = span[-1] if is_forward else span[0]
            self.gather_evidence(points, window, np.array([end]), check_appearance=False)
        return window_exit.templates

    def _find_columns(self, frames: np.ndarray, among: np.ndarray) -> Tensor:
        """Return the indices (F,) of frames (F,) within a longer, ascending list of frames."""
        return self._upload(among.searchsorted(frames))

    def _upload(self, values: np.ndarray) -> Tensor:
        return torch.from_numpy(values).to(self.tracker.device)

    @property
    def _scale(self) -> float:
        return tolerance_scale(self.store.size)


def _record_exits[TrackerState: ArrayRecord](
    points: Points[TrackerState], span: range, frames: np.ndarray, templates: dict[int, Templates]
) -> None:
    """Keep the templates, given by direction, at the ends of the window that frames (F,) reach."""
    if not templates:  # without refinement
        return
    if frames[-1] == span[-1]:
        points.forward_exit.record(templates[1])
    if frames[0] == span[0]:
        points.backward_exit.record(templates[-1])


def _pass_through_queries[TrackerState: ArrayRecord](
    points: Points[TrackerState], times: np.ndarray, tracks: TrackEstimate
) -> TrackEstimate:
    """Make tracks at times (M,) exact at queries between frames, instead of at their origins."""
    origins = points.origins
    elapsed = measure_elapsed(origins.time, times)

    # The correction fades within one frame of the query.
    weight = (1 - elapsed).clamp(min=0)
    xy = tracks.xy + weight[..., None] * points.miss[:, None]

    # The whole track inherits the error of its origin, but sigma falls to 0 toward the query.
    sigma = tracks.sigma.hypot(points.origin_sigma[:, None])
    time_to_origin = (origins.time - origins.frame).abs() * (points.origin_sigma > 0)
    ramp = time_to_origin[:, None]
    sigma = torch.where(elapsed >= ramp, sigma, sigma * elapsed / ramp)
    return replace(tracks, xy=xy, sigma=sigma)
