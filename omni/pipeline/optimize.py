"""The sequences of stages: `optimize`, its parts `preprocess_video` and `fit`, and `track`."""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TypeAlias

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.external_tracker import TrackerFunction
from omni.correspondences.imported.conversion import Layout, Matches, MatchesOrder
from omni.errors import OmniError, reject_options
from omni.geometry.queries import QueryOrder, check_queries
from omni.io.mask_arrays import MaskSource
from omni.io.tracks.queries import Queries, apply_order
from omni.io.video.arrays import VideoData
from omni.pipeline.inputs import (
    Inputs,
    locate_video,
    open_inputs,
    open_run_video,
    warn_about_changed_files,
)
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.outputs.flow_tracks import write_flow_tracks
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.outputs.previews import update_previews
from omni.pipeline.outputs.quality import log_quality, read_quality, record_quality
from omni.pipeline.outputs.track_files import check_dense, write_dense_tracks, write_tracks
from omni.pipeline.remembering import Memory, Options
from omni.pipeline.run import Run
from omni.pipeline.stages.correspondences import compute_long_tracks
from omni.pipeline.stages.fitting import fit_field
from omni.pipeline.stages.matches import OtherTracker, import_matches
from omni.pipeline.stages.preprocessing import preprocess, start_run
from omni.preprocess.objects.clicks import Objects
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device, has_unusable_gpu
from omni.runtime.files import remove
from omni.runtime.progress import StageProgress
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.options import DensePixels
from omni.storage.report import announce_other_versions
from omni.storage.settings import keep_preprocessing_settings, resolve_settings, save_settings
from omni.storage.store import Store

__all__ = ["Video", "fit", "optimize", "preprocess_video", "run_stages", "track"]

log = logging.getLogger(__name__)

Video: TypeAlias = VideoData | Run
"""A video file, folder of frames or pattern, frames in memory, or the video of a run."""

_FIXED_SETTINGS_REASON = "an open Run keeps its settings (pass its folder to change them)"


def run_stages(inputs: Inputs, options: Options, cluster: Cluster | None) -> Run:
    """Run the stages of `optimize` in order; see there for the arguments.

    Each stage leaves its result in the run folder, and is skipped if that is up to date.
    """
    folder, config, previews = inputs.folder, inputs.config, options.previews
    names = ["flow", "objects", "long tracks", "fit", "tracks"]
    if previews:
        names.append("previews")
    if options.dense:
        names.append("dense tracks")
    stages = StageProgress(names)
    with start_run(inputs, config, cluster) as preprocessing:
        # 1. Frames, optical flow and objects: store/
        with stages.show("flow"):
            preprocessing.compute_flow()
        with stages.show("objects"):
            store = preprocessing.find_objects()
        # 2. Correspondences: matches.npz, long_tracks/
        import_matches(store, config, options.other, inputs.video)
        with stages.show("long tracks"):
            long_tracks = compute_long_tracks(store, config, cluster)
        # 3. Field: checkpoint.safetensors
        with stages.show("fit"):
            fit_field(store, config, long_tracks, cluster)
        # 4. Tracks: tracks.npz
        run = Run(folder, config, video=inputs.video)
        with stages.show("tracks"):
            write_tracks(run, options.queries)
            if previews or options.refit or options.dense:  # they take a while longer
                log.info("the tracks are ready: %s", run.paths.tracks)
            if options.refit:
                _refit(run, cluster)
            elif options.resets("refit"):
                remove(RunPaths(run.paths.refit).edit_log)  # deactivates the refit
            # 5. Quality summary and previews: report.json, overlay.mp4, tensorboard/
            quality = read_quality(run) or record_quality(run)
        if previews:
            with stages.show("previews"):
                update_previews(run, inputs.video, run.paths.tracks)
        else:
            update_logs(run)
    if options.dense:  # 6. dense.npz, which has a lock of its own
        with stages.show("dense tracks"):
            write_dense_tracks(run, options.dense)
    log_quality(quality)
    return run


@validate_arguments
def optimize(
    video: Video,
    run: Run | Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: MaskSource = None,
    matches: Matches = None,
    queries: Queries = None,
    objects: Objects = (),
    tracker: TrackerFunction | str | None = None,
    matches_size: tuple[int, int] | None = None,
    matches_order: MatchesOrder | None = None,
    matches_frames: str = "",
    order: QueryOrder = "tyx",
    previews: bool | None = None,
    cluster: Cluster | None = None,
    dense: DensePixels | bool = False,
    reset: Sequence[str] = (),
) -> Run:
    """Preprocess a video, compute its long tracks, fit its field, and export the tracks.

    Every stage and output is skipped if it is up to date, and long ones resume if interrupted.
    A run remembers all arguments that determine its results, and logs those that it reuses.

    Args:
        video: Video file, folder of frames or pattern; or a NumPy array or torch tensor of shape
            (T, H, W, 3), (T, 3, H, W) or (T, H, W), which is saved in the run folder; or a `Run`,
            which is continued.
        run: Run folder or open run. Defaults to `runs/VIDEO_NAME`.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings or, for a
            new run, to the preset `default` with a GPU and `cpu` without.
        overrides: Settings of the form `section.key=value`, applied last.
        masks: Object masks as a folder, a video or one image; or as labels (T, H, W), (H, W) of the
            first frame, or (H, W) by frame index. None keeps the run's masks or clicks, and "none"
            drops them to return to automatic objects.
        matches: Another tracker's `Tracks`, or a file of them, to supervise the fit and correct
            all tracks. None keeps the run's imported tracks, and "none" drops them.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points, whose tracks are written
            to `tracks.npz`. Defaults to those of the run, or else to a grid.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        tracker: Tracker to call for such tracks, on queries that omni chooses: "bootstapir"
            (recommended), "tapir", "cotracker3" (non-commercial), an entry point of
            `omni.trackers`, `module:function`, or `tracker(video, queries) -> (tracks, visible)`.
            It receives (T, H, W, 3) uint8 RGB frames and (N, 3) queries (t, y, x) in their pixels,
            and returns positions (N, T, 2) as (x, y) and their visibility (N, T). The run keeps
            the result. It is called again unless it has an unchanged attribute `cache_key`.
        matches_size: (H, W) of the frames that the positions of `matches` refer to, or (1, 1) if
            they are normalized. Defaults to the size that they state, or else to the video's.
        matches_order: Order of their axes of points (n) and frames (t), and of their coordinates.
        matches_frames: Their source frame numbers, as FIRST-LAST or FIRST-LASTxSTEP. Defaults to
            those that they state, or else to the processed frames.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos. A new run does.
        cluster: An `omni.Cluster` that computes the optical flow, the long tracks and the fit.
        dense: Whether to write every pixel of the first frame, or other pixels, to `dense.npz`.
        reset: Remembered options to return to their defaults: "all", or some of "config", "frames",
            "region", "colorspace", "fps", "masks", "queries", "matches", "dense" and
            "previews".

    Returns:
        The finished run, which can track any point of any frame.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    other = OtherTracker(matches, tracker, Layout(matches_size, matches_order, matches_frames))
    pixels = DensePixels() if dense is True else dense or None
    given = Options(config, overrides, masks, objects, queries, other, pixels, reset, previews)
    inputs, options = _open_arguments(
        video, run, given, ["masks", "queries", "matches", "dense", "previews"], cluster
    )
    if inputs.config.device == "auto" and has_unusable_gpu():
        log.warning(
            "found an NVIDIA GPU, but torch %s cannot use it: get a CUDA build from pytorch.org",
            torch.__version__,
        )
    return run_stages(inputs, options, cluster)


@validate_arguments
def track(
    video: Video,
    run: Run | Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: MaskSource = None,
    queries: Queries = None,
    objects: Objects = (),
    order: QueryOrder = "tyx",
    previews: bool | None = None,
    cluster: Cluster | None = None,
    reset: Sequence[str] = (),
) -> Run:
    """Track points by chaining optical flow, without fitting a motion field.

    Args:
        video: Video file, folder of frames, pattern, or array of frames; see `optimize`.
        run: Run folder or open run. Defaults to `runs/VIDEO_NAME`.
        config: Settings, preset name or YAML file; see `optimize` for the default.
        overrides: Settings of the form `section.key=value`, applied last.
        masks: Object masks; see `optimize`.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points; see `optimize`.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos. A new run does.
        cluster: An `omni.Cluster` that computes the optical flow.
        reset: Remembered options to return to their defaults; see `optimize`.

    Returns:
        The run, which can track any point. The tracks of the queries are in `run.paths.chains`.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    given = Options(config, overrides, masks, objects, queries, reset=reset, previews=previews)
    inputs, options = _open_arguments(video, run, given, ["masks", "queries", "previews"], cluster)
    names = ["flow", "objects", "tracks"]
    stages = StageProgress([*names, "previews"] if options.previews else names)
    with start_run(inputs, inputs.config, cluster) as preprocessing:
        with stages.show("flow"):
            preprocessing.compute_flow()
        with stages.show("objects"):
            preprocessing.find_objects()
        opened = Run(inputs.folder, inputs.config, video=inputs.video)
        unfitted = opened.without_fit()  # the folder may hold an earlier fit
        with stages.show("tracks"):
            write_flow_tracks(unfitted, options.queries)
            quality = read_quality(unfitted) or record_quality(unfitted)
        if options.previews:
            with stages.show("previews"):
                update_previews(
                    unfitted, inputs.video, opened.paths.chains, options.queries is not None
                )
    log_quality(quality)
    return opened


@validate_arguments
def preprocess_video(
    video: Path | str,
    run: Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: Path | str | None = None,
    objects: Objects = (),
    cutouts: bool = True,
    reset: Sequence[str] = (),
) -> Run:
    """Compute and store frames, masks, optical flow and consistency maps.

    See `optimize` for the arguments. With `cutouts=False`, the optical flow of the individual
    objects is left for a later call.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    given = Options(config, overrides, masks, objects, reset=reset)
    inputs, _ = _open_arguments(video, run, given, ["masks"])
    preprocess(inputs, inputs.config, cutouts)
    return Run(inputs.folder, inputs.config)


@validate_arguments
def fit(
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    cluster: Cluster | None = None,
) -> Run:
    """Fit the motion field of a preprocessed run, resuming from its checkpoint if possible.

    The long tracks are computed first, unless they are up to date.

    Args:
        run: Open run or run folder. A fit that is up to date is not repeated.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings. It is not
            allowed with an open run and must not change the preprocessing.
        overrides: Settings of the form `section.key=value`, with the same restrictions.
        cluster: An `omni.Cluster` that tracks the shots and fits the windows.

    Returns:
        The fitted run.

    Raises:
        OmniError: The settings are invalid, or the run is not preprocessed, damaged or locked.
    """
    if isinstance(run, Run):
        reject_options(_FIXED_SETTINGS_REASON, config=config, set=overrides)
        opened, saved = run, run.saved_config
    else:
        saved = Memory(Path(run), Options(config, overrides), []).config
        if RunPaths(Path(run)).config.is_file():
            saved = keep_preprocessing_settings(saved, resolve_settings(Path(run)), overrides)
        opened = open_preprocessed(Path(run), saved)
    # An unavailable device or cluster must fail before the settings are saved.
    settings = replace(saved, device=str(opened.device))
    if cluster:
        cluster.connect(opened.folder, saved.device)
        settings = saved  # its jobs choose their own device
    with lock_run(opened.folder):
        save_settings(opened.folder, saved)  # an interrupted command resumes with them
        store = _finish_preprocessing(opened, saved, cluster)
        opened.reload()  # the caller's run may have read files that are about to change
        fit_field(store, settings, compute_long_tracks(store, settings, cluster), cluster)
        update_logs(Run(opened.folder, saved, "cpu"))
    return opened


def _open_arguments(
    video: Video,
    run: Run | Path | str | None,
    given: Options,
    groups: Sequence[str],
    cluster: Cluster | None = None,
) -> tuple[Inputs, Options]:
    """Add what the run remembers (see `Memory`), and validate all inputs before any work starts."""
    if isinstance(video, Run):
        video, run = video.video.path, video if run is None else run
    if isinstance(run, Run):
        run.reload()  # its files are about to change
        run = run.folder
    with locate_video(video, run) as (path, folder):
        announce_other_versions(folder)
        memory = Memory(folder, given, groups)
        source = open_run_video(path, folder, memory.config)
        timeline = (source or Store(folder)).timeline
        options = memory.recall(timeline, source is not None)
        files = options.masks, options.queries, options.other.matches
        if source and given.queries is None and isinstance(options.queries, np.ndarray):
            with _blame_memory("queries"):
                check_queries(options.queries, len(source), source.region(0))
        inputs = open_inputs(source or path, folder, memory.config, *files, options.objects)
        options.other.check(source)
        if options.dense:
            with nullcontext() if given.dense else _blame_memory("dense"):
                check_dense(options.dense, inputs)
        if cluster is None and any(text.startswith("device") for text in given.overrides):
            choose_device(memory.config.device)
    return memory.update(options, inputs), options


@contextmanager
def _blame_memory(option: str) -> Iterator[None]:
    """Add to an `OmniError` that it concerns an option of an earlier command."""
    try:
        yield
    except OmniError as error:
        raise OmniError(f"{error} (the run remembers this: add --reset {option})") from None


def _finish_preprocessing(run: Run, saved: Config, cluster: Cluster | None) -> Store:
    """Complete the preprocessing that is pending or from another version, and outdates a fit."""
    warn_about_changed_files(run.folder)
    is_pending = announce_other_versions(run.folder) or run.store.pending
    try:
        video = run.video
    except OmniError:
        log.warning("the video of %s has moved or changed: fitting what is stored", run.folder)
        return run.store
    if not is_pending:
        return run.store
    return preprocess(Inputs(run.folder, run.config, video), saved, cluster=cluster)
