"""The files of tracks in the run folder. None of them includes manual corrections."""

import logging
from dataclasses import replace
from pathlib import Path

import numpy as np

from omni.pipeline.outputs.exports import export_dense, place_grid
from omni.pipeline.outputs.keys import has_tracks, hash_pixels, hash_queries, record_tracks
from omni.pipeline.request import Request
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar
from omni.storage.report import record_stage
from omni.storage.settings import apply_thread_limit
from omni.storage.stage import DENSE, TRACKS, UNFITTED_TRACKS
from omni.tracking.grid import Grid
from omni.tracking.predictor import Audit
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks

__all__ = ["select_dense_pixels", "write_dense_tracks", "write_tracks"]

log = logging.getLogger(__name__)


def write_tracks(run: Run, points: np.ndarray | None) -> tuple[Path, Audit | None]:
    """Update `tracks.npz` or, without a fit, `chains.npz`.

    Args:
        run: The run.
        points: (N, 3) queries (t, y, x), or None for the default grid.

    Returns:
        Its path, and its tracks if they have just been computed.
    """
    run = run.uncorrected()
    key = hash_queries(points, run.config)
    path = run.paths.tracks if run.fitted else run.paths.unfitted_tracks
    stage = TRACKS if run.fitted else UNFITTED_TRACKS
    apply_thread_limit(run.config)
    if has_tracks(run, path, stage, key):
        log.info("%s is up to date", path)
        return path, None
    queries = run.queries(points)
    with record_stage(run.folder, "export" if run.fitted else "chains") as record:
        with progress_bar("export", len(queries), unit="tracks") as bar:
            audit = run.predictor.audit(queries, bar.update)
        tracks = audit.tracks
        replace(tracks, output_guard=None).save(path)  # the guard protects this very file
        lost = [] if points is None else warn_about_lost_tracks(tracks, run.scene)
        record["lost_tracks"] = lost
    record_tracks(run, path, stage, key)
    return path, audit


def write_dense_tracks(run: Run, request: Request) -> None:
    """Update `dense.npz` with the pixels that a request selects."""
    run = run.uncorrected()
    path = run.paths.dense
    key = hash_pixels(request)
    if has_tracks(run, path, DENSE, key):
        log.info("%s is up to date", path)
        return
    grid = select_dense_pixels(run, request)
    export_dense(run, path, grid, all_arrays=request.all_arrays, compress=request.compress)
    record_tracks(run, path, DENSE, key)


def select_dense_pixels(run: Run, request: Request) -> Grid:
    """Return the pixels of `dense.npz`; raise `OmniError` if the label has none."""
    frames = list(map(run.store.timeline.index, request.frame))
    stride = request.grid or 1
    return place_grid(run, stride, frame=frames or None, every=request.every, label=request.label)
