"""The videos in the run folder: as stages of a command, and as `omni visualize` renews them."""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from operator import call
from pathlib import Path

from omni.errors import OmniError
from omni.io.video.cache import cache_frames
from omni.pipeline.job import Job
from omni.pipeline.outputs import previews
from omni.pipeline.outputs.files import OutputFile
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.outputs.track_files import hash_queries, hash_run_edits, locate_tracks
from omni.pipeline.run import Run
from omni.pipeline.task import Keys, Task
from omni.runtime.files import remove
from omni.runtime.threads import count_cores, run_tasks
from omni.storage.lock import lock_run
from omni.storage.recipe import Stage
from omni.storage.report import read_output_key, read_output_record
from omni.storage.stage import DENSE, DENSE_VIDEO, FIELD_VIDEO, FIT, FRAMES, OVERLAY, PLATE
from omni.tracking.edits.held import hash_edits, read_held_edits

__all__ = [
    "plan_dense_video",
    "plan_field_video",
    "plan_overlay",
    "plan_plate",
    "renew_previews",
]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Plate(OutputFile):
    has_other_frames: bool = False

    def retire(self, job: Job, stage: Stage) -> None:
        """Delete it with its frames, because the viewer shows it unchecked."""
        if self.has_other_frames:
            remove(self.path)


def plan_overlay(job: Job, keys: Keys) -> Task:
    """Plan `overlay.mp4`. Without a fit, it shows the chosen points, if there are any."""
    path = job.paths.overlay
    file = OutputFile(path, edits=hash_run_edits(job), command="visualize")
    recorded = OutputFile.as_recorded(path)
    if FIT not in job.stages:
        if recorded.is_stored(OVERLAY, keys, job.config):
            file = replace(file, is_unrefined=recorded.is_unrefined)
            return Task(file, finish=partial(_announce_fitted_overlay, job))
        keys = {**keys, FIT.name: ""}
        queries = hash_queries(job, path)
        if not queries.startswith("grid") and (recorded.queries or OVERLAY in job.stages):
            file = replace(file, queries=queries)
    may_miss_video = job.video is None or OVERLAY not in job.stages
    if may_miss_video and not file.is_stored(OVERLAY, keys, job.config):
        file = replace(file, is_unrefined=True)

    def write() -> None:
        previews.write_overlay(job.run, job.video, locate_tracks(job.run), bool(file.queries))

    def show() -> None:  # the dense tracks take a while
        if DENSE in job.stages and job.video is not None:
            update_logs(job.run)

    key = file.hash(OVERLAY, keys, job.config)
    return Task(file, write, key, finish=show, runs_alone=job.has_several_windows(OVERLAY))


def _announce_fitted_overlay(job: Job) -> None:
    log.info(
        "%s shows the fit: draw these tracks with `omni visualize %s --tracks %s -o FILE`",
        job.paths.overlay,
        job.store.run,
        job.paths.unfitted_tracks,
    )


def plan_field_video(job: Job, keys: Keys) -> Task:
    """Plan `field.mp4`."""
    file = OutputFile(job.paths.field_video, command=_name_command(job))
    runs_alone = job.has_several_windows(FIELD_VIDEO)
    return Task(file, lambda: previews.write_field_video(job.run), runs_alone=runs_alone)


def plan_plate(job: Job, keys: Keys) -> Task:
    """Plan `plate.mp4`. One that the command does not write stays, because the viewer can."""
    has_other_frames = job.store.keys[FRAMES.name] != keys[FRAMES.name]
    file = _Plate(job.paths.plate, has_other_frames=has_other_frames)
    video = job.video
    if video is None or PLATE not in job.stages:
        return Task(file, key="" if has_other_frames else file.inspect(job, PLATE, "").key)
    return Task(file, partial(previews.write_plate, job.store, video))


def plan_dense_video(job: Job, keys: Keys) -> Task:
    """Plan `dense.mp4`, if there are dense tracks."""
    file = replace(_describe_dense_video(job.paths.dense), command=_name_command(job))
    if not keys[DENSE.name]:
        return Task(file, key="")
    return Task(file, lambda: previews.write_dense_video(job.run, job.video))


def _describe_dense_video(tracks: Path) -> OutputFile:
    held = None
    with suppress(OmniError):  # the file is about to be written
        held = read_held_edits(tracks) if tracks.is_file() else None
    queries = read_output_record(tracks).queries
    return OutputFile(tracks.with_suffix(".mp4"), queries, held.digest if held else "")


def _name_command(job: Job) -> str:
    return "optimize" if job.inputs.request.previews else "visualize"


def renew_previews(run: Run) -> None:
    """Draw the videos of an open run with its present corrections, and show them in TensorBoard.

    The stored frames stand in for a missing video. Dense tracks are drawn as they are stored.

    Raises:
        OmniError: The run is locked or not writable, or the dense tracks are damaged.
    """
    paths = run.paths
    run = run.freeze_edits()
    source = None
    with suppress(OmniError):
        source = run.video

    with lock_run(run.folder), cache_frames(source) as video:
        keys = {**run.keys, DENSE.name: read_output_key(paths.dense)}

        def renew(stage: Stage, file: OutputFile, write: Callable[[], None]) -> None:
            write()
            file.record(file.hash(stage, keys, run.config))

        overlay = OutputFile(paths.overlay, "", hash_edits(run.corrections.edits), video is None)
        tasks = [partial(renew, OVERLAY, overlay, partial(previews.write_overlay, run, video))]
        if run.fitted:
            write = partial(previews.write_field_video, run)
            tasks.append(partial(renew, FIELD_VIDEO, OutputFile(paths.field_video), write))
        if video is not None and not paths.plate.is_file():
            tasks.append(partial(previews.write_plate, run.store, video))
        dense = _describe_dense_video(paths.dense)
        has_dense = OutputFile.as_recorded(paths.dense).is_stored(DENSE, keys, run.config)
        if has_dense and not dense.is_stored(DENSE_VIDEO, keys, run.config):
            write = partial(previews.write_dense_video, run, video)
            tasks.append(partial(renew, DENSE_VIDEO, dense, write))
        list(run_tasks(call, tasks, count_cores()))
        update_logs(run)
