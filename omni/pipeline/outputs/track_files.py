"""The files of tracks in the run folder, which include the manual corrections."""

import logging
from dataclasses import replace
from functools import partial
from pathlib import Path

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.exports import export_dense, place_grid
from omni.pipeline.outputs.keys import (
    has_tracks,
    hash_pixels,
    hash_queries,
    hash_tracked_output,
    misses_video,
    read_key,
)
from omni.pipeline.own_tracks import NamedQueries, add_edited_queries
from omni.pipeline.request import Request
from omni.pipeline.run import Run
from omni.runtime.archives import read_flag
from omni.runtime.files import atomic_path
from omni.runtime.progress import progress_bar
from omni.storage.report import record_output, record_stage
from omni.storage.settings import apply_thread_limit
from omni.storage.stage import DENSE, TRACKS, UNFITTED_TRACKS, Stage
from omni.tracking.edits.held import record_edits
from omni.tracking.grid import Grid
from omni.tracking.predictor import Audit
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks

__all__ = [
    "locate_tracks",
    "refuse_unrefined",
    "select_dense_pixels",
    "write_dense_tracks",
    "write_tracks",
]

log = logging.getLogger(__name__)


def locate_tracks(run: Run) -> tuple[Path, Stage]:
    """Return `tracks.npz` or, without a fit, `chains.npz`, with its stage."""
    paths = run.paths
    return (paths.tracks, TRACKS) if run.fitted else (paths.unfitted_tracks, UNFITTED_TRACKS)


def write_tracks(run: Run, inputs: Inputs) -> Audit | None:
    """Update the file of `locate_tracks`; return its uncorrected tracks if they are new.

    Raises:
        OmniError: `refuse_unrefined` does.
    """
    points = inputs.points
    run = run.freeze_edits(NamedQueries.of(points, inputs.point_names))
    key = hash_queries(points, run.config)
    path, stage = locate_tracks(run)
    apply_thread_limit(run.config)
    given = run.queries(points)
    queries, names = add_edited_queries(run, given, inputs.point_names)
    num_added = len(queries) - len(given)
    if has_tracks(run, path, stage, key):
        if points is not None and _rename_points(run, path, names, num_added):
            log.info("updated the names of the points in %s", path)
        else:
            log.info("%s is up to date", path)
        return None
    if not inputs.overwrite and misses_video(run):
        refuse_unrefined(path, key)
    with record_stage(run.folder, "export" if run.fitted else "chains") as record:
        with progress_bar("export", len(queries), unit="tracks") as bar:
            audit = run.predictor.audit(queries, bar.update)
        tracks = run.predictor.apply_corrections(audit.tracks).with_names(names)
        _save_tracks(run, path, tracks, num_added)
        advises = not inputs.is_temporary
        lost = [] if points is None else warn_about_lost_tracks(tracks, run.scene, advises)
        record["lost_tracks"] = lost
    record_output(path, str(hash_tracked_output(run, stage, key)))
    return audit


def _save_tracks(run: Run, path: Path, tracks: Tracks, num_added: int) -> None:
    with atomic_path(path) as temporary:
        replace(tracks, output_guard=None).save(temporary)  # the guard protects this very file
        _record_edits(run, path, temporary, num_added)


def _record_edits(run: Run, path: Path, temporary: Path, num_added: int = 0) -> None:
    record_edits(temporary, path, run.corrections.edits, run.edits.frames.selection, num_added)


def _rename_points(run: Run, path: Path, names: list[str], num_added: int) -> bool:
    """Give stored tracks these names, which are no part of their key; return whether any is new."""
    tracks = Tracks.load(path)
    if names == ([""] * len(names) if tracks.point_names is None else tracks.point_names.tolist()):
        return False
    key = read_key(path)
    _save_tracks(run, path, tracks.with_names(names), num_added)
    record_output(path, str(key))
    return True


def write_dense_tracks(run: Run, inputs: Inputs) -> None:
    """Update `dense.npz` with the requested pixels; raise `OmniError` as `write_tracks` does."""
    run = run.freeze_edits()
    request = inputs.request
    path = run.paths.dense
    key = hash_pixels(request)
    if has_tracks(run, path, DENSE, key):
        log.info("%s is up to date", path)
        return
    if not inputs.overwrite and misses_video(run):
        refuse_unrefined(path, key)
    grid = select_dense_pixels(run, request)
    options = request.select(("all_arrays", "compress"))
    export_dense(run, path, grid, finish=partial(_record_edits, run, path), **options)
    record_output(path, str(hash_tracked_output(run, DENSE, key)))


def refuse_unrefined(path: Path, queries: str) -> None:
    """Raise `OmniError` if a file that is to get unrefined tracks has refined ones of these points.

    Args:
        path: File of tracks in the run folder, which need not exist.
        queries: Result of `hash_queries` or `hash_pixels`.
    """
    if read_key(path).queries in ("", queries) and read_flag(path, "refined"):
        raise OmniError(
            f"{path} holds refined tracks, and without the frames of the video this command would "
            "replace them by unrefined ones: restore the video, or add --overwrite "
            "(overwrite=True in Python)"
        )


def select_dense_pixels(run: Run, request: Request) -> Grid:
    """Return the pixels of `dense.npz`; raise `OmniError` if the label has none."""
    frames = list(map(run.store.timeline.index, request.frame))
    stride = request.grid or 1
    return place_grid(run, stride, frame=frames or None, every=request.every, label=request.label)
