"""`Run`, the read-only facade of a run folder, and the functions that open one.

`omni.storage.layout` names the files, `omni.pipeline.state` knows their status, and `omni.pipeline.stages` writes
them.
"""

import base64
import html
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import numpy as np
import torch

from omni.config import Config, TrackSource, to_yaml
from omni.editing.inpainting import InpaintedFrame, Inpainter
from omni.editing.motion_models import MotionModel
from omni.editing.painting import PaintLayer, composite_over, extract_paint_layers, propagate_paint
from omni.editing.propagation import MaskPropagator
from omni.editing.transforms import Transforms
from omni.editing.warper import Warper
from omni.errors import OmniError
from omni.field.model.field import Field
from omni.io.images.encoding import encode_image
from omni.io.images.levels import white_level
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.io.video.source import VideoSource
from omni.pipeline.checks import (
    check_frames,
    check_label,
    check_masks,
    check_paint_images,
    check_stride,
)
from omni.pipeline.edit_log import EditLog, check_edits
from omni.pipeline.inputs import Queries, open_source_video
from omni.pipeline.mask_tracking import propagate_labels
from omni.pipeline.protection import ProtectedInputs
from omni.pipeline.stabilization import (
    SceneTracks,
    estimate_transforms,
    render_stabilized,
    track_scene,
)
from omni.pipeline.state import RunState
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.runtime.files import make_folder, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.layout import RunPaths
from omni.storage.report import read_report
from omni.storage.store import Store
from omni.tracking.dense import open_anchor_stage, track_anchors
from omni.tracking.explanation import Explanation
from omni.tracking.field_tracker import FieldTracker
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH
from omni.tracking.selection.nodes import make_node_grid
from omni.viz.tracks import draw_tracks

if TYPE_CHECKING:  # what it describes with takes seconds to import
    from omni.preprocess.descriptors import FeatureExtractor

__all__ = ["Run"]

log = logging.getLogger(__name__)

_Value = TypeVar("_Value")

ANCHORED = 600
"""Most frames that all anchors of a warper together are followed through, if there are several."""

MIN_SHOT_FRAMES = 12
"""Frames from which a shot has points of its own."""

TRAIL = 12
"""Frames before the one that a notebook shows over which tracks leave trails."""


class Run:
    """A run folder and its settings. It gives tracks once preprocessed, better ones once fitted.

    `omni.load` and `omni.optimize` return one. Files are read on first use and cached until
    `reload` is called.

    Args:
        folder: The run folder.
        config: Settings of the run.
        device: auto, cpu, cuda or cuda:N. Defaults to the device in the settings.
        video: The source video, if it is already open or has been moved.

    Attributes:
        folder: The run folder.
        config: Settings of the run.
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
        self.paths = RunPaths(folder)
        self.state = RunState(self.paths, config, video)
        self._device = config.device if device is None else device
        self._corrected = self._uses_fit = True
        self._cache: dict[object, object] = {}

    def _cached(self, key: object, compute: Callable[[], _Value]) -> _Value:
        if key not in self._cache:
            self._cache[key] = compute()
        return cast(_Value, self._cache[key])

    def _make_view(self, config: Config, corrected: bool = True, uses_fit: bool = True) -> "Run":
        """Return a restricted view that shares this run's cache."""
        view = Run(self.folder, config, self._device, self.state.video)
        view._corrected, view._uses_fit = corrected and self._corrected, uses_fit and self._uses_fit
        view._cache = self._cache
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
        return self._cached("store", self._open_store)

    def _open_store(self) -> Store:
        store = Store.open(self.folder)
        if store.pending:
            log.warning(
                "preprocessing is unfinished (%s): run `omni preprocess VIDEO -o %s`",
                ", ".join(sorted(store.pending)),
                self.folder,
            )
        return store

    @property
    def checkpoint(self) -> Path:
        """Path of the checkpoint in use: the refit's while all its pins are active."""
        pins = EditLog(self.paths.refit).active if self._corrected else []
        use_refit = pins and set(pins) <= set(self.edits.active)
        return (RunPaths(self.paths.refit) if use_refit else self.paths).checkpoint

    @property
    def fitted(self) -> tuple[Field, int] | None:
        """The fitted field and its step, or None without a fit; see `RunState.load_fit`."""
        path = self.checkpoint
        if not self._uses_fit or (path not in self._cache and not path.is_file()):
            return None
        return self._cached(path, lambda: self.state.load_fit(path, self.store, self.device))

    @property
    def predictor(self) -> TrackPredictor:
        """The track predictor, with the current corrections applied."""
        fitted, edits = self.fitted, self.edits.track_edits if self._corrected else ()
        field, output = fitted[0] if fitted else None, self.config.output
        kind = FieldTracker if fitted and output.source == "field" else TrackPredictor
        # The path is absolute because tracks can outlive the working directory.
        guard = ProtectedInputs(run=self.folder.absolute()).check_output
        settings = self.config.tracking
        predictor = self._cached(
            (kind, field, self._corrected),
            lambda: kind(
                self.store, field, output.chunk, self.matches, settings, output_guard=guard
            ),
        )
        if edits:
            check_edits(edits, self.store)
        return predictor.with_corrections(edits)

    def with_source(self, source: TrackSource | Literal["auto"]) -> "Run":
        """Return a view of this run whose tracks come from the given source.

        Args:
            source: "field" for the fitted field alone, "fused" for the selection among flow chains
                and the field, or "auto" for the setting `output.source`.

        Raises:
            OmniError: The source is unknown, or it is "field" and the run has no fit.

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

    def __repr__(self) -> str:
        """One line, as the interpreter shows it."""
        (height, width), fps = self.store.video_size, self.store.timeline.fps
        frames = f"{self.store.num_frames} frames of {width} x {height} pixels"
        rate = "" if np.isnan(fps) else f" at {fps:g} per second"
        return f"<run {self.folder}: {frames}{rate}>"

    def _repr_html_(self) -> str:
        """How a run shows itself in a notebook: its middle frame, with the exported tracks."""
        store = self.store
        middle = store.num_frames // 2
        picture, path = np.asarray(store.frames[middle]), self.paths.tracks
        if path.is_file():
            shown = np.arange(max(0, middle - TRAIL), middle + 1)
            *_, picture = draw_tracks(store.frames[shown], Tracks.load(path).select_times(shown))
        jpeg = encode_image(picture, ".jpg", quality=90)
        data = base64.b64encode(jpeg).decode()
        return f'{html.escape(repr(self)[1:-1])}<br><img src="data:image/jpeg;base64,{data}">'

    @property
    def matches(self) -> Tracks | None:
        """Another tracker's tracks, where some were imported."""
        return self.state.load_matches()

    @property
    def report(self) -> dict[str, Any]:
        """Contents of `report.json`."""
        return read_report(self.folder)

    def apply_thread_limit(self) -> None:
        """Limit torch to the CPU threads of the settings, for the read-out."""
        if self.config.threads:
            torch.set_num_threads(self.config.threads)

    def write_settings(self) -> None:
        """Write RUN/config.yaml."""
        write_atomic(self.paths.config, to_yaml(self.config).encode())

    @validate_arguments
    def queries(self, given: Queries = None, stride: int | None = None) -> np.ndarray:
        """Queries `(N, 3)` t, y, x, of a file where one is given; default a grid.

        It lies on `output.frame`, and on the middle frame of each other shot that lasts; where
        there are several it is coarser, so that there are about as many points in all.

        Args:
            given: queries, or a file of them.
            stride: of the grid, original pixels; default `output.grid`.
        """
        check_stride(stride)
        if given is not None:
            return given if isinstance(given, np.ndarray) else read_queries(given)[0]
        output, region, shots = self.config.output, self.store.region, self.store.shots
        others = (np.flatnonzero(shots == k) for k in np.unique(shots) if k != shots[output.frame])
        frames = [
            output.frame,
            *(each[len(each) // 2] for each in others if len(each) >= MIN_SHOT_FRAMES),
        ]
        spacing = round((stride or output.grid) * len(frames) ** 0.5)
        return np.concatenate([region.grid_queries(frame, spacing) for frame in frames])

    @validate_arguments
    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        source: TrackSource | Literal["auto"] = "auto",
    ) -> Tracks:
        """Track points forward and backward from their query times.

        Args:
            query_points: (N, 3) queries (t, y, x) in pixels of the original video.
            times: (T,) times in frames, which may be fractional. Defaults to every frame.
            source: Source of the tracks; see `with_source`.

        Raises:
            OmniError: A query or time is outside the video, or the source is unavailable.
        """
        return self.with_source(source).predictor.tracks(query_points, times)

    @validate_arguments
    def dense(self, frame: float = 0, stride: int = 1, exact: bool = False) -> Tracks:
        """Trajectories of every `stride`-th pixel of a frame, row by row; see `pixel_predictor`."""
        check_frames([frame], self.store)
        check_stride(stride)
        points = self.store.region.grid_queries(frame, stride)
        return self.pixel_predictor(frame, len(points), exact).tracks(points)

    @validate_arguments
    def pixel_predictor(self, frame: float, count: int, exact: bool = False) -> TrackPredictor:
        """The predictor that answers `count` pixels spread over one frame.

        From coarse to fine, unless that is slower: where there are fewer pixels than anchors. Only
        whole frames have anchors. With `exact` every pixel is answered among all its candidates.
        """
        anchors = make_node_grid(self.store.size)[0][..., 0].size
        if (
            exact
            or count <= anchors
            or frame != int(frame)
            or isinstance(self.predictor, FieldTracker)
        ):
            return self.predictor
        return self.dense_predictor(int(frame))

    @validate_arguments
    def dense_predictor(self, frame: int) -> TrackPredictor:
        """A predictor of all pixels of one frame.

        Its anchors are kept in RUN/anchors for the next time; unfinished ones are continued. A
        folder that cannot be written costs only that: a run can be read from anywhere.

        Raises:
            OmniError: nor can a temporary folder be written.
        """
        check_frames([frame], self.store)
        kept, size, count = (
            self.paths.anchors / str(frame),
            self.store.size,
            self.store.num_frames,
        )
        key = self._inputs_of_tracks()
        with TemporaryDirectory() as temporary:
            try:
                make_folder(kept)
                stage = open_anchor_stage(kept, key, size, count)
            except (OSError, OmniError) as error:
                log.warning("anchors are not kept: %s", error)
                stage = open_anchor_stage(Path(temporary), key, size, count)
            total = make_node_grid(size)[0][..., 0].size
            with progress_bar("anchors", total, unit="tracks") as bar:
                anchors = track_anchors(self.predictor, frame, stage, bar.update)
        return self.predictor.with_anchors(anchors)

    def _inputs_of_tracks(self) -> str:
        """Hash of what tracks are computed from."""
        stages = {name: stage["key"] for name, stage in self.store.manifest["stages"].items()}
        checkpoints = [self.checkpoint] if self._uses_fit else []
        return digest(
            stages,
            vars(self.config.tracking),
            digest_files(*checkpoints, self.paths.matches, SELECTOR_WEIGHTS_PATH),
        )

    @validate_arguments
    def warper(self, frames: Iterable[int] = ()) -> Warper:
        """Where each pixel of a frame lies in any other one; see `omni.editing`.

        Args:
            frames: counted from 0, that warps will lead to or from. After a fit their anchors
                correct the field; in a long video those of some, as each pass through all frames.
        """
        check_frames(frames, self.store)
        wanted = sorted(set(frames)) if self.fitted else []
        most = max(1, ANCHORED // self.store.num_frames)
        chosen = [int(part[len(part) // 2]) for part in np.array_split(wanted, most) if len(part)]
        found = (self.dense_predictor(frame).anchors for frame in chosen)
        return Warper(self.predictor, [anchors for anchors in found if anchors is not None])

    @property
    def feature_extractor(self) -> "FeatureExtractor | None":
        """Feature extractor of the stored descriptors; None if either is unavailable."""
        return self._cached("describer", self._load_describer)

    def _load_describer(self) -> "FeatureExtractor | None":
        from omni.preprocess.descriptors import descriptor_weights, load_feature_extractor

        if self.store.descriptors is None:
            return None
        weights = descriptor_weights(self.config.descriptors)
        return None if weights is None else load_feature_extractor(weights, str(self.device))

    @property
    def video(self) -> VideoSource:
        """The footage that the run was made from.

        Raises:
            OmniError: it has been moved, or it is another one.
        """
        return self.state.video or self._cached("video", lambda: open_source_video(self.folder))

    @property
    def enhanced_video(self) -> VideoSource:
        """The same, lightened or with more contrast where it needs that to be followed."""
        return self._cached("legible_video", self.video.contrast_enhanced)

    @validate_arguments
    def paint(
        self,
        pictures: Mapping[int, np.ndarray],
        keep_light: bool = False,
        layer: bool = False,
    ) -> Iterator[np.ndarray]:
        """What is painted on some frames of the video, on all of them.

        Args:
            pictures: by frame, counted from 0: (H, W, 4) with alpha, not premultiplied, or changed
                copies (H, W, 3), whose difference counts. Of several the nearer and more surely
                seen count more.
            keep_light: whether paint becomes lighter and darker as the surface under it does.
            layer: what is painted alone.

        Returns:
            each frame (H, W, 3) in the values of `video.native_frames`; or its layer (H, W, 4) float32
            with premultiplied colours.

        Raises:
            OmniError: as `omni.editing.painting.extract_paint_layers`, or the footage cannot be read.

        >>> edited = next(iter(run.video)).copy()  # doctest: +SKIP
        >>> edited[100:150, 200:260] = 255, 0, 0  # doctest: +SKIP
        >>> frames = list(run.paint({0: edited}))  # doctest: +SKIP
        """
        check_paint_images(pictures, self.store)
        return self.render_paint(extract_paint_layers(pictures, self.video), keep_light, layer)

    def render_paint(
        self, given: list[PaintLayer], keep_light: bool = False, layer: bool = False
    ) -> Iterator[np.ndarray]:
        """As `propagate_paint`, of paintings that are checked already."""
        warper = self.warper(painting.frame for painting in given)

        def one(frame: tuple[int, np.ndarray]) -> np.ndarray:
            t, plate = frame
            found = propagate_paint(t, plate, warper, given, keep_light)
            return found if layer else composite_over(found, plate)

        return map_in_order(one, enumerate(self.video.native_frames()))

    @validate_arguments
    def inpaint(
        self, masks: Mapping[int, np.ndarray], frames: Iterable[int] | None = None
    ) -> Iterator[InpaintedFrame]:
        """The video without masked things: other frames show what is behind them.

        Args:
            masks: by frame, counted from 0: (H, W), not 0 where the thing is.
            frames: which are asked for; default all.

        Raises:
            OmniError: the footage cannot be read.
        """
        check_masks(masks, self.store)
        check_frames(frames or (), self.store)
        count, size = len(self.video), self.video.size
        things = [masks[t] > 0 if t in masks else np.zeros(size, bool) for t in range(count)]
        with self._plates(self.video) as plates:
            inpainting = Inpainter(plates, things, self.warper())
            yield from map_in_order(inpainting.inpaint, range(count) if frames is None else frames)

    @contextmanager
    def _plates(self, video: VideoSource) -> Iterator[np.ndarray]:
        """All frames (T, H, W, 3) in the values of `video.native_frames`, in a temporary file."""
        with TemporaryFile() as file:
            first = next(video.native_frames())
            plates = np.memmap(file, first.dtype, "w+", shape=(len(video), *first.shape))
            for t, plate in enumerate(video.native_frames()):
                plates[t] = plate
            yield plates

    def _track_scene(self) -> dict[int, SceneTracks]:
        """Return the tracks of each shot, from which the camera motion is estimated."""
        return self._cached("scene", lambda: track_scene(self.store))

    @validate_arguments
    def transforms(
        self,
        frame: int = 0,
        model: MotionModel = "perspective",
        query_points: np.ndarray | None = None,
    ) -> Transforms:
        """Estimate the transforms that align the background or a target to a reference frame.

        Shots that do not contain `frame` are aligned to the frame of their first query or, without
        queries, to the background of their first frame. Logs a warning where the target is lost.

        Args:
            frame: Index of the reference frame.
            model: Motion model to remove.
            query_points: (N, 3) queries (t, y, x) on the target. Defaults to the background.

        Raises:
            OmniError: A query is outside the video, or too few are visible in the reference frame.

        >>> still = run.transforms().apply_to_tracks(tracks)  # doctest: +SKIP
        """
        check_frames([frame], self.store)
        target = None if query_points is None else self.tracks(query_points)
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
            Each frame (H, W, 3) in the values of `video.native_frames`, and an (H, W) bool mask of the
            pixels that remain black because no frame covers them.

        Raises:
            OmniError: The video cannot be read.
        """
        if len(transforms.matrices) != self.store.num_frames:
            raise OmniError(
                f"the transforms cover {len(transforms.matrices)} frames, but the video has "
                f"{self.store.num_frames}: use the transforms of this run"
            )
        camera = self.transforms() if fill else None

        def render(video: VideoSource) -> Iterator[tuple[np.ndarray, np.ndarray]]:
            with self._plates(video) as plates:
                yield from render_stabilized(self.store, plates, transforms, camera)

        if not (alpha and self.video.has_alpha):
            yield from render(self.video)
            return
        colors, mattes = map(render, self.video.split_alpha())
        for (image, missing), (matte, _) in zip(colors, mattes, strict=True):
            yield np.dstack([image, matte[..., 0].clip(0, white_level(matte.dtype))]), missing

    @validate_arguments
    def propagation(self, masks: Mapping[int, np.ndarray]) -> MaskPropagator:
        """Labels of some frames, ready to be carried to any other one, in the run's region.

        Args:
            masks: by frame, counted from 0: (H, W) uint8 labels, 0 the background, 255 unknown.
        """
        check_masks(masks, self.store, labels=True)
        annotated = {
            t: self.store.region.crop(np.asarray(labels, np.uint8)) for t, labels in masks.items()
        }
        return MaskPropagator(annotated, FlowGraph(self.store), self.predictor.control_points())

    @validate_arguments
    def propagate(
        self, masks: Mapping[int, np.ndarray], unknown: int | None = None
    ) -> Iterator[np.ndarray]:
        """The labels (H, W) uint8 of every frame, from those of some; 0 outside the run's region.

        Args:
            masks: as `propagation`.
            unknown: what pixels get whose label is not sure; None: the likeliest label.

        Raises:
            OmniError: the footage cannot be read.
        """
        check_label("unknown", unknown)
        propagation, video = self.propagation(masks), self.enhanced_video
        return propagate_labels(propagation, video, self.device, unknown, self.folder)

    @validate_arguments
    def explain(self, query: Sequence[float]) -> Explanation:
        """Why the track of a query t, y, x is where it is; see `omni.pipeline.previews.explain`.

        >>> print(run.explain((0, 120, 200)))  # doctest: +SKIP
        """
        return self.predictor.explain(query)

    @validate_arguments
    def velocity(self, query_points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Velocities `(N, M, 2)` of queries at `(M,)` real times, original pixels per frame."""
        return self.predictor.velocity(query_points, times)

    @validate_arguments
    def at(self, time: float, query_points: np.ndarray | None = None) -> Tracks:
        """Where points are at one, possibly fractional, time in frames: `Tracks` with T = 1.

        `query_points` defaults to the exported grid of the run.
        """
        points = self.queries() if query_points is None else query_points
        return self.predictor.tracks(points, np.array([time]))
