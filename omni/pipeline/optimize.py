"""The functions that carry out a request: `optimize`, `track`, `preprocess_video` and `fit`."""

import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from omni.cluster.api import Cluster
from omni.errors import OmniError
from omni.geometry.queries import QueryOrder
from omni.io.tracks.queries import apply_order
from omni.io.video.arrays import VideoData
from omni.io.video.cache import cache_frames
from omni.pipeline.corrections import prepare_corrections, settle_corrections
from omni.pipeline.inputs import Inputs
from omni.pipeline.notices import (
    announce_upgrade,
    confirm_upgrade,
    refuse_accidental_loss,
    warn_about_outdated_outputs,
)
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.outputs.quality import log_quality
from omni.pipeline.outputs.track_files import report_points
from omni.pipeline.plan import Plan, Verdict
from omni.pipeline.prechecks import require_run
from omni.pipeline.request import OPTIONS, Command, parse_key
from omni.pipeline.run import Run
from omni.pipeline.runner import plan_command, run_stages
from omni.pipeline.saved_request import convert_options
from omni.pipeline.spans.restoring import evict
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import locate_video
from omni.preprocess.pretrained.weights import retry_downloads
from omni.runtime.arguments import validate_arguments
from omni.runtime.cuda_builds import find_driver_fault
from omni.runtime.files import format_bytes, make_folder
from omni.runtime.threads import limit_cores
from omni.storage.layout import RunPaths, see_work_in_progress
from omni.storage.lock import lock_run
from omni.storage.recipe import Stage
from omni.storage.stage import CUTOUTS, QUALITY

__all__ = ["Video", "execute", "fit", "optimize", "preprocess_video", "track"]

log = logging.getLogger(__name__)

Video = VideoData | Run
"""A video file, folder of frames or pattern, frames in memory, or a run or its folder."""


@validate_arguments
def optimize(
    video: Video,
    run: Run | Path | str | None = None,
    *,
    overwrite: bool = False,
    order: QueryOrder = "tyx",
    cluster: Cluster | None = None,
    **options: Any,
) -> Run:
    """Preprocess a video, compute its long tracks, fit its field, and export the tracks.

    Given a video, the call computes exactly what it says, with defaults for the rest. Given a run,
    it continues the saved request, in which each given option replaces the saved one. Every stage
    and output is skipped if it is up to date, and long ones resume if interrupted.

    Args:
        video: Video file, folder of frames or pattern; or a NumPy array or torch tensor of shape
            (T, H, W, 3), (T, 3, H, W) or (T, H, W), which is saved in the run folder; or a `Run`
            or run folder to continue.
        run: Run folder or open run of the video. Default: `runs/shots-clip` for `shots/clip.mp4`.
        overwrite: Whether to discard results that were made with an option that is now left out;
            to go on without the manual corrections if the video has changed; and to replace results
            by worse ones, because the video or a network is unavailable.
        order: Convention of an array of queries; see `Run.tracks`.
        cluster: An `omni.Cluster` that computes the optical flow, the long tracks and the fit.
        **options: Attributes of `omni.Request`, such as `config="cpu"`, `overrides=["seed=1"]`,
            `masks`, `queries` and `dense=True`. None is the same as leaving an option out.

    Returns:
        The finished run, which can track any point of any frame.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, the run is locked, or
            the call needs `overwrite`.

    Examples:
        >>> run = omni.optimize("clip.mp4", config="draft", frames="0-49")  # doctest: +SKIP
        >>> run = omni.optimize(run, dense=True)  # doctest: +SKIP
    """
    return _run_command("optimize", video, run, options, overwrite, cluster, order)


@validate_arguments
def track(
    video: Video,
    run: Run | Path | str | None = None,
    *,
    overwrite: bool = False,
    order: QueryOrder = "tyx",
    cluster: Cluster | None = None,
    **options: Any,
) -> Run:
    """Track points without fitting a motion field. A later fit reuses the long tracks.

    See `optimize` for the arguments and the errors. `dense` and its options are not available.

    Returns:
        The run, which can track any point. The tracks of the queries are in the file
            `run.paths.unfitted_tracks`.
    """
    return _run_command("track", video, run, options, overwrite, cluster, order)


@validate_arguments
def preprocess_video(
    video: Video, run: Run | Path | str | None = None, *, overwrite: bool = False, **options: Any
) -> Run:
    """Compute and store frames, masks, optical flow, consistency maps and objects.

    See `optimize` for the arguments and the errors. The options are `config`, `overrides`,
    `frames`, `region`, `colorspace`, `masks` and `objects`.
    """
    return _run_command("preprocess", video, run, options, overwrite)


@validate_arguments
def fit(
    run: Run | Path | str,
    *,
    overwrite: bool = False,
    cluster: Cluster | None = None,
    **options: Any,
) -> Run:
    """Continue the saved request of a run up to the fit of its motion field.

    See `optimize` for the arguments and the errors. The options are `config` and `overrides`.

    Returns:
        The fitted run. No tracks are written.
    """
    if not isinstance(run, Run):
        require_run(Path(run))
    return _run_command("fit", run, None, options, overwrite, cluster)


def execute(inputs: Inputs, *, overwrite: bool = False, needs: Stage = CUTOUTS) -> Run:
    """Lock a run folder, save the request in it, and run its stages.

    An application that tracks no points `needs` less preprocessing; see `is_preprocessed`.

    Raises:
        OmniError: The run is locked or not writable, a resource is unavailable, a stage fails, or
            the command needs `overwrite`.
    """
    if inputs.config.device == "auto" and (fault := find_driver_fault()):
        log.warning("%s: %s. Continuing on the CPU", *fault)
    folder = inputs.folder
    make_folder(folder)
    with (
        lock_run(folder),
        see_work_in_progress(),
        limit_cores(inputs.config.threads),
        cache_frames(inputs.video) as video,
    ):
        inputs = replace(inputs, video=video, overwrite=overwrite, needs=needs)
        plan = plan_command(inputs)
        if not overwrite:
            refuse_accidental_loss(plan)
        plan.check()
        prepare_corrections(inputs)
        announce_upgrade(plan)
        run_stages(plan)
        run = plan.job.run
        _report(plan)
        if run.store.spans and (excess := evict(folder, inputs.config.disk_gb, in_use=0)):
            log.warning("the results alone exceed disk_gb by %s", format_bytes(excess))
    return (
        run if run.fitted else Run(folder, inputs.saved_config, inputs.config.device, inputs.video)
    )


def _report(plan: Plan) -> None:
    """Conclude a command whose stages are complete."""
    job = plan.job
    inputs = job.inputs
    spared = plan.select(Verdict.SPARED)
    if QUALITY in job.stages and QUALITY not in spared:
        log_quality(job.read(QUALITY), is_brief=inputs.is_temporary)
        report_points(job)
    confirm_upgrade(plan)
    settle_corrections(inputs)
    if not spared:  # both would take these results for outdated ones
        if inputs.command != "preprocess" and not inputs.is_temporary:
            update_logs(job.run)
        warn_about_outdated_outputs(plan)


def _run_command(
    command: Command,
    video: Video,
    run: Run | Path | str | None,
    options: Mapping[str, Any],
    overwrite: bool,
    cluster: Cluster | None = None,
    order: QueryOrder = "tyx",
) -> Run:
    """Validate the arguments of a public function, and `execute` them."""
    for name in options.keys() - set(OPTIONS[command]):
        known = ", ".join(["run", "overwrite", *OPTIONS[command]])
        raise TypeError(f"{command} has no option {name!r}: use {known}")
    options = convert_options(options)
    if "queries" in options:
        options["queries"] = apply_order(options["queries"], order)
    retry_downloads()
    inputs = _open_arguments(command, video, run, options, cluster)
    open_runs = [value for value in (video, run) if isinstance(value, Run)]
    for opened in open_runs:
        opened.reload()  # its files are about to change
    result = execute(inputs, overwrite=overwrite)
    for opened in open_runs:
        opened.adopt(result)
    return result


def _open_arguments(
    command: Command,
    video: Video,
    run: Run | Path | str | None,
    options: Mapping[str, Any],
    cluster: Cluster | None,
) -> Inputs:
    """Tell a video from a run that is continued, and open the inputs of either."""
    out = run.folder if isinstance(run, Run) else run
    if isinstance(video, Run):
        folder = video.folder
        path = None
        device = str(video.device)
        with suppress(OmniError):  # the run may have been told where its video has moved
            path = video.video.path
    elif isinstance(video, str | os.PathLike) and RunPaths(Path(video)).is_run:
        folder = Path(video)
        path = None
        device = None
    else:
        with locate_video(video, out) as (path, folder):
            return open_inputs(command, path, folder, options, cluster=cluster)
    if out is not None and os.path.realpath(out) != os.path.realpath(folder):
        raise OmniError(
            f"the run {folder} is continued in its own folder: leave out -o, or copy it to {out} "
            "and continue the copy"
        )
    if cluster or "config" in options or "device" in map(parse_key, options.get("overrides", ())):
        device = None  # these take precedence over the device of an open run
    return open_inputs(
        command, path, folder, options, continues=True, cluster=cluster, device=device
    )
