"""`Run`, the facade through which the results in a run folder are read.

`omni.pipeline.loading` opens runs, `omni.pipeline.optimize` computes them, and
`omni.storage.layout` names their files.
"""

import copy
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal
from weakref import WeakSet

import numpy as np
import torch

from omni.config import Config, DataConfig, TrackSource
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.errors import OmniError
from omni.field.loading import LoadedFit
from omni.field.motion import MotionField
from omni.geometry.queries import QueryOrder, check_frames, check_times, convert_queries
from omni.io.flo import Flow
from omni.io.mask_arrays import MaskSource
from omni.io.protection import ProtectedInputs
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order, read_valid_queries
from omni.io.video.source import VideoSource
from omni.pipeline.motion.matches import load_matches
from omni.pipeline.stored import LongTrackReader, open_fit
from omni.pipeline.videos import open_source_video, open_tracked_video
from omni.preprocess.windows import plan_windows
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.runtime.hashing import digest
from omni.runtime.isolation import isolate_methods
from omni.runtime.threads import LockedMemo
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.report import read_report
from omni.storage.settings import resolve_settings
from omni.storage.stage import FIT
from omni.storage.store import Store
from omni.tracking.edits.control_points import ControlPoints
from omni.tracking.edits.corrections import Corrections
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.log import EditLog
from omni.tracking.edits.predictor import CorrectedPredictor
from omni.tracking.edits.reuse import locate_known_tracks
from omni.tracking.edits.saved_queries import NamedQueries
from omni.tracking.factory import PredictorFactory, needs_original_frames
from omni.tracking.grid import Frames, check_stride, make_default_queries, select_grid
from omni.tracking.lost_tracks import warn_about_lost_tracks
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.pixel_flow import iter_pixel_flows
from omni.tracking.refinement.refiner import Refiner
from omni.tracking.visibility.rules import VisibilityRules
from omni.viz.run_preview import describe_run, render_run_html

__all__ = ["Run"]

log = logging.getLogger(__name__)


_VELOCITY_STEP_FRAMES = 0.05
"""Half-width of the central difference that gives velocities."""


@dataclass(frozen=True)
class _View:
    """The steps that a view of a run omits, and the source and edits that it chooses, if any."""

    source: TrackSource | None = None
    refined: bool = True
    edits: tuple[Edit, ...] | None = None
    uses_fit: bool = True

    def restrict(self, config: Config) -> Config:
        """Return the settings of the view, given those of the run."""
        if self.source is not None:
            config = replace(config, output=replace(config.output, source=self.source))
        if not self.refined:
            config = replace(config, tracking=replace(config.tracking, refinement=False))
        return config


@isolate_methods()
class Run:
    """A processed video, in which any point can be tracked.

    Use `omni.optimize` or `omni.load` to get one. A run without a fitted motion field interpolates
    the long tracks alone. If these are missing, the first query locks the folder, and computes and
    stores them. Files are read on first use and cached until `reload` is called.
    A pickle or a copy of a run refers to the same folder, and reads its files again.

    Frame indices count the processed frames from 0. Positions are in pixels of the original video,
    with the center of the top-left pixel at (0.5, 0.5).

    Args:
        folder: Run folder.
        config: Settings of the run.
        device: Compute device (auto, cpu, cuda, cuda:N or mps). Defaults to the one in `config`.
        video: Source video, if it is already open or has moved.

    Attributes:
        folder: Run folder.
        config: Settings of the run.
        saved_config: The settings without those that apply only to a view of the run.
        paths: Locations of the run's files.
        max_threads: The setting `threads`, which applies during each call that is given this run.
    """

    @validate_arguments
    def __init__(
        self,
        folder: Path,
        config: Config,
        device: str | None = None,
        video: VideoSource | None = None,
    ):
        self.folder = folder
        self.paths = RunPaths(folder)
        self._device = config.device if device is None else device
        self._view = _View()
        self._cache = LockedMemo()
        self._family = WeakSet([self])  # the run and its views, which share the cache
        self._configure(config, video, self._read_settings_file())

    def __getstate__(self) -> dict[str, Any]:
        """Leave out what has been loaded, and make the paths valid in any working directory."""
        return vars(self) | {"folder": self.folder.absolute(), "_cache": None, "_family": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Restore a run, whose folder may have changed since it was pickled."""
        vars(self).update(state)
        self._cache = LockedMemo()
        self._family = WeakSet([self])
        self._follow_folder()

    def reload(self) -> None:
        """Read the run again, also for its views, because another command has changed it.

        Raises:
            OmniError: The settings in the folder have changed, and are invalid.
        """
        self._follow_folder()

    def adopt(self, newer: Run) -> None:
        """Take over the settings and the video with which a command has continued this run."""
        self._reset(newer.saved_config, newer._video, newer._settings_file)

    def _follow_folder(self) -> None:
        """Empty the cache, and drop the settings and the video if the folder has other ones."""
        self.paths = RunPaths(self.folder)
        config = self.saved_config
        video = self._video
        settings_file = self._read_settings_file()
        if settings_file not in (None, self._settings_file):
            config = resolve_settings(self.folder)
        if video is not None:
            fingerprint = read_source_record(self.folder).get("fingerprint", video.fingerprint)
            is_replaced = fingerprint != video.fingerprint or config.data != self.saved_config.data
            has_moved = not all(version.is_current() for version in video.versions)
            if is_replaced or has_moved:
                video = None
        self._reset(config, video, settings_file)

    def _reset(
        self, config: Config, video: VideoSource | None, settings_file: bytes | None
    ) -> None:
        self._cache.clear()
        for run in list(self._family):
            run._configure(config, video, settings_file)

    def _configure(
        self, config: Config, video: VideoSource | None, settings_file: bytes | None
    ) -> None:
        self.paths = RunPaths(self.folder)
        self.saved_config = config
        self.config = self._view.restrict(config)
        self.max_threads = config.threads
        self._video = video
        self._settings_file = settings_file

    def _read_settings_file(self) -> bytes | None:
        """Return the contents of `config.yaml`. The settings in use may differ from them."""
        try:
            return self.paths.config.read_bytes()
        except OSError:
            return None

    def _make_view(self, view: _View) -> Run:
        """Return a run with other restrictions that shares this run's cache."""
        run = object.__new__(Run)
        vars(run).update(vars(self))
        run._view = view
        run.config = view.restrict(self.saved_config)
        self._family.add(run)
        return run

    @property
    def device(self) -> torch.device:
        """Device on which the field is fitted and evaluated.

        Raises:
            OmniError: The device is unknown or unavailable.
        """
        return self._cache.get("device", lambda: choose_device(self._device))

    @property
    def store(self) -> Store:
        """Frames, flows and consistency maps."""
        return self._cache.get("store", lambda: self._review(Store.open(self.folder)))

    @store.setter
    def store(self, store: Store) -> None:
        self._cache.put("store", store)

    def use_store(self, store: Store) -> None:
        """Set the `store`, with the warnings of opening it."""
        self.store = self._review(store)

    def _review(self, store: Store) -> Store:
        if self._video is not None and store.spans:  # more may have been finished since
            store = store.shorten(sum(span.stop <= len(self._video) for span in store.spans))
        if store.num_frames < store.total_frames:
            log.warning(
                "%s is finished up to frame %g: using these %d of its %d frames",
                self.folder,
                store.timeline.numbers[-1],
                store.num_frames,
                store.total_frames,
            )
        if self.paths.has_previous:
            log.warning(
                "a command is replacing the results of %s, or was interrupted: using the finished "
                "ones until `omni optimize %s` has completed",
                self.folder,
                self.folder,
            )
        if store.pending - {"cutouts"}:
            log.warning(
                "preprocessing is unfinished (%s): run `omni preprocess %s`",
                ", ".join(sorted(store.pending)),
                self.folder,
            )
        return store

    @property
    def matches(self) -> Tracks | None:
        """The tracks imported from another tracker, if there are any."""
        return self._cache.get("matches", lambda: load_matches(self.folder))

    @property
    def long_tracks(self) -> LongTrackReader:
        """The long tracks, which are computed when they are first read if they are missing."""
        config = replace(self.config, device=self._device)
        return self._cache.get("long_tracks", lambda: LongTrackReader(self.store, config))

    @property
    def fitted(self) -> LoadedFit | None:
        """The field with its number of training steps and its key, or None without a fit."""
        return self._open_fit() if self._view.uses_fit else None

    def _open_fit(self) -> LoadedFit | None:
        path = self.paths.checkpoint
        if self._cache.peek(path) is None and not path.is_file():
            return None
        return self._cache.get(
            path, lambda: open_fit(self.store, self.config, self.device, self.long_tracks)
        )

    @property
    def keys(self) -> dict[str, str]:
        """The keys of the stored results by stage, from which those of the outputs follow."""
        fit = self.fitted
        key = "" if fit is None else fit.key if fit.finished else digest(fit.key, fit.step)
        return self.store.keys | {FIT.name: key}

    def _list_windows(self) -> Sequence[range]:
        """Return the frames of each window, which an earlier release may have planned otherwise."""
        if self.long_tracks.are_earlier and (fit := self._open_fit()) and fit.finished:
            return fit.field.window_fields.windows.spans
        return plan_windows(self.store, self.config)

    def _get_track_reader(self) -> Callable[[range], LongTracks]:
        return self.long_tracks.read

    @property
    def field(self) -> MotionField:
        """The fitted field, which maps points between any two times and renders color and depth.

        Manual corrections do not affect it.

        Raises:
            OmniError: The run has no fit.

        Examples:
            >>> moved = run.field([[95, 103]], source=0, target=12.5)  # doctest: +SKIP
        """
        if self.fitted is None:
            raise OmniError(
                f"{self.folder} has no fitted field: run `omni fit {self.folder}` first"
            )
        return self.fitted.field

    @property
    def optional_field(self) -> MotionField | None:
        """The `field`, or None if the run has no fit."""
        return None if self.fitted is None else self.fitted.field

    @property
    def scene(self) -> SceneAnalysis:
        """Properties of the video: its flow graph, camera motion, overlays and blank frames."""
        return self._cache.get("scene", lambda: SceneAnalysis(self.store))

    @property
    def visibility_rules(self) -> VisibilityRules:
        """The rules that decide the visibility of a position, whichever tracker has found it."""

        def make_rules() -> VisibilityRules:
            matches = self.matches if self.config.tracking.imported_tracks else None
            return VisibilityRules(self.scene, matches, self.device)

        return self._cache.get("rules", make_rules)

    @property
    def edits(self) -> EditLog:
        """The manual corrections, which apply to everything that is read from the run."""
        return EditLog(self.folder, self._list_frames())

    def _list_frames(self) -> RunFrames | None:
        # An open run counts the frames that it has loaded, even if the folder has other ones now.
        store = self._cache.peek("store")
        return store and self._cache.get("frames", lambda: RunFrames.from_manifest(store.manifest))

    @property
    def corrections(self) -> Corrections:
        """The manual edits that currently apply to tracks.

        Raises:
            OmniError: The file of the edits is damaged.
        """
        return Corrections(self.edits.track_edits if self._view.edits is None else self._view.edits)

    def control_points(self) -> ControlPoints:
        """Return the pinned tracks as control points for warps, in processing pixels."""
        # Building the predictor opens the video, which only pins need.
        has_pins = any(edit.kind == "pin" for edit in self.corrections.edits)
        pinned = self.predictor.track_pinned() if has_pins else []
        return ControlPoints.from_pinned(pinned, self.store.region, self.store.num_frames)

    @property
    def predictor(self) -> CorrectedPredictor:
        """The track predictor, with the current corrections applied."""
        field = self.optional_field
        edits = self.corrections.edits

        def build() -> CorrectedPredictor:
            sparse = self.get_predictor_factory().build(self.config, field)
            # The copy has an empty cache, so that the predictor does not refer to itself.
            reopen = partial(getattr, copy.copy(self), "predictor")
            misses = needs_original_frames(self.config, field is not None) and not sparse.is_refined
            variant = self.device.type, self.long_tracks.are_earlier
            stored, cache = locate_known_tracks(
                self.folder, self.keys, self.config, misses, variant
            )
            return CorrectedPredictor(sparse, reopen=reopen, stored=stored, cache=cache)

        key = self.config.output.source, field, self.config.tracking
        return self._cache.get(key, build).with_corrections(edits)

    def get_predictor_factory(self) -> PredictorFactory:
        """Return the factory behind `predictor`, which also accepts other settings and fields."""

        def make_factory() -> PredictorFactory:
            return PredictorFactory(
                scene=self.scene,
                spans=self._list_windows(),
                read_long_tracks=self._get_track_reader(),
                original_frames=self.original_frames,
                rules=self.visibility_rules,
                device=self.device,
                # The path is absolute because tracks can outlive the working directory.
                output_guard=ProtectedInputs(run=self.folder.absolute()).check_output,
            )

        return self._cache.get("factory", make_factory)

    def load_refiner(self) -> Refiner | None:
        """Open the video and return its refiner, or None if this run's tracks are not refined."""
        return self.get_predictor_factory().load_refiner(self.config, self.optional_field)

    @property
    def original_frames(self) -> OriginalFrames:
        """The frames in which tracks are refined. Each is decoded when a query first needs it."""
        opener = partial(
            _open_stored_video, self.folder.absolute(), self.store, self.config.data, self._video
        )
        return self._cache.get("originals", lambda: OriginalFrames(opener, self.store.region))

    @original_frames.setter
    def original_frames(self, frames: OriginalFrames) -> None:
        self._cache.put("originals", frames)

    def with_source(self, source: TrackSource | Literal["auto"]) -> Run:
        """Return a view of this run whose tracks come from the given source.

        Args:
            source: "field" for the fitted field alone, "fused" for its combination with the long
                tracks, or "auto" for the setting `output.source`.

        Raises:
            OmniError: The source is unknown, or it is "field" and the run has no fit.

        Examples:
            >>> dense = run.with_source("field").dense(frame=0, stride=4)  # doctest: +SKIP
        """
        if source not in ("auto", "fused", "field"):
            raise OmniError(f"unknown track source {source!r}: use auto, fused or field")
        if source == "field" and not self.fitted:
            raise OmniError(
                f"{self.folder} has no fitted field: run `omni fit {self.folder}` first, or use "
                "--source fused"
            )
        if source == "auto" or source == self.config.output.source:
            return self
        return self._make_view(replace(self._view, source=source))

    def uncorrected(self) -> Run:
        """Return a view of this run without manual corrections."""
        if self._view.edits == ():
            return self
        return self._make_view(replace(self._view, edits=()))

    def freeze_edits(self, queries: NamedQueries | None = None, warn: bool = False) -> Run:
        """Return a view of this run that keeps the current corrections while others are made.

        Args:
            queries: Points that each get the corrections of the track with their name.
            warn: Whether to call `EditLog.warn_about_unusual_edits`.
        """
        if self._view.edits is not None:
            return self
        edit_log = EditLog(self.folder, self._list_frames(), queries)
        if warn:
            edit_log.warn_about_unusual_edits()
        return self._make_view(replace(self._view, edits=edit_log.track_edits))

    def unrefined(self) -> Run:
        """Return a view of this run whose tracks are not refined, and need no video."""
        return self._make_view(replace(self._view, refined=False))

    def without_fit(self) -> Run:
        """Return a view of this run whose tracks come from the long tracks alone."""
        return self._make_view(replace(self._view, uses_fit=False))

    def __repr__(self) -> str:
        """Describe the run in one line."""
        return f"<{describe_run(self.store)}>"

    def _repr_html_(self) -> str:
        """Render a preview for Jupyter."""
        return render_run_html(self.store)

    @property
    def report(self) -> dict[str, Any]:
        """Contents of `report.json`."""
        return read_report(self.folder)

    @validate_arguments
    def find_objects(self, required: bool = False) -> np.ndarray | None:
        """Return the labels (T, h, w) of the run's objects, at the processing size.

        Those that tracking has done without are segmented first, and stored. No track changes.

        Args:
            required: Whether to segment them even with `objects.provider=none`, and to raise an
                error if that fails. Otherwise, the result has those that are known, or is None.

        Raises:
            OmniError: They are required, but SAM 2 is unavailable, or the run is in use or not
                writable.
        """
        from omni.pipeline.labeling import complete_objects  # which queries can do without

        complete_objects(self.store, self.config, str(self.device), required)
        return self.store.labels

    @validate_arguments
    def queries(
        self, points: Queries = None, *, stride: int | None = None, order: QueryOrder = "tyx"
    ) -> np.ndarray:
        """Load query points, or make the default grid.

        Args:
            points: (N, 3) queries or a file of queries. None selects a grid in the frame
                `output.frame`, plus one in the middle of every other long shot.
            stride: Grid spacing in pixels. Defaults to the setting `output.grid`.
            order: Convention of the queries; see `tracks`.

        Returns:
            (N, 3) queries (t, y, x).

        Raises:
            OmniError: The file is unreadable, or has a point outside the video.
        """
        check_stride(stride)
        if (points := apply_order(points, order)) is not None:
            if isinstance(points, np.ndarray):
                return points
            return read_valid_queries(points, self.store.timeline, self.store.region, self.store)[0]
        return make_default_queries(self.store, self.config.output, stride)

    @validate_arguments
    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        *,
        source: TrackSource | Literal["auto"] = "auto",
        order: QueryOrder = "tyx",
    ) -> Tracks:
        """Track points forward and backward from their query times.

        Logs a warning with the tracks whose appearance contradicts their query.

        Args:
            query_points: (N, 3) or (1, N, 3) queries in pixels of the original video.
            times: (T,) times in frames, which may be fractional. Defaults to every frame.
            source: Source of the tracks; see `with_source`.
            order: "tyx" for queries (t, y, x), or "txy" for CoTracker's (t, x, y) with pixel
                centers at integers. It does not affect the result; see `Tracks.to_torch`.

        Raises:
            OmniError: A query or time is outside the video, or the source is unavailable.
        """
        predictor = self.with_source(source).predictor
        tracks = predictor.tracks(convert_queries(query_points, order), times)
        warn_about_lost_tracks(tracks, self.scene)
        return tracks

    @validate_arguments
    def dense(
        self,
        frame: Frames = None,
        *,
        stride: int = 1,
        exact: bool = False,
        every: int | None = None,
        masks: MaskSource = None,
        label: int | None = None,
    ) -> Tracks:
        """Track the pixels of one or more frames through the video.

        For results that do not fit in memory, use `omni.export` with `dense=True`.

        Args:
            frame: Index or indices of the frames whose pixels are tracked. Defaults to the setting
                `output.frame` or, if that frame has no mask in `masks`, to the first that has.
            stride: Spacing of the tracked pixels.
            exact: Whether to track every pixel as a sparse query, instead of interpolating where
                the motion is smooth. This is slower.
            every: Also track the pixels of every k-th frame after `frame`.
            masks: Track only the pixels within these masks: a file or folder, a (T, H, W) array, or
                (H, W) arrays by frame index. One (H, W) array, or one image without a frame number
                in its name, applies to every frame.
            label: Track only the pixels with this label in `masks` or, without them, in the run's
                objects.

        Returns:
            One track per selected pixel, frame by frame in row-major order. `Tracks.to_images`
            arranges those of one frame as images.

        Raises:
            OmniError: A frame is outside the video or has no mask, a step is not positive, no pixel
                is selected, or the result would not fit in memory.
        """
        first = self.config.output.frame
        if label is not None and masks is None:
            self.find_objects()
        grid = select_grid(
            self.store, lambda: self.video, stride, frame, first, every, masks, label
        )
        queries = np.concatenate([points for _, points in grid])
        return self.pixel_predictor(stride, exact=exact).tracks(queries)

    @validate_arguments
    def flow(self, source: float, target: float, *, exact: bool = False) -> Flow:
        """Compute the flow and visibility between any two frames, at the video's resolution.

        Args:
            source: Index of the frame whose pixels are tracked.
            target: Index of any other frame, which may be fractional.
            exact: Whether to track every pixel as a sparse query; see `dense`.

        Raises:
            OmniError: A frame is outside the video.

        Examples:
            >>> flow, visible = run.flow(0, 20)  # doctest: +SKIP
            >>> run.flow(20, 0).save("backward.flo")  # doctest: +SKIP
        """
        check_frames([source, target], self.store.num_frames)
        predictor = self.pixel_predictor(1, exact=exact)
        (flow,) = iter_pixel_flows(predictor, self.store.region, source, [target])
        return flow

    @validate_arguments
    def pixel_predictor(self, stride: int = 1, *, exact: bool = False) -> CorrectedPredictor:
        """Return the fastest predictor for points of `Region.grid_queries(frame, stride)`.

        Args:
            stride: Spacing of the grid in original pixels.
            exact: Whether to track every point as a sparse query, regardless of speed.

        Raises:
            OmniError: The stride is not positive.
        """
        check_stride(stride)
        predictor = self.predictor
        dense = predictor.uncorrected
        if not exact:
            dense = self.get_predictor_factory().build(self.config, self.optional_field, stride)
        reopen = partial(Run.pixel_predictor, copy.copy(self), stride, exact=exact)
        return predictor.with_grid_predictor(dense, reopen)

    @property
    def video(self) -> VideoSource:
        """The source video.

        Raises:
            OmniError: The video has moved or its contents have changed.
        """
        store = self._cache.peek("store")
        if store and self._video is None and self._cache.peek("video") is None:
            _check_same_frames(self.folder, store)
        video = self._video or self._cache.get("video", lambda: open_source_video(self.folder))
        return _limit_frames(video, store) if store else video

    @validate_arguments
    def velocity(
        self, query_points: np.ndarray, times: np.ndarray, *, order: QueryOrder = "tyx"
    ) -> np.ndarray:
        """Compute the velocities of tracked points, by central differences within the video.

        Args:
            query_points: (N, 3) queries (t, y, x).
            times: (T,) times in frames, which may be fractional.
            order: Convention of the queries; see `tracks`.

        Returns:
            (N, T, 2) velocities (x, y) in pixels per frame.
        """
        times = check_times(times, self.store.num_frames)
        before = np.maximum(times - _VELOCITY_STEP_FRAMES, 0)
        after = np.minimum(times + _VELOCITY_STEP_FRAMES, self.store.num_frames - 1)
        queries = convert_queries(query_points, order)
        path = self.predictor.tracks(queries, np.concatenate([before, after])).tracks
        start, end = np.split(path, 2, axis=1)
        return (end - start) / (after - before)[:, None].astype(np.float32)

    @validate_arguments
    def at(
        self, time: float, query_points: np.ndarray | None = None, *, order: QueryOrder = "tyx"
    ) -> Tracks:
        """Locate points at a single time.

        Args:
            time: Time in frames, which may be fractional.
            query_points: (N, 3) queries (t, y, x). Defaults to the grid of `queries`.
            order: Convention of the queries; see `tracks`.

        Returns:
            Tracks of length 1.
        """
        return self.predictor.tracks(self.queries(query_points, order=order), np.array([time]))


def _open_stored_video(
    folder: Path, store: Store, data: DataConfig, video: VideoSource | None
) -> VideoSource:
    """Call `open_tracked_video`, provided that it gives the frames of an open store."""
    _check_same_frames(folder, store)
    return _limit_frames(open_tracked_video(folder, data, video, store), store)


def _limit_frames(video: VideoSource, store: Store) -> VideoSource:
    """Leave out the frames of a long video that were unfinished when its store was opened."""
    is_longer = store.spans and len(video) > store.num_frames
    return replace(video, frames=video.frames[: store.num_frames]) if is_longer else video


def _check_same_frames(folder: Path, store: Store) -> None:
    """Raise `OmniError` if a run folder has been given other frames since its store was opened."""
    opened = store.manifest.get("source", {}).get("fingerprint")
    if read_source_record(folder).get("fingerprint", opened) != opened:
        raise OmniError(f"another command has changed the frames of {folder}: call `run.reload()`")
