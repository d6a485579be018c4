"""The pipeline stages, and `optimize` and `track`, which run them in sequence.

Stages accept an open `Run` or a run folder. They skip work that is already complete for the same
inputs and settings, so calling a stage again resumes it.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import numpy as np
import torch

from omni.config import Config
from omni.core.tracks import QueryOrder
from omni.errors import OmniError, reject_options
from omni.evaluation.baselines import predict_baseline
from omni.evaluation.flow_tracks import Method
from omni.field.progress import read_fit_progress
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order
from omni.pipeline.arrays import Video, locate_video
from omni.pipeline.checks import MaskSource, keep_preprocessing_settings
from omni.pipeline.clicks import Objects, cache_clicked_masks
from omni.pipeline.edit_log import EditLog
from omni.pipeline.estimate import Outputs, estimate_run
from omni.pipeline.exports import export
from omni.pipeline.fitting import Fit, start_workers_early
from omni.pipeline.flow_tracks import write_flow_tracks, write_preliminary_tracks
from omni.pipeline.grid import make_default_queries
from omni.pipeline.inputs import Inputs, open_inputs
from omni.pipeline.loading import create_run, open_locked, open_preprocessed, protect_inputs
from omni.pipeline.matches import Layout, Matches, MatchesOrder, check_matches, import_matches
from omni.pipeline.previews import visualize
from omni.pipeline.protection import record_inputs
from omni.pipeline.quality import log_quality, record_quality
from omni.pipeline.run import Run
from omni.pipeline.settings import resolve_settings
from omni.pipeline.state import hash_supervision
from omni.pipeline.trackers import Tracker
from omni.preprocess.cost import Workload
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import has_unusable_gpu
from omni.runtime.executor import Executor
from omni.runtime.files import reject_folder, remove
from omni.runtime.progress import show_run_progress
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_estimate, record_stage
from omni.storage.store import Store
from omni.tracking.corrections import Edit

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
    cluster: Executor | None = None,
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
        cluster: An `omni.Cluster` that computes the optical flow and fits the windows.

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
    omitted = ("the tracker",) * (tracker is not None) + ("the refit",) * refit
    outputs = Outputs(previews, fit=True, omitted=omitted)
    fits_here = cluster is None and not RunPaths(folder).checkpoint.exists()
    local_frames = len(inputs.video) if inputs.video is not None and fits_here else 0
    with (
        open_locked(folder, lambda folder: create_run(folder, settings)) as opened,
        start_workers_early(settings, local_frames, opened.device),
        _preprocess(inputs, opened, cluster, outputs=outputs),
    ):
        import_matches(opened, matches, tracker, layout, inputs.video)
        reusing = opened.with_track_reuse()
        if previews and settings.output.source == "fused":
            log.info("tracks without the field: %s", write_flow_tracks(reusing, queries))
        fit(opened, cluster=cluster)
        export(reusing, None, queries, edits=False)
        remove(opened.paths.preliminary)
        if previews or refit:  # they take a while longer
            log.info("the tracks are ready: %s", opened.paths.tracks)
        if refit:
            fit(opened, refit=True, cluster=cluster)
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
    cluster: Executor | None = None,
) -> Run:
    """Compute and store frames, masks, optical flow and consistency maps.

    See `optimize` for the arguments. `config` and `overrides` are not allowed with an open run.
    With `cutouts=False`, the optical flow of the individual objects is left for a later call.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    if isinstance(run, Run):
        reject_options(_FIXED_SETTINGS_REASON, config=config, set=overrides)
    folder = run.folder if isinstance(run, Run) else Path(run)
    settings = run.config if isinstance(run, Run) else resolve_settings(folder, config, overrides)
    inputs = (
        video
        if isinstance(video, Inputs)
        else open_inputs(video, folder, settings, masks, objects=objects)
    )
    with (
        open_locked(run, lambda folder: create_run(folder, settings)) as opened,
        _preprocess(inputs, opened, cluster, cutouts),
    ):
        return opened


@contextmanager
def _preprocess(
    inputs: Inputs,
    run: Run,
    cluster: Executor | None,
    cutouts: bool = True,
    outputs: Outputs | None = None,
) -> Iterator[None]:
    """Preprocess a locked run, under one estimate and progress display with the block after it.

    Args:
        inputs: Open video and masks.
        run: Run to write.
        cluster: Cluster that computes the optical flow.
        cutouts: Whether to compute the flow of the individual objects.
        outputs: Work of the block.
    """
    from omni.preprocess.pipeline import prepare

    video, points, folder, is_slow = inputs.video, inputs.points, run.folder, False

    def on_start(work: Workload) -> None:
        nonlocal is_slow
        assert video is not None
        run.write_settings()
        if inputs.objects and inputs.masks:
            cache_clicked_masks(inputs.masks, inputs.objects, video, folder)
        if work.pending:
            remove(run.paths.preliminary)  # It may be of other inputs.
        if outputs is None and not work.pending:
            return
        estimate = estimate_run(run, work, video.region(0).extent, outputs, points)
        if cluster:
            estimate.caveats.append("for this machine alone")
        is_slow = work.segments or (estimate.fits and run.config.output.source == "field")
        log.info("estimate for %d frames at %dx%d: %s", len(video), *work.size[::-1], estimate)
        record_estimate(folder, estimate.to_json())
        display.enter_context(show_run_progress(estimate.phases))

    def on_flow(store: Store) -> None:
        if is_slow and outputs and outputs.previews:
            grid = make_default_queries(store, run.config.output)
            write_preliminary_tracks(store, grid if points is None else points)

    with ExitStack() as display:
        with record_stage(folder, "preprocess") as record:
            if video is None:
                run.write_settings()
            else:
                if np.isnan(video.timeline.fps):
                    log.info(
                        "the frame rate is unknown: to get times in seconds, add --set data.fps=24 "
                        "with the actual rate"
                    )
                # Settings whose weights are unavailable must not replace those of a finished run.
                prepare(
                    video,
                    folder,
                    run.config,
                    inputs.masks,
                    on_start=on_start,
                    on_flow=on_flow,
                    cutouts=cutouts,
                    cluster=cluster,
                )
            run.reload()
            plate, frames = run.paths.plate, run.store.file("frames")
            if plate.is_file() and plate.stat().st_mtime < frames.stat().st_mtime:
                remove(plate)  # The viewer's copy of the video is out of date.
            record_inputs(folder, inputs.sources)
            record["pairs"] = len(run.store.pairs)
            record["store_bytes"] = sum(f.stat().st_size for f in run.store.folder.iterdir())
        yield


@validate_arguments
def fit(
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    refit: bool = False,
    cluster: Executor | None = None,
) -> Run:
    """Fit the motion field of a preprocessed run, resuming from its checkpoint if possible.

    Args:
        run: Open run or run folder. A fit that is up to date is not repeated.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings. It is not
            allowed with an open run and must not change the preprocessing.
        overrides: Settings of the form `section.key=value`, with the same restrictions.
        refit: Whether to fit a second field that is also supervised by manually pinned tracks. It
            is used instead of the first fit until one of those pins is undone.
        cluster: An `omni.Cluster` that fits the windows.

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
    _finish_preprocessing(opened, cluster)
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
    _, finished = read_fit_progress(checkpoint, store, settings, hash_supervision(matches, pins))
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
    ):
        opened.write_settings()
        remove(RunPaths(opened.paths.refit).edit_log)  # Deactivate the previous refit.
        planned = Fit.plan(store, settings, checkpoint, matches, pins, pinned)
        record.update(planned.run(store, device, cluster))
    if refit:
        EditLog(folder).overwrite(pins)  # Recording the pins activates the refit.
    opened.reload()
    return opened


def _finish_preprocessing(run: Run, cluster: Executor | None) -> None:
    """Run the stages that other commands left pending, since they would outdate a fit."""
    if not run.store.pending:
        return
    try:
        video = run.video
    except OmniError:
        log.warning("the video of %s has moved or changed: fitting what is stored", run.folder)
        return
    with lock_run(run.folder):
        preprocess_video(Inputs(video, None), run, cluster=cluster)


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
    cluster: Executor | None = None,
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
        previews: Whether to write the preview videos and preliminary tracks.
        cluster: An `omni.Cluster` that computes the optical flow.

    Returns:
        The run, which can track any point. The tracks of the queries are in `run.paths.chains`.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    with locate_video(video, run) as (video, folder):
        settings = resolve_settings(folder, config, overrides)
        inputs = open_inputs(video, folder, settings, masks, queries, objects=objects)
    with (
        open_locked(folder, lambda folder: create_run(folder, settings)) as opened,
        _preprocess(inputs, opened, cluster, outputs=Outputs(previews)),
    ):
        path = write_flow_tracks(opened, queries)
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
