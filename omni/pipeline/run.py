"""`Run`, the facade through which the results in a run folder are read.

`omni.pipeline.loading` opens runs, `omni.pipeline.stages` computes them, and `omni.storage.layout`
names their files.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import numpy as np
import torch

from omni.config import Config, TrackSource, to_yaml
from omni.core.tracks import QueryOrder, convert_queries
from omni.editing.consensus import track_anchors
from omni.editing.inpainting import InpaintedFrame
from omni.editing.motion_models import MotionModel
from omni.editing.painting import Painter, PaintLayer, extract_paint_layers
from omni.editing.propagation import MaskPropagator
from omni.editing.transforms import Transforms
from omni.editing.warper import Warper
from omni.errors import OmniError
from omni.field.motion import MotionField
from omni.io.flo import Flow
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order, read_queries
from omni.io.video.source import VideoSource
from omni.pipeline.checks import (
    Masks,
    MaskSource,
    check_frames,
    check_label,
    check_paint_images,
    check_stride,
    check_transforms,
    prepare_masks,
)
from omni.pipeline.display import describe_run, render_run_html
from omni.pipeline.edit_log import EditLog, check_edits
from omni.pipeline.grid import Frames, make_default_queries, select_grid
from omni.pipeline.inputs import open_source_video
from omni.pipeline.mask_tracking import make_propagator, propagate_labels
from omni.pipeline.pixel_flow import compute_flows
from omni.pipeline.protection import ProtectedInputs
from omni.pipeline.rendering import render_inpainted, render_painted, render_stabilized
from omni.pipeline.shadows import add_shadows
from omni.pipeline.stabilization import SceneTracks, estimate_transforms, track_scene
from omni.pipeline.state import RunState
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.runtime.files import write_atomic
from omni.storage.layout import RunPaths
from omni.storage.report import read_report
from omni.storage.store import Store
from omni.tracking.dense import DenseTracker
from omni.tracking.explanation import Explanation
from omni.tracking.field_tracker import FieldTracker
from omni.tracking.predictor import SelectionCache, TrackPredictor

if TYPE_CHECKING:  # Importing the feature extractor takes seconds.
    from omni.preprocess.descriptors import FeatureExtractor

__all__ = ["Run"]


_Value = TypeVar("_Value")


class Run:
    """A processed video, from which any point can be tracked and edits can be rendered.

    Use `omni.optimize` or `omni.load` to get one. A run without a fitted motion field tracks with
    optical flow alone. Files are read on first use and cached until `reload` is called.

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
        saved_config: The settings without those that apply only to this view or command.
        paths: Locations of the run's files.
        state: Status of the run's stages.
        edits: Manual corrections, which apply to everything that is read from the run.
    """

    @validate_arguments
    def __init__(
        self,
        folder: Path,
        config: Config,
        device: str | None = None,
        video: VideoSource | None = None,
    ):
        self.folder, self.config, self.edits = folder, config, EditLog(folder)
        self.paths, self.saved_config = RunPaths(folder), config
        self.state = RunState(self.paths, config, video)
        self._device = config.device if device is None else device
        self._corrected = self._uses_fit = True
        self._cache: dict[object, object] = {}
        self._selections: SelectionCache | None = None

    def _cached(self, key: object, compute: Callable[[], _Value]) -> _Value:
        if key not in self._cache:
            self._cache[key] = compute()
        return cast(_Value, self._cache[key])

    def _make_view(self, config: Config, corrected: bool = True, uses_fit: bool = True) -> "Run":
        """Return a restricted view that shares this run's cache."""
        view = Run(self.folder, config, self._device, self.state.video)
        view.saved_config = self.saved_config
        view._corrected, view._uses_fit = corrected and self._corrected, uses_fit and self._uses_fit
        view._cache, view._selections = self._cache, self._selections
        return view

    def reload(self) -> None:
        """Discard everything cached by this run and its views, after its files have changed."""
        self._cache.clear()

    @property
    def device(self) -> torch.device:
        """Device on which the field is fitted and evaluated.

        Raises:
            OmniError: The device is unknown or unavailable.
        """
        return self._cached("device", lambda: choose_device(self._device))

    @property
    def store(self) -> Store:
        """Frames, flows and consistency maps."""
        return self._cached("store", self.state.open_store)

    @property
    def checkpoint(self) -> Path:
        """Path of the active checkpoint, which may not exist yet.

        This is `refit/checkpoint.pt` if corrections are enabled and every pin (manually set
        position) used for the refit is still active, and `checkpoint.pt` otherwise.
        """
        pins = EditLog(self.paths.refit).active if self._corrected else []
        use_refit = pins and set(pins) <= set(self.edits.active)
        return (RunPaths(self.paths.refit) if use_refit else self.paths).checkpoint

    @property
    def fitted(self) -> tuple[MotionField, int] | None:
        """The field and the number of training steps, or None without a fit."""
        path = self.checkpoint
        if not self._uses_fit or (path not in self._cache and not path.is_file()):
            return None
        return self._cached(path, lambda: self.state.load_fit(path, self.store, self.device))

    @property
    def field(self) -> MotionField:
        """The fitted field, which maps points between any two times and renders color and depth.

        Manual corrections affect it only through a refit.

        Raises:
            OmniError: The run has no fit.

        Examples:
            >>> moved = run.field([[95, 103]], source=0, target=12.5)  # doctest: +SKIP
        """
        if self.fitted is None:
            raise OmniError(
                f"{self.folder} has no fitted field: run `omni fit {self.folder}` first"
            )
        return self.fitted[0]

    @property
    def predictor(self) -> TrackPredictor:
        """The track predictor, with the current corrections applied."""
        fitted, edits = self.fitted, self.edits.track_edits if self._corrected else ()
        field, output = fitted[0] if fitted else None, self.config.output
        predictor_class = FieldTracker if fitted and output.source == "field" else TrackPredictor
        # The path is absolute because tracks can outlive the working directory.
        guard = ProtectedInputs(run=self.folder.absolute()).check_output
        settings = self.config.tracking
        predictor = self._cached(
            (predictor_class, field, self._corrected),
            lambda: predictor_class(
                self.store,
                field,
                output.chunk,
                self.matches,
                settings,
                device=self.device,
                output_guard=guard,
            ),
        )
        if self._selections is not None:
            predictor = predictor.with_selection_cache(self._selections)
        if edits:
            check_edits(edits, self.store)
        return predictor.with_corrections(edits)

    def with_source(self, source: TrackSource | Literal["auto"]) -> "Run":
        """Return a view of this run whose tracks come from the given source.

        Args:
            source: "field" for the fitted field alone, "fused" for its combination with the tracks
                from optical flow, or "auto" for the setting `output.source`.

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
        output = replace(self.config.output, source=source)
        return self._make_view(replace(self.config, output=output))

    def uncorrected(self) -> "Run":
        """Return a view of this run without manual corrections."""
        if not self._corrected or not self.edits.active:
            return self
        return self._make_view(self.config, corrected=False)

    def without_fit(self) -> "Run":
        """Return a view of this run whose tracks come from optical flow alone."""
        return self._make_view(self.config, uses_fit=False)

    def with_track_reuse(self) -> "Run":
        """Return a view that tracks the same queries with flow only once, even across a fit.

        The view keeps all its tracks in memory. Discard it when the flow or the matches change.
        """
        view = self._make_view(self.config)
        view._selections = {}
        return view

    def __repr__(self) -> str:
        """Describe the run in one line."""
        return f"<{describe_run(self.store)}>"

    def _repr_html_(self) -> str:
        """Render a preview for Jupyter."""
        return render_run_html(self.store)

    @property
    def matches(self) -> Tracks | None:
        """Tracks imported from another tracker, on their own source frames, or None."""
        return self.state.load_matches()

    @property
    def report(self) -> dict[str, Any]:
        """Contents of `report.json`."""
        return read_report(self.folder)

    def apply_thread_limit(self) -> None:
        """Limit torch to `config.threads` CPU threads, unless that setting is 0."""
        if self.config.threads:
            torch.set_num_threads(self.config.threads)

    def write_settings(self) -> None:
        """Save the settings to `config.yaml` in the run folder."""
        write_atomic(self.paths.config, to_yaml(self.saved_config).encode())

    @validate_arguments
    def queries(
        self, points: Queries = None, stride: int | None = None, order: QueryOrder = "tyx"
    ) -> np.ndarray:
        """Load query points, or make the default grid.

        Args:
            points: (N, 3) queries or a file of queries. None selects a grid in the frame
                `output.frame`, plus one in the middle of every other long shot.
            stride: Grid spacing in pixels. Defaults to the setting `output.grid`.
            order: Convention of the queries; see `tracks`.

        Returns:
            (N, 3) queries (t, y, x).
        """
        check_stride(stride)
        if (points := apply_order(points, order)) is not None:
            if isinstance(points, np.ndarray):
                return points
            return read_queries(points, self.store.timeline, self.store.video_size)[0]
        return make_default_queries(self.store, self.config.output, stride)

    @validate_arguments
    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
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
        predictor.lost.warn(tracks)
        return tracks

    @validate_arguments
    def dense(
        self,
        frame: Frames = None,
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
        grid = select_grid(
            self.store, lambda: self.video, stride, frame, first, every, masks, label
        )
        return Tracks.concatenate(
            [self.pixel_predictor(t, stride, exact).tracks(points) for t, points in grid]
        )

    @validate_arguments
    def flow(self, source: float, target: float, exact: bool = False) -> Flow:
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
        check_frames([source, target], self.store)
        tracker = self.pixel_predictor(source, 1, exact)
        (flow,) = compute_flows(tracker, self.store.region, source, [target])
        return flow

    @validate_arguments
    def pixel_predictor(
        self, frame: float, stride: int = 1, exact: bool = False
    ) -> DenseTracker | TrackPredictor:
        """Return the fastest tracker for points of `Region.grid_queries(frame, stride)`.

        Args:
            frame: Time of the grid, in frames.
            stride: Spacing of the grid in original pixels.
            exact: Whether to track every point as a sparse query, regardless of speed.
        """
        if exact or isinstance(self.predictor, FieldTracker):
            return self.predictor
        labels = self.store.labels
        return DenseTracker(
            self.predictor, frame, stride, None if labels is None else labels[round(frame)]
        )

    @validate_arguments
    def warper(self, frames: Iterable[int] = ()) -> Warper:
        """Build a warper, which maps the pixels of any frame to any other frame.

        Args:
            frames: Indices of the key frames that will be warped to or from. If the run has a fit
                or object cutouts, tracks that start in these frames refine the warps.
        """
        check_frames(frames, self.store)
        refined = self.fitted or self.predictor.objects
        return Warper(self.predictor, track_anchors(self.predictor, frames if refined else ()))

    @property
    def feature_extractor(self) -> "FeatureExtractor | None":
        """Feature extractor of the stored descriptors; None if either is unavailable."""
        return self._cached("feature_extractor", self._load_feature_extractor)

    def _load_feature_extractor(self) -> "FeatureExtractor | None":
        from omni.preprocess.descriptors import descriptor_weights, load_feature_extractor

        if self.store.descriptors is None:
            return None
        weights = descriptor_weights(self.config.descriptors)
        return None if weights is None else load_feature_extractor(weights, str(self.device))

    @property
    def video(self) -> VideoSource:
        """The source video.

        Raises:
            OmniError: The video has moved or its contents have changed.
        """
        return self.state.video or self._cached("video", lambda: open_source_video(self.folder))

    @property
    def enhanced_video(self) -> VideoSource:
        """The source video, with its contrast enhanced if it is too dark or flat to track."""
        return self._cached("enhanced_video", self.video.contrast_enhanced)

    @validate_arguments
    def paint(
        self,
        images: Mapping[int, np.ndarray],
        keep_light: bool = False,
        layer: bool = False,
        rigid: bool = False,
    ) -> Iterator[np.ndarray]:
        """Propagate paint from one or more frames to the whole video.

        Paint from several frames is blended by temporal distance and visibility. Logs a warning
        with the frames in which optical flow had to replace the field.

        Args:
            images: Paint by frame index: (H, W, 4) layers with straight alpha, or edited (H, W, 3)
                copies of the frames, whose changed pixels are the paint.
            keep_light: Whether to apply brightness changes of the surface to the paint.
            layer: Whether to return only the paint instead of compositing it over the video.
            rigid: Whether to move each connected patch of paint by one homography, as on a sign.

        Returns:
            An iterator over (H, W, 3) frames in the video's native dtype or, with `layer`, over
            premultiplied (H, W, 4) float32 layers.

        Raises:
            OmniError: An image is invalid, or the video cannot be read.

        Examples:
            >>> edited = next(iter(run.video)).copy()  # doctest: +SKIP
            >>> edited[100:150, 200:260] = 255, 0, 0  # doctest: +SKIP
            >>> frames = list(run.paint({0: edited}))  # doctest: +SKIP
        """
        check_paint_images(images, self.store)
        return self.render_paint(extract_paint_layers(images, self.video), keep_light, layer, rigid)

    def render_paint(
        self,
        layers: list[PaintLayer],
        keep_light: bool = False,
        layer: bool = False,
        rigid: bool = False,
    ) -> Iterator[np.ndarray]:
        """Propagate paint layers that are already extracted; see `paint` for the options."""
        painter = Painter(self.predictor, self.store, layers, rigid)
        return render_painted(self.video, painter, keep_light, paint_only=layer)

    @validate_arguments
    def inpaint(
        self, masks: Masks, frames: Iterable[int] | None = None, others: Masks | None = None
    ) -> Iterator[InpaintedFrame]:
        """Remove masked objects by filling them in from other frames, surface by surface.

        Logs a warning with the frames in which optical flow had to replace the field.

        Args:
            masks: Masks by frame index, positive on the object, with the video's aspect ratio.
                Frames without a mask are assumed not to show the object.
            frames: Indices of the frames to render. Defaults to all frames.
            others: Labels of objects that stay, by frame index. Like the run's own objects, they
                are copied only to where their motion shows them to be hidden.

        Yields:
            The result for each requested frame.

        Raises:
            OmniError: A mask or frame index is invalid, or the video cannot be read.
        """
        holes = prepare_masks(masks, self.store, labels=False)
        kept = prepare_masks(others, self.store) if others else {}
        check_frames(frames or (), self.store)
        yield from render_inpainted(self.video, self.predictor, self.store, holes, kept, frames)

    @validate_arguments
    def add_shadows(self, masks: Masks) -> Mapping[int, np.ndarray]:
        """Extend masks to the shadows that their objects cast, for example before `inpaint`.

        A shadow is found where other frames of the shot show the same surface lit.

        Args:
            masks: Masks or labels by frame index, as for `propagate`. Frames without a mask are
                assumed not to show the objects.

        Returns:
            (H, W) uint8 labels of the same frames, in which each shadow has its object's label.

        Raises:
            OmniError: A mask or frame index is invalid.
        """
        return add_shadows(prepare_masks(masks, self.store), self.store, self.predictor)

    def _track_scene(self) -> dict[int, SceneTracks]:
        """Return the tracks of each shot, from which the camera motion is estimated."""
        return self._cached("scene", lambda: track_scene(self.store))

    @validate_arguments
    def transforms(
        self,
        frame: int = 0,
        model: MotionModel = "perspective",
        query_points: np.ndarray | None = None,
        order: QueryOrder = "tyx",
    ) -> Transforms:
        """Estimate the transforms that align the background or a target to a reference frame.

        Shots that do not contain `frame` are aligned to the frame of their first query or, without
        queries, to the background of their first frame. Logs a warning where the target is lost.

        Args:
            frame: Index of the reference frame.
            model: Motion model to remove.
            query_points: (N, 3) queries (t, y, x) on the target. Defaults to the background.
            order: Convention of the queries; see `tracks`.

        Raises:
            OmniError: A query is outside the video, or too few are visible in the reference frame.

        Examples:
            >>> stabilized = run.transforms().apply_to_tracks(tracks)  # doctest: +SKIP
        """
        check_frames([frame], self.store)
        target = None if query_points is None else self.tracks(query_points, order=order)
        return estimate_transforms(self.store, self._track_scene, target, frame, model)

    @validate_arguments
    def stabilize(
        self, transforms: Transforms, fill: bool = True, alpha: bool = False
    ) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Render the stabilized video.

        Args:
            transforms: Result of `transforms`, optionally smoothed or cropped.
            fill: Whether to fill the borders from other frames of the same shot.
            alpha: Whether to add the video's alpha, if it has any, as a fourth channel.

        Yields:
            Each frame (H, W, 3) in the video's native dtype, and an (H, W) bool mask of the
            pixels that remain black because no frame covers them.

        Raises:
            OmniError: The video cannot be read.
        """
        check_transforms(transforms, self.store)
        camera = self.transforms() if fill else None
        yield from render_stabilized(self.video, self.store, transforms, camera, alpha)

    @validate_arguments
    def propagation(self, masks: Mapping[int, np.ndarray]) -> MaskPropagator:
        """Build a propagator that labels single frames of the processed region; see `propagate`."""
        return make_propagator(prepare_masks(masks, self.store), self.store, self.predictor)

    @validate_arguments
    def propagate(
        self, masks: Mapping[int, np.ndarray], unknown: int | None = None
    ) -> Iterator[np.ndarray]:
        """Propagate object masks from one or more frames to all frames.

        Args:
            masks: Labels by frame index, at any resolution with the video's aspect ratio. 0 is
                background and 255 is unknown. In bool masks and masks of only 0 and 255, the
                object gets the label 1.
            unknown: Value for pixels whose label is uncertain. Defaults to the most likely label.

        Returns:
            An iterator over (H, W) uint8 labels, which are 0 outside the processed region.

        Raises:
            OmniError: A mask is invalid, or the video cannot be read.
        """
        check_label("unknown", unknown)
        propagator, video = self.propagation(masks), self.enhanced_video
        return propagate_labels(propagator, video, self.device, unknown, self.folder)

    @validate_arguments
    def explain(self, query: np.ndarray, order: QueryOrder = "tyx") -> Explanation:
        """Report the source, confidence and visibility of the track of one query; see `tracks`.

        Examples:
            >>> print(run.explain((0, 120, 200)))  # doctest: +SKIP
        """
        if query.size != 3:
            raise OmniError(f"the query must be three numbers, not of shape {query.shape}")
        return self.predictor.explain(convert_queries(query.reshape(1, 3), order)[0].tolist())

    @validate_arguments
    def velocity(
        self, query_points: np.ndarray, times: np.ndarray, order: QueryOrder = "tyx"
    ) -> np.ndarray:
        """Compute the velocities of tracked points.

        Args:
            query_points: (N, 3) queries (t, y, x).
            times: (T,) times in frames, which may be fractional.
            order: Convention of the queries; see `tracks`.

        Returns:
            (N, T, 2) velocities (x, y) in pixels per frame.
        """
        return self.predictor.velocity(convert_queries(query_points, order), times)

    @validate_arguments
    def at(
        self, time: float, query_points: np.ndarray | None = None, order: QueryOrder = "tyx"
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
