"""The preprocessing stage: frames, optical flow and objects, computed by `omni.preprocess`.

It also shows the estimate of the whole run, because only preprocessing knows its pending work.
"""

import logging
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from omni.config import Config
from omni.errors import OmniError, reject_options
from omni.io.protection import record_inputs
from omni.pipeline.estimate import Outputs, estimate_run
from omni.pipeline.inputs import Inputs, open_inputs
from omni.pipeline.loading import FIXED_SETTINGS_REASON, create_run, open_locked
from omni.pipeline.outputs.flow_tracks import write_preliminary_tracks
from omni.pipeline.run import Run
from omni.preprocess.cost import Workload
from omni.preprocess.objects.clicks import Objects, cache_clicked_masks
from omni.runtime.arguments import validate_arguments
from omni.runtime.executor import Executor
from omni.runtime.files import remove
from omni.runtime.progress import show_run_progress
from omni.storage.lock import lock_run
from omni.storage.report import record_estimate, record_stage
from omni.storage.settings import resolve_settings
from omni.storage.store import Store
from omni.tracking.grid import make_default_queries

__all__ = ["finish_preprocessing", "preprocess", "preprocess_video"]

log = logging.getLogger(__name__)


def preprocess(
    run: Run,
    inputs: Inputs,
    cluster: Executor | None,
    display: ExitStack,
    outputs: Outputs | None = None,
    cutouts: bool = True,
) -> None:
    """Complete the store of a locked run, and record the stage in its report.

    Args:
        run: Run to write.
        inputs: Open video and masks.
        cluster: Cluster that computes the optical flow.
        display: Stack that keeps the progress display open for the later stages.
        outputs: Work of those stages, which the estimate and the display include.
        cutouts: Whether to compute the flow of the individual objects.

    Raises:
        OmniError: An input is unreadable, or weights or disk space are unavailable.
    """
    from omni.preprocess.pipeline import prepare

    video, points, folder, is_slow = inputs.video, inputs.points, run.folder, False

    def on_start(work: Workload) -> None:
        nonlocal is_slow
        assert video is not None
        # Only now, because settings whose weights are unavailable must not replace a run's.
        run.state.write_settings()
        if inputs.objects and inputs.masks:
            cache_clicked_masks(inputs.masks, inputs.objects, video, folder)
        if work.pending:
            remove(run.paths.preliminary)  # It may be of other inputs.
        if outputs is None and not work.pending:
            return
        estimate = estimate_run(run, work, video.region(0).extent, outputs, points)
        if cluster:
            estimate.caveats.append("for this machine alone")
        is_slow = work.segments or estimate.fits
        log.info("estimate for %d frames at %dx%d: %s", len(video), *work.size[::-1], estimate)
        record_estimate(folder, estimate.to_json())
        display.enter_context(show_run_progress(estimate.phases))

    def on_flow(store: Store) -> None:
        if is_slow and outputs and outputs.previews:
            grid = make_default_queries(store, run.config.output)
            write_preliminary_tracks(store, grid if points is None else points)

    with record_stage(folder, "preprocess") as record:
        if video is None:
            run.state.write_settings()
        else:
            if np.isnan(video.timeline.fps):
                log.info(
                    "the frame rate is unknown: to get times in seconds, add --set data.fps=24 "
                    "with the actual rate"
                )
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
        run.state.reload()
        plate, frames = run.paths.plate, run.store.file("frames")
        if plate.is_file() and plate.stat().st_mtime < frames.stat().st_mtime:
            remove(plate)  # The viewer's copy of the video is out of date.
        record_inputs(folder, inputs.sources)
        record["pairs"] = len(run.store.pairs)
        record["store_bytes"] = sum(f.stat().st_size for f in run.store.folder.iterdir())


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

    See `omni.optimize` for the arguments. An open run allows neither `config` nor `overrides`.
    With `cutouts=False`, the optical flow of the individual objects is left for a later call.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    if isinstance(run, Run):
        reject_options(FIXED_SETTINGS_REASON, config=config, set=overrides)
    folder = run.folder if isinstance(run, Run) else Path(run)
    settings = run.config if isinstance(run, Run) else resolve_settings(folder, config, overrides)
    inputs = (
        video
        if isinstance(video, Inputs)
        else open_inputs(video, folder, settings, masks, objects=objects)
    )
    with (
        open_locked(run, lambda folder: create_run(folder, settings)) as opened,
        ExitStack() as display,
    ):
        preprocess(opened, inputs, cluster, display, cutouts=cutouts)
    return opened


def finish_preprocessing(run: Run, cluster: Executor | None) -> None:
    """Complete the preprocessing that other commands left pending, which would outdate a fit."""
    if not run.store.pending:
        return
    try:
        video = run.video
    except OmniError:
        log.warning("the video of %s has moved or changed: fitting what is stored", run.folder)
        return
    with lock_run(run.folder):
        preprocess_video(Inputs(video, None), run, cluster=cluster)
