"""A run folder, opened once: its settings, its store, its device, and its answers once fitted.

    RUN/config.yaml    resolved settings        RUN/tracks.npz   the exported grid
    RUN/chains.npz     the same before the fit  RUN/overlay.mp4  RUN/color.mp4  RUN/depth.mp4
    RUN/checkpoint.pt  RUN/tensorboard/         RUN/report.json  what each stage took and reached
    RUN/anchors/       tracks that dense answers start from, by frame
    RUN/edits.json     corrections made by hand
    RUN/refit/         the fit that was given their pins

`omni.run.stages` writes these files.
"""

import base64
import html
import io
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import torch
from PIL import Image

from omni.config import Config, TrackSource, load_config, preset_for, to_yaml
from omni.errors import OmniError
from omni.field import Field, LongTracks, load_field
from omni.run.edits import Edits, check_edits
from omni.run.following import carry_labels
from omni.run.inputs import Queries, check_output, default_folder, source_of
from omni.run.protection import ProtectedInputs
from omni.run.stabilization import lock_background, lock_target, render_stabilized
from omni.store import Store
from omni.system import (
    choose_device,
    digest,
    digest_files,
    locked,
    make_folder,
    map_in_order,
    progress_bar,
    read_json,
    read_report,
    write_atomic,
)
from omni.tracking import (
    WEIGHTS,
    Corrections,
    Explanation,
    FieldTracker,
    Links,
    Reader,
    Tracks,
    anchor_stage,
    answer_anchors,
    chain_tracks,
    node_grid,
    read_queries,
)
from omni.video import VideoSource, open_footage
from omni.views import draw_tracks
from omni.warping import (
    Inpainted,
    Inpainting,
    Model,
    Painting,
    Propagation,
    Transforms,
    Warper,
    over,
    paint,
    paintings,
)

if TYPE_CHECKING:  # what it describes with takes seconds to import
    from omni.preprocess.descriptors import Describer

__all__ = [
    "Run",
    "held",
    "load",
    "new_run",
    "preprocessed_run",
    "protect_inputs",
    "settings_of",
    "video_of",
]

log = logging.getLogger(__name__)

ANCHORED = 600
"""Most frames that all anchors of a warper together are followed through, if there are several."""

LASTING = 12
"""Frames from which a shot has points of its own."""

TRAIL = 12
"""Frames before the one that a notebook shows over which tracks leave trails."""


class Run:
    """A run folder and its settings; preprocessed it gives tracks, fitted more exact ones.

    Made by `omni.load`, and by `omni.optimize`, which returns it.

    Args:
        folder: the run folder.
        config: its settings.
        device: auto, cpu, cuda or cuda:N; default as the settings have it.

    Attributes:
        folder: the run folder.
        config: its settings.
        device: where the field is fitted and evaluated; chosen on first use.
        store: frames, flows and their evidence; opened on first use.
        edits: corrections made by hand: whatever is read from the run heeds them.
    """

    def __init__(self, folder: Path, config: Config, device: str | None = None):
        self.folder, self.config, self.edits = folder, config, Edits(folder)
        self._device = config.device if device is None else device
        self._corrected = True
        self._fitted: tuple[Path, tuple[Field, int] | None] | None = None
        self._reader: Reader | None = None

    @cached_property
    def device(self) -> torch.device:
        """Where the field is fitted and evaluated.

        Raises:
            OmniError: no such device, or it is not available.
        """
        return choose_device(self._device)

    @cached_property
    def store(self) -> Store:
        """Frames, flows and their evidence."""
        return Store.open(self.folder)

    @property
    def checkpoint(self) -> Path:
        """That of the fit: of the one which was given pins, as long as they all hold."""
        refit = self.folder / "refit"
        pins = Edits(refit).active if self._corrected else []
        holds = pins and set(pins) <= set(self.edits.active)
        return (refit if holds else self.folder) / "checkpoint.pt"

    @property
    def fitted(self) -> tuple[Field, int] | None:
        """The field of the checkpoint and the step it was saved at, read on first use; None without
        a fit, where points follow the flows alone.
        """
        path = self.checkpoint
        if self._fitted is None or self._fitted[0] != path:
            found = None
            if path.is_file():
                field, _, step = load_field(path, self.store.num_frames, self.device)
                found = field, step
            self.fitted = found
        assert self._fitted is not None
        return self._fitted[1]

    @fitted.setter
    def fitted(self, found: tuple[Field, int] | None) -> None:
        self._fitted = self.checkpoint, found
        self.forget_reader()

    @property
    def reader(self) -> Reader:
        """Tracks, as corrected until now, and renderings once there is a field."""
        fitted, made = self.fitted, self.edits.of_tracks if self._corrected else ()
        if self._reader is None:
            field = fitted[0] if fitted else None
            field_only = field is not None and self.config.output.source == "field"
            kind = FieldTracker if field_only else Reader
            self._reader = kind(self.store, field, self.config.output.chunk, self.matches)
        if self._reader.corrections.edits != made:
            check_edits(made, self.store)
            self._reader.corrections = replace(self._reader.corrections, edits=made)
        return self._reader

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
        view = copy(self)
        view.config = replace(self.config, output=replace(self.config.output, source=source))
        view.forget_reader()
        return view

    def uncorrected(self) -> "Run":
        """The same run as it was found, without any correction."""
        if not self._corrected or not self.edits.active:
            return self
        other = copy(self)
        other._corrected = False
        other.forget_reader()
        return other

    def __repr__(self) -> str:
        """One line, as the interpreter shows it."""
        (height, width), fps = self.store.video_size, self.store.timeline.fps
        frames = f"{self.store.num_frames} frames of {width} x {height} pixels"
        rate = "" if np.isnan(fps) else f" at {fps:g} per second"
        return f"<run {self.folder}: {frames}{rate}>"

    def _repr_html_(self) -> str:
        """How a run shows itself in a notebook: its middle frame, with the exported tracks."""
        store, buffer = self.store, io.BytesIO()
        middle = store.num_frames // 2
        picture, path = np.asarray(store.frames[middle]), self.folder / "tracks.npz"
        if path.is_file():
            shown = np.arange(max(0, middle - TRAIL), middle + 1)
            *_, picture = draw_tracks(store.frames[shown], Tracks.load(path).select_times(shown))
        Image.fromarray(picture).save(buffer, "JPEG", quality=90)
        data = base64.b64encode(buffer.getvalue()).decode()
        return f'{html.escape(repr(self)[1:-1])}<br><img src="data:image/jpeg;base64,{data}">'

    def forget_reader(self) -> None:
        """Drop the reader after its store, field or matches changed; the next use makes another."""
        self._reader = None
        self.__dict__.pop("_chains", None)

    @property
    def matches(self) -> Tracks | None:
        """Another tracker's tracks, where some were imported."""
        path = self.folder / "matches.npz"
        return Tracks.load(path) if path.is_file() else None

    @property
    def report(self) -> dict[str, Any]:
        """Contents of `report.json`."""
        return read_report(self.folder)

    def use_threads(self) -> None:
        """Limit torch to the CPU threads of the settings, for the read-out."""
        if self.config.threads:
            torch.set_num_threads(self.config.threads)

    def write_settings(self) -> None:
        """Write RUN/config.yaml."""
        write_atomic(self.folder / "config.yaml", to_yaml(self.config).encode())

    def queries(self, given: Queries = None, stride: int | None = None) -> np.ndarray:
        """Queries `(N, 3)` t, y, x, of a file where one is given; default a grid.

        It lies on `output.frame`, and on the middle frame of each other shot that lasts; where
        there are several it is coarser, so that there are about as many points in all.

        Args:
            given: queries, or a file of them.
            stride: of the grid, original pixels; default `output.grid`.
        """
        if given is not None:
            return given if isinstance(given, np.ndarray) else read_queries(given)[0]
        output, region, shots = self.config.output, self.store.region, self.store.shots
        others = (np.flatnonzero(shots == k) for k in np.unique(shots) if k != shots[output.frame])
        frames = [output.frame, *(each[len(each) // 2] for each in others if len(each) >= LASTING)]
        spacing = round((stride or output.grid) * len(frames) ** 0.5)
        return np.concatenate([region.queries(frame, spacing) for frame in frames])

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
        return self.with_source(source).reader.tracks(query_points, times)

    def dense(self, frame: float = 0, stride: int = 1, exact: bool = False) -> Tracks:
        """Trajectories of every `stride`-th pixel of a frame, row by row; see `pixel_reader`."""
        points = self.store.region.queries(frame, stride)
        return self.pixel_reader(frame, len(points), exact).tracks(points)

    def pixel_reader(self, frame: float, count: int, exact: bool = False) -> Reader:
        """The reader that answers `count` pixels spread over one frame.

        From coarse to fine, unless that is slower: where there are fewer pixels than anchors. Only
        whole frames have anchors. With `exact` every pixel is answered among all its candidates.
        """
        anchors = node_grid(self.store.size)[0][..., 0].size
        if (
            exact
            or count <= anchors
            or frame != int(frame)
            or isinstance(self.reader, FieldTracker)
        ):
            return self.reader
        return self.dense_reader(int(frame))

    def dense_reader(self, frame: int) -> Reader:
        """A reader of all pixels of one frame.

        Its anchors are kept in RUN/anchors for the next time; unfinished ones are continued. A
        folder that cannot be written costs only that: a run can be read from anywhere.

        Raises:
            OmniError: nor can a temporary folder be written.
        """
        kept, size, count = (
            self.folder / "anchors" / str(frame),
            self.store.size,
            self.store.num_frames,
        )
        key = self._inputs_of_tracks()
        with TemporaryDirectory() as temporary:
            try:
                make_folder(kept)
                stage = anchor_stage(kept, key, size, count)
            except (OSError, OmniError) as error:
                log.warning("anchors are not kept: %s", error)
                stage = anchor_stage(Path(temporary), key, size, count)
            total = node_grid(size)[0][..., 0].size
            with progress_bar("anchors", total, unit="tracks") as bar:
                anchors = answer_anchors(self.reader, frame, stage, bar.update)
        reader = copy(self.reader)  # with the camera's motion, which takes a while to find
        reader.anchors, reader.corrections = anchors, Corrections(reader.corrections.edits)
        return reader

    def _inputs_of_tracks(self) -> str:
        """Hash of what tracks are computed from."""
        stages = {name: stage["key"] for name, stage in self.store.manifest["stages"].items()}
        return digest(stages, digest_files(self.checkpoint, self.folder / "matches.npz", WEIGHTS))

    def warper(self, frames: Iterable[int] = ()) -> Warper:
        """Where each pixel of a frame lies in any other one; see `omni.warping`.

        Args:
            frames: counted from 0, that warps will lead to or from. After a fit their anchors
                correct the field; in a long video those of some, as each pass through all frames.
        """
        wanted = sorted(set(frames)) if self.fitted else []
        most = max(1, ANCHORED // self.store.num_frames)
        chosen = [int(part[len(part) // 2]) for part in np.array_split(wanted, most) if len(part)]
        found = (self.dense_reader(frame).anchors for frame in chosen)
        return Warper(self.reader, [anchors for anchors in found if anchors is not None])

    @cached_property
    def describer(self) -> "Describer | None":
        """Feature extractor of the stored descriptors; None if either is unavailable."""
        from omni.preprocess.descriptors import descriptor_weights, load_describer

        if self.store.descriptors is None:
            return None
        weights = descriptor_weights(self.config.descriptors)
        return None if weights is None else load_describer(weights, str(self.device))

    @cached_property
    def video(self) -> VideoSource:
        """The footage that the run was made from.

        Raises:
            OmniError: it has been moved, or it is another one.
        """
        return video_of(self.folder)

    @cached_property
    def legible_video(self) -> VideoSource:
        """The same, lightened or with more contrast where it needs that to be followed."""
        return self.video.legible()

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
            each frame (H, W, 3) in the values of `video.stored`; or its layer (H, W, 4) float32
            with premultiplied colours.

        Raises:
            OmniError: as `omni.warping.paintings`, or the footage cannot be read.

        >>> edited = next(iter(run.video)).copy()  # doctest: +SKIP
        >>> edited[100:150, 200:260] = 255, 0, 0  # doctest: +SKIP
        >>> frames = list(run.paint({0: edited}))  # doctest: +SKIP
        """
        return self.painted(paintings(pictures, self.video), keep_light, layer)

    def painted(
        self, given: list[Painting], keep_light: bool = False, layer: bool = False
    ) -> Iterator[np.ndarray]:
        """As `paint`, of paintings that are checked already."""
        warper = self.warper(painting.frame for painting in given)

        def one(frame: tuple[int, np.ndarray]) -> np.ndarray:
            t, plate = frame
            found = paint(t, plate, warper, given, keep_light)
            return found if layer else over(found, plate)

        return map_in_order(one, enumerate(self.video.stored()))

    def inpaint(
        self, masks: Mapping[int, np.ndarray], frames: Iterable[int] | None = None
    ) -> Iterator[Inpainted]:
        """The video without masked things: other frames show what is behind them.

        Args:
            masks: by frame, counted from 0: (H, W), not 0 where the thing is.
            frames: which are asked for; default all.

        Raises:
            OmniError: the footage cannot be read.
        """
        count, size = len(self.video), self.video.size
        things = [masks[t] > 0 if t in masks else np.zeros(size, bool) for t in range(count)]
        with self._plates() as plates:
            inpainting = Inpainting(plates, things, self.warper())
            yield from map_in_order(inpainting.frame, range(count) if frames is None else frames)

    @contextmanager
    def _plates(self) -> Iterator[np.ndarray]:
        """All frames (T, H, W, 3) in the values of `video.stored`, in a temporary file."""
        with TemporaryFile() as file:
            first = next(self.video.stored())
            plates = np.memmap(file, first.dtype, "w+", shape=(len(self.video), *first.shape))
            for t, plate in enumerate(self.video.stored()):
                plates[t] = plate
            yield plates

    @cached_property
    def _chains(self) -> LongTracks:
        """Integrated chains all over the picture, by which the camera's motion is found."""
        return chain_tracks(self.store)

    def transforms(
        self, frame: int = 0, model: Model = "perspective", query_points: np.ndarray | None = None
    ) -> Transforms:
        """Estimate the transforms that align the background or a target to a reference frame.

        Logs a warning if most points of the target are lost in some frames.

        Args:
            frame: Index of the reference frame.
            model: Motion model to remove.
            query_points: (N, 3) queries (t, y, x) on the target. Defaults to the background.

        Raises:
            OmniError: A query is outside the video, or too few are visible in the reference frame.

        >>> still = run.transforms().held(tracks)  # doctest: +SKIP
        """
        if query_points is None:
            return lock_background(self.store, self._chains, frame, model)
        return lock_target(self.store, self.tracks(query_points), frame, model)

    def stabilise(
        self, transforms: Transforms, fill: bool = True
    ) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Render the stabilized video.

        Args:
            transforms: Result of `transforms`, optionally smoothed or cropped.
            fill: Whether to fill the borders from other frames of the same shot.

        Yields:
            Each frame (H, W, 3) in the values of `video.stored`, and an (H, W) bool mask of the
            pixels that remain black because no frame covers them.

        Raises:
            OmniError: The video cannot be read.
        """
        camera = self.transforms() if fill else None
        with self._plates() as plates:
            yield from render_stabilized(self.store, plates, transforms, camera)

    def propagation(self, masks: Mapping[int, np.ndarray]) -> Propagation:
        """Labels of some frames, ready to be carried to any other one, in the run's region.

        Args:
            masks: by frame, counted from 0: (H, W) uint8 labels, 0 the background, 255 unknown.
        """
        annotated = {t: self.store.region.cut(labels) for t, labels in masks.items()}
        return Propagation(annotated, Links(self.store), self.reader.control_points())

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
        propagation, video = self.propagation(masks), self.legible_video
        return carry_labels(propagation, video, self.device, unknown, self.folder)

    def explain(self, query: Sequence[float]) -> Explanation:
        """Why the track of a query t, y, x is where it is; see `omni.run.explain`.

        >>> print(run.explain((0, 120, 200)))  # doctest: +SKIP
        """
        return self.reader.explain(query)

    def velocity(self, query_points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Velocities `(N, M, 2)` of queries at `(M,)` real times, original pixels per frame."""
        return self.reader.velocity(query_points, times)

    def at(self, time: float, query_points: np.ndarray | None = None) -> Tracks:
        """Where points are at one, possibly fractional, time in frames: `Tracks` with T = 1.

        `query_points` defaults to the exported grid of the run.
        """
        points = self.queries() if query_points is None else query_points
        return self.reader.tracks(points, np.array([time]))


def load(run: Path | str, device: str = "auto") -> Run:
    """Open a preprocessed run. Nothing in its folder changes.

    Where it has no fit yet, points follow its flows alone, which is less exact.

    Its settings are those of RUN/config.yaml; where that is missing, those of the fit.

    Args:
        run: the run folder.
        device: auto, cpu, cuda or cuda:N; that of the settings is the fit's.

    Raises:
        OmniError: no such run, not preprocessed yet, or damaged.
    """
    folder = Path(run)
    store, opened = Store.open(folder), Run(folder, settings_of(folder), device)
    opened.store, fitted = store, None
    if opened.checkpoint.is_file():
        field, of_fit, step = load_field(opened.checkpoint, store.num_frames, opened.device)
        fitted = field, step
        if not (folder / "config.yaml").is_file():
            opened.config = of_fit
    else:
        log.warning("%s has no fit: only tracks from optical flow are available", folder)
    opened.fitted = fitted
    opened.use_threads()
    return opened


def video_of(folder: Path, video: Path | str | None = None) -> VideoSource:
    """The footage that a run was made from.

    Args:
        folder: of the run.
        video: where the footage is, if it has been moved.

    Raises:
        OmniError: it is not there, or another one.
    """
    made_from = source_of(read_json(folder / "manifest.json"))
    recorded = made_from.get("path", made_from.get("name", ""))
    found = Path(video or folder / str(recorded))
    try:
        source = open_footage(found, settings_of(folder).data)
    except OmniError:
        if video:
            raise
        raise OmniError(f"the video of {folder} is not at {found}: name it with --video") from None
    if made_from.get("fingerprint", source.fingerprint) != source.fingerprint:
        raise OmniError(f"{found} is not the video of {folder}: name that with --video")
    return source


@contextmanager
def held(run: Run | Path | str, open_folder: Callable[[Path], Run]) -> Iterator[Run]:
    """Yield an open run as it is; open a folder, and lock it until the end of the block.

    Raises:
        OmniError: of `open_folder`; or another process holds the folder.
    """
    if isinstance(run, Run):
        yield run
        return
    opened = open_folder(Path(run))
    with locked(opened.folder):
        yield opened


def protect_inputs(out: Path | str, run: Run | Path | str, *inputs: object) -> None:
    """Check the output of a command that takes a run, its folder or its video.

    Raises:
        OmniError: Writing `out` would damage the run, its footage or one of `inputs`.
    """
    folder = run.folder if isinstance(run, Run) else Path(run)
    if not (folder / "manifest.json").is_file():
        folder, inputs = default_folder(folder, None), (folder, *inputs)
    ProtectedInputs(*inputs, run=folder).check_output(out)


def settings_of(
    folder: Path, config: Config | str | None = None, overrides: Sequence[str] = ()
) -> Config:
    """Settings of a run, whose folder need not exist.

    Args:
        folder: of the run.
        config: a Config, a preset's name or a YAML file; None: the run's own settings, else the
            preset for the device that is used.
        overrides: `section.key=value` texts laid over it.

    Raises:
        OmniError: bad settings, or there is no such device.
    """
    own = folder / "config.yaml"
    if config is None:
        config = str(own) if own.is_file() else preset_for(overrides)
    return load_config(config, overrides)


def new_run(folder: Path, config: Config) -> Run:
    """A run in a folder that is made where missing.

    Raises:
        OmniError: the folder cannot be written.
    """
    make_folder(folder)
    return Run(folder, config)


def preprocessed_run(
    folder: Path, config: Config | str | None = None, overrides: Sequence[str] = ()
) -> Run:
    """A run whose store is finished.

    Raises:
        OmniError: bad settings, no such run, not preprocessed yet, or damaged.
    """
    opened = Run(folder, settings_of(folder, config, overrides))
    opened.store = Store.open(folder)
    check_output(opened.config, opened.store.num_frames)
    return opened
