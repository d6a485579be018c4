"""The pipeline stages, and `optimize` and `track`, which run them in sequence.

Stages accept an open `Run` or a run folder. They skip work that is already complete for the same
inputs and settings, so calling a stage again resumes it.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from omni import __version__
from omni.config import Config
from omni.core.tracks import QueryOrder
from omni.errors import OmniError, reject_options
from omni.evaluation.baselines import predict_baseline
from omni.evaluation.flow_tracks import Method
from omni.field.progress import read_fit_progress, read_held_out_errors
from omni.geometry.coords import processing_size
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order
from omni.pipeline.arrays import Video, locate_video
from omni.pipeline.checks import MaskSource, keep_preprocessing_settings
from omni.pipeline.clicks import Objects, cache_clicked_masks
from omni.pipeline.edit_log import EditLog
from omni.pipeline.exports import export
from omni.pipeline.fitting import make_trainers
from omni.pipeline.inputs import Inputs, open_inputs
from omni.pipeline.loading import create_run, open_locked, open_preprocessed, protect_inputs
from omni.pipeline.matches import Layout, Matches, MatchesOrder, check_matches, import_matches
from omni.pipeline.previews import visualize
from omni.pipeline.protection import record_inputs
from omni.pipeline.quality import log_quality, record_quality
from omni.pipeline.run import Run
from omni.pipeline.settings import resolve_settings
from omni.pipeline.state import hash_supervision
from omni.pipeline.summary import describe_expected_cost
from omni.pipeline.trackers import Tracker
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import has_unusable_gpu
from omni.runtime.files import reject_folder, remove
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.runtime.provenance import code_revision
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.tracking.corrections import Edit
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH
from omni.viz.summaries import Summaries

__all__ = [
    "fit",
    "optimize",
    "preprocess_video",
    "track",
    "track_baseline",
]

log = logging.getLogger(__name__)

_FIXED_SETTINGS_REASON = "an open Run keeps its settings (pass its folder to change them)"


@validate_arguments
def optimize(
    video: Video,
    run: Run | Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: MaskSource = None,
    matches: Matches = None,
    queries: Queries = None,
    refit: bool = False,
    objects: Objects = (),
    tracker: Tracker | str | None = None,
    matches_size: tuple[int, int] | None = None,
    matches_order: MatchesOrder | None = None,
    matches_frames: str = "",
    order: QueryOrder = "tyx",
    previews: bool = True,
) -> Run:
    """Run the full pipeline on a video: preprocess, fit, export tracks and visualize.

    Preprocessing and fitting resume after an interruption, and are skipped if they are up to date.
    `tracks.npz` and the preview videos are always rewritten.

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
            to `tracks.npz`. Defaults to a grid.
        refit: Whether to fit a second field that is also supervised by manual pins; see `fit`.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        tracker: Function `tracker(video, queries) -> (tracks, visible)` to call for such tracks, on
            queries that omni chooses; or `module:function`, or an entry point of `omni.trackers`.
            It receives (T, H, W, 3) uint8 RGB frames and (N, 3) queries (t, y, x) in their pixels,
            and returns positions (N, T, 2) as (x, y) and their visibility (N, T). The run keeps
            the result; add `matches="none"` to call the same tracker again.
        matches_size: (H, W) of the frames that the positions of `matches` refer to, or (1, 1) if
            they are normalized. Defaults to the size that they state, or else to the video's.
        matches_order: Order of their axes of points (n) and frames (t), and of their coordinates.
        matches_frames: Their source frame numbers, as FIRST-LAST or FIRST-LASTxSTEP. Defaults to
            those that they state, or else to the processed frames.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos and preliminary tracks.

    Returns:
        The finished run, which can track any point of any frame.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    with locate_video(video, run) as (video, folder):
        settings = resolve_settings(folder, config, overrides)
        inputs = open_inputs(video, folder, settings, masks, queries, matches, objects)
        layout = Layout(matches_size, matches_order, matches_frames)
        check_matches(matches, tracker, layout, inputs.video)
    if settings.device == "auto" and has_unusable_gpu():
        log.warning(
            "found an NVIDIA GPU, but torch %s cannot use it: get a CUDA build from pytorch.org",
            torch.__version__,
        )
    with open_locked(folder, lambda folder: create_run(folder, settings)) as opened:
        if inputs.video is not None:
            points = inputs.video.region(0).grid_queries(0, settings.output.grid)
            size = processing_size(inputs.video.region(0).extent, settings.data.resolution)
            estimate = describe_expected_cost(
                settings, len(inputs.video), size, len(points), opened.device
            )
            log.info("estimated cost after preprocessing: %s", estimate)
        preprocess_video(inputs, opened)
        import_matches(opened, matches, tracker, layout, inputs.video)
        reusing = opened.with_track_reuse()
        if previews and settings.output.source == "fused":
            log.info("preliminary tracks from optical flow: %s", _write_flow_tracks(reusing))
        fit(opened)
        export(reusing, None, queries, edits=False)
        log.info("the tracks are ready: %s", opened.paths.tracks)
        if refit:
            fit(opened, refit=True)
        quality = record_quality(opened)
        if previews:
            visualize(opened, inputs.video, precomputed=Tracks.load(opened.paths.tracks))
    log_quality(quality)
    return opened


@validate_arguments
def preprocess_video(
    video: Inputs | Path | str,
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: Path | str | None = None,
    objects: Objects = (),
    cutouts: bool = True,
) -> Run:
    """Compute and store frames, masks, optical flow and consistency maps.

    See `optimize` for the arguments. `config` and `overrides` are not allowed with an open run.
    With `cutouts=False`, the optical flow of the individual objects is left for a later call.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    from omni.preprocess.pipeline import prepare

    if isinstance(run, Run):
        reject_options(_FIXED_SETTINGS_REASON, config=config, set=overrides)
    folder = run.folder if isinstance(run, Run) else Path(run)
    settings = run.config if isinstance(run, Run) else resolve_settings(folder, config, overrides)
    inputs = (
        video
        if isinstance(video, Inputs)
        else open_inputs(video, folder, settings, masks, objects=objects)
    )
    with open_locked(run, lambda folder: create_run(folder, settings)) as opened:

        def on_start() -> None:
            opened.write_settings()
            if inputs.objects and inputs.masks and inputs.video:
                cache_clicked_masks(inputs.masks, inputs.objects, inputs.video, folder)

        with record_stage(folder, "preprocess") as record:
            if inputs.video is None:
                opened.write_settings()
            else:
                if np.isnan(inputs.video.timeline.fps):
                    log.info(
                        "the frame rate is unknown: to get times in seconds, add --set data.fps=24 "
                        "with the actual rate"
                    )
                # Settings whose weights are unavailable must not replace those of a finished run.
                prepare(
                    inputs.video, folder, settings, inputs.masks, on_start=on_start, cutouts=cutouts
                )
            opened.reload()
            plate, frames = opened.paths.plate, opened.store.file("frames")
            if plate.is_file() and plate.stat().st_mtime < frames.stat().st_mtime:
                remove(plate)  # The viewer's copy of the video is out of date.
            record_inputs(folder, inputs.sources)
            record["pairs"] = len(opened.store.pairs)
            record["store_bytes"] = sum(f.stat().st_size for f in opened.store.folder.iterdir())
    return opened


@validate_arguments
def fit(
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    refit: bool = False,
) -> Run:
    """Fit the motion field of a preprocessed run, resuming from its checkpoint if possible.

    Args:
        run: Open run or run folder. A fit that is up to date is not repeated.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings. It is not
            allowed with an open run and must not change the preprocessing.
        overrides: Settings of the form `section.key=value`, with the same restrictions.
        refit: Whether to fit a second field that is also supervised by manually pinned tracks. It
            is used instead of the first fit until one of those pins is undone.

    Returns:
        The fitted run.

    Raises:
        OmniError: The settings are invalid, or the run is not preprocessed, damaged or locked.
    """
    if isinstance(run, Run):
        reject_options(_FIXED_SETTINGS_REASON, config=config, set=overrides)
        opened = run
    else:
        settings = resolve_settings(Path(run), config, overrides)
        if RunPaths(Path(run)).config.is_file():
            settings = keep_preprocessing_settings(settings, resolve_settings(Path(run)), overrides)
        opened = open_preprocessed(Path(run), settings)
    _finish_preprocessing(opened)
    store, settings, device = opened.store, opened.config, opened.device
    matches, folder, pins = opened.matches, opened.folder, list[Edit]()
    if refit:
        folder, pins = (
            opened.paths.refit,
            [edit for edit in opened.edits.active if edit.kind == "pin"],
        )
        if not pins:
            log.info("skipping the refit: no track has been corrected with a pin")
            return opened
    checkpoint = RunPaths(folder).checkpoint
    step, finished = read_fit_progress(checkpoint, store, settings, hash_supervision(matches, pins))
    if finished:
        log.info("the fit is up to date")
        if config or overrides:  # output settings can change without a new fit
            with lock_run(opened.folder):
                opened.write_settings()
        if refit:
            EditLog(folder).overwrite(pins)
        return opened
    pinned = opened.tracks(np.array([pin.query for pin in pins])) if pins else None
    with (
        lock_run(opened.folder),
        lock_run(folder),
        torch_threads(settings.threads or torch.get_num_threads()),
        record_stage(opened.folder, folder.name if refit else "fit") as record,
        Summaries(RunPaths(folder).tensorboard, settings, step) as summaries,
    ):
        opened.write_settings()
        remove(RunPaths(opened.paths.refit).edit_log)  # Deactivate the previous refit.
        record["rollbacks"], record["held_out"], record["diverged"] = 0, [], False
        for trainer in make_trainers(store, settings, checkpoint, device, matches, pins, pinned):
            trainer.on_scalars, trainer.on_images = summaries.log_scalars, summaries.log_images
            # The operations are so small that thread synchronization costs more than it gains,
            # especially on a busy machine.
            with torch_threads(settings.threads or 1):
                trainer.run()
            record["steps"] = trainer.global_step
            record["windows"] = [[span[0], span[-1]] for span in trainer.windows]
            if trainer.window == len(trainer.windows) - 1:
                record["held_out"] = read_held_out_errors(checkpoint, trainer.key)
            record["rollbacks"] += trainer.rollbacks
            if trainer.diverged:
                record["diverged"] = True
                log.warning("the fit stopped at step %d: its loss kept diverging", trainer.step)
            del trainer  # free this window before the next one is initialized
    if refit:
        EditLog(folder).overwrite(pins)  # Recording the pins activates the refit.
    opened.reload()
    return opened


def _finish_preprocessing(run: Run) -> None:
    """Run the stages that other commands left pending, since they would outdate a fit."""
    if not run.store.pending:
        return
    try:
        video = run.video
    except OmniError:
        log.warning("the video of %s has moved or changed: fitting what is stored", run.folder)
        return
    with lock_run(run.folder):
        preprocess_video(Inputs(video, None), run)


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
    previews: bool = True,
) -> Run:
    """Track points by chaining optical flow, without fitting a motion field.

    Args:
        video: Video file, folder of frames, pattern, or array of frames; see `optimize`.
        run: Run folder or open run. Defaults to `runs/VIDEO_NAME`.
        config: Settings, preset name or YAML file; see `optimize` for the default.
        overrides: Settings of the form `section.key=value`, applied last.
        masks: Object masks; see `optimize`.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points. Defaults to a grid.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos.

    Returns:
        The run, which can track any point. The tracks of the queries are in `run.paths.chains`.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    with locate_video(video, run) as (video, folder):
        settings = resolve_settings(folder, config, overrides)
        inputs = open_inputs(video, folder, settings, masks, queries, objects=objects)
    with open_locked(folder, lambda folder: create_run(folder, settings)) as opened:
        preprocess_video(inputs, opened)
        path = _write_flow_tracks(opened, queries)
        tracks, quality = Tracks.load(path), record_quality(opened.without_fit())
        if queries is not None:
            opened.without_fit().predictor.lost.warn(tracks)
        if previews:
            visualize(
                opened.without_fit(),
                inputs.video,
                tracks=None if queries is None else tracks,
                precomputed=tracks,
            )
    log_quality(quality)
    return opened


def _write_flow_tracks(run: Run, queries: Queries = None) -> Path:
    """Write the tracks from chained flow to `chains.npz`, unless that file is up to date."""
    path, points = run.paths.chains, run.queries(queries)

    def compute_key() -> str:
        """Hash the code, settings and files that determine whether the tracks are up to date."""
        # The output is hashed too, so that a damaged or replaced file is rewritten.
        stored = [run.store.manifest[part] for part in ("stages", "video")]
        files = digest_files(path, run.paths.matches, SELECTOR_WEIGHTS_PATH)
        return digest(
            __version__, code_revision(), stored, vars(run.config.tracking), points.tolist(), files
        )

    run.apply_thread_limit()
    if run.report.get("stages", {}).get("chains", {}).get("key") == compute_key():
        log.info("the tracks from optical flow are up to date")
        return path
    with record_stage(run.folder, "chains") as record:
        predictor = run.uncorrected().without_fit().predictor
        with progress_bar("chaining flow", len(points), unit="tracks") as bar:
            tracks = predictor.tracks(points, None, bar.update)
        replace(tracks, output_guard=None).save(path)  # the guard protects this very file
        record["key"] = compute_key()
        record["visible"] = round(float(tracks.visible.mean()), 4)
        record["median_sigma"] = round(float(np.median(tracks.sigma)), 3)
    return path


@validate_arguments
def track_baseline(
    run: Path | str, path: Path | str, method: Method, queries: Queries = None
) -> None:
    """Track points with a baseline from `omni.evaluation.baselines` and save them to `path`.

    Raises:
        OmniError: The run cannot be opened, a query is invalid, or the file cannot be written.
    """
    protect_inputs(path, run, queries)
    reject_folder(Path(path))
    opened = open_preprocessed(Path(run))
    predict_baseline(opened.store, opened.queries(queries), method).save(path)
