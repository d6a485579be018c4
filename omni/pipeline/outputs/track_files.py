"""The files of tracks in the run folder, which include the manual corrections."""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.pipeline.job import Job
from omni.pipeline.outputs.exports import export_dense, place_grid
from omni.pipeline.outputs.files import OutputFile, misses_video
from omni.pipeline.own_tracks import NamedQueries, add_edited_queries
from omni.pipeline.request import Request
from omni.pipeline.run import Run
from omni.pipeline.task import UNKNOWN_KEY, Keys, Stored, Task
from omni.runtime.archives import read_flag
from omni.runtime.files import atomic_path
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar
from omni.storage.layout import DENSE_OPTIONS
from omni.storage.recipe import Stage
from omni.storage.report import read_output_key, read_output_record, record_entry, record_stage
from omni.storage.stage import DENSE, TRACKS, UNFITTED_TRACKS
from omni.tracking.edits.held import hash_edits, holds_edits, record_edits
from omni.tracking.edits.log import EditLog
from omni.tracking.factory import needs_original_frames
from omni.tracking.grid import Grid
from omni.tracking.lost_tracks import (
    judge_points,
    list_lost_tracks,
    log_points,
    warn_about_lost_tracks,
)

__all__ = [
    "hash_queries",
    "hash_run_edits",
    "holds_tracks",
    "locate_tracks",
    "plan_dense_tracks",
    "plan_tracks",
    "plan_unfitted_tracks",
    "report_points",
    "select_dense_pixels",
]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _TrackFile(OutputFile):
    def read(self, job: Job, stage: Stage) -> Tracks:
        return Tracks.load(self.path)

    def describe_kept(self, job: Job) -> str:
        return "" if self.path != job.paths.dense else super().describe_kept(job)


@dataclass(frozen=True)
class _DenseFile(_TrackFile):
    """Its corrections are no part of its key, because only those of its own pixels concern it."""

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        stored = super().inspect(job, stage, key)
        if not stored.key:
            has_begun = any(self.path.parent.glob(f".{self.path.name}.partial/*.npy"))
            return Stored(UNKNOWN_KEY if has_begun else "")
        with suppress(OmniError):  # whatever needs the corrections reports it
            if stored.key != key or holds_edits(self.path, EditLog(job.store.run).track_edits):
                return stored
        return Stored(UNKNOWN_KEY, is_finished=True)


def locate_tracks(run: Run) -> Path:
    """Return `tracks.npz` or, without a fit, `chains.npz`."""
    return run.paths.tracks if run.fitted else run.paths.unfitted_tracks


def hash_queries(job: Job, path: Path) -> str:
    """Hash the points of a command. One that has not read them accepts those of the file `path`."""
    inputs = job.inputs
    if inputs.points is not None:
        return digest(inputs.points.astype(np.float32).tolist())
    if {"queries", "points"} & inputs.request.given.keys():
        return read_output_record(path).queries
    return "grid" + digest(job.config.output.grid, job.config.output.frame)


def hash_run_edits(job: Job) -> str:
    """Hash the manual corrections, as they apply to the points of a command."""
    inputs = job.inputs
    queries = NamedQueries.of(inputs.points, inputs.point_names)
    try:
        return hash_edits(EditLog(inputs.folder, queries=queries).track_edits)
    except OmniError:  # whatever needs the corrections reports it
        return UNKNOWN_KEY


def plan_tracks(job: Job, keys: Keys) -> Task:
    """Plan `tracks.npz`."""
    return _plan_queries(job, keys, TRACKS, job.paths.tracks)


def plan_unfitted_tracks(job: Job, keys: Keys) -> Task:
    """Plan `chains.npz`."""
    return _plan_queries(job, keys, UNFITTED_TRACKS, job.paths.unfitted_tracks)


def holds_tracks(job: Job, keys: Keys, stage: Stage, path: Path) -> bool:
    """Return whether a file has the tracks of a command, apart from the corrected ones."""
    file = _TrackFile(path, hash_queries(job, path), read_output_record(path).edits)
    return file.is_stored(stage, keys, job.config)


def _plan_queries(job: Job, keys: Keys, stage: Stage, path: Path) -> Task:
    file = _TrackFile(path, hash_queries(job, path), hash_run_edits(job))
    is_reused = holds_tracks(job, keys, stage, path)
    task = _plan_file(job, keys, stage, file, partial(_write_tracks, job, is_reused))
    is_refined = needs_original_frames(job.config, has_field=stage is TRACKS)
    if job.video is not None and is_refined and not is_reused:
        task = replace(task, prepare=lambda: job.run.original_frames.preload())
    return replace(task, finish=partial(_update_names, job, path))


def _plan_file(
    job: Job, keys: Keys, stage: Stage, file: OutputFile, write: Callable[[], None]
) -> Task:
    """Plan refined tracks if they are stored or can be made, and otherwise unrefined ones."""
    if file.is_stored(stage, keys, job.config):
        return Task(file, write)
    if stage not in job.stages:
        is_unrefined = True
    elif job.is_ready(stage):
        is_unrefined = misses_video(job.run)
    else:
        has_field = stage is not UNFITTED_TRACKS
        is_unrefined = job.video is None and needs_original_frames(job.config, has_field)
    loss = ""
    has_same_points = read_output_record(file.path).queries in ("", file.queries)
    if is_unrefined and has_same_points and read_flag(file.path, "refined"):
        loss = (
            f"{file.path} holds refined tracks, and without the frames of the video this command "
            "would replace them by unrefined ones: restore the video"
        )
    return Task(replace(file, is_unrefined=is_unrefined), write, loss=loss)


def _freeze_edits(job: Job) -> Run:
    return job.run.freeze_edits(NamedQueries.of(job.inputs.points, job.inputs.point_names))


def _list_queries(job: Job) -> tuple[Run, np.ndarray, list[str], int]:
    """Return the run with fixed edits, its queries and their names, and how many the edits add."""
    inputs = job.inputs
    run = _freeze_edits(job)
    given = run.queries(inputs.points)
    queries, names = add_edited_queries(run, given, inputs.point_names)
    return run, queries, names, len(queries) - len(given)


def _write_tracks(job: Job, is_reused: bool) -> None:
    run, queries, names, num_added = _list_queries(job)
    with record_stage(run.folder, "export" if run.fitted else "chains") as record:
        with progress_bar("export", len(queries), unit="tracks") as bar:
            parts = job.byproducts.pop(UNFITTED_TRACKS, None)  # from the tasks of the spans
            known = run.predictor.uncorrected.join(parts) if parts else None
            audit = None if is_reused else run.predictor.audit(queries, bar.update, known)
            if audit is None:
                tracks = run.predictor.tracks(queries, None, bar.update)
            else:
                tracks = run.predictor.apply_corrections(audit.tracks)
        _save_tracks(run, locate_tracks(run), tracks.with_names(names), num_added)
        is_grid = job.inputs.points is None
        record["lost_tracks"] = [] if is_grid else list_lost_tracks(tracks, run.scene)
    job.byproducts[TRACKS] = audit


def report_points(job: Job) -> None:
    """Log and record which of the user's points are doubtful: the given and the edited ones."""
    inputs = job.inputs
    run = job.run
    path = locate_tracks(run)
    if inputs.is_temporary:  # there will be no run in which to correct them
        if inputs.points is not None:
            warn_about_lost_tracks(Tracks.load(path), run.scene, advises=False)
        return
    summary = None
    with suppress(OmniError):  # whatever needs the file or the corrections reports it
        corrections = _freeze_edits(job).corrections
        if inputs.points is not None or corrections.edits:
            tracks = Tracks.load(path)
            is_own = corrections.is_edited(tracks.query_points) | (inputs.points is not None)
            is_own &= ~corrections.is_rejected(tracks.query_points)
            if is_own.any():
                summary = judge_points(tracks.subset(is_own), run.scene)
                log_points(summary, run.folder)
    record_entry(run.folder, "points", summary)


def _save_tracks(run: Run, path: Path, tracks: Tracks, num_added: int) -> None:
    with atomic_path(path) as temporary:
        replace(tracks, output_guard=None).save(temporary)  # the guard protects this very file
        _record_edits(run, path, temporary, num_added)


def _record_edits(run: Run, path: Path, temporary: Path, num_added: int = 0) -> None:
    record_edits(temporary, path, run.corrections.edits, run.edits.frames.selection, num_added)


def _update_names(job: Job, path: Path) -> None:
    """Give tracks that were up to date their present names, which are no part of their key."""
    if TRACKS in job.byproducts:
        return
    if job.inputs.points is not None:
        run, _, names, num_added = _list_queries(job)
        tracks = Tracks.load(path)
        if names != ([""] * len(names) if tracks.point_names is None else [*tracks.point_names]):
            file = OutputFile.as_recorded(path)
            key = read_output_key(path)
            _save_tracks(run, path, tracks.with_names(names), num_added)
            file.record(key)
            log.info("updated the names of the points in %s", path)
            return
    log.info("%s is up to date", path)


def plan_dense_tracks(job: Job, keys: Keys) -> Task:
    """Plan `dense.npz`, if the request has such tracks."""
    request = job.inputs.request
    file = _DenseFile(job.paths.dense, digest(request.select(DENSE_OPTIONS)))
    if not request.dense:
        return Task(file, key="")
    task = _plan_file(job, keys, DENSE, file, partial(_write_dense_tracks, job))
    # A label can add objects to the store.
    return replace(task, runs_alone=request.label is not None or job.has_several_windows(DENSE))


def _write_dense_tracks(job: Job) -> None:
    run = job.run.freeze_edits()
    request = job.inputs.request
    path = run.paths.dense
    grid = select_dense_pixels(run, request)
    options = request.select(("all_arrays", "compress"))
    export_dense(run, path, grid, finish=partial(_record_edits, run, path), **options)


def select_dense_pixels(run: Run, request: Request) -> Grid:
    """Return the pixels of `dense.npz`; raise `OmniError` if the label has none."""
    frames = list(map(run.store.timeline.index, request.frame))
    stride = request.grid or 1
    return place_grid(run, stride, frame=frames or None, every=request.every, label=request.label)
