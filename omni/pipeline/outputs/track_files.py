"""The files `tracks.npz` and `dense.npz`, which `omni optimize` writes into the run folder."""

import logging
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.queries import Queries
from omni.pipeline.inputs import Inputs
from omni.pipeline.loading import protect_inputs
from omni.pipeline.outputs.exports import export_dense, export_own_tracks, place_grid
from omni.pipeline.outputs.keys import has_tracks, record_tracks
from omni.pipeline.run import Run
from omni.storage.options import DensePixels, SavedOptions
from omni.storage.report import read_output_key
from omni.storage.stage import DENSE, MASKS, PREVIEWS, TRACKS
from omni.storage.store import Store
from omni.tracking.grid import check_every, check_label, check_stride

__all__ = ["DENSE_NAME", "check_dense", "warn_if_outdated", "write_dense_tracks", "write_tracks"]

DENSE_NAME = "dense.npz"

log = logging.getLogger(__name__)


def write_tracks(run: Run, queries: Queries) -> None:
    """Update `tracks.npz`, without manual corrections, in place of the preliminary tracks."""
    run, points = run.uncorrected(), run.queries(queries).astype(np.float32).tolist()
    if has_tracks(run, run.paths.tracks, TRACKS, points):
        log.info("%s is up to date", run.paths.tracks)
    else:
        export_own_tracks(run, queries)
        record_tracks(run, run.paths.tracks, TRACKS, points)
    remove(run.paths.preliminary)


def write_dense_tracks(run: Run, pixels: DensePixels) -> Path:
    """Update `dense.npz`, without manual corrections, and return its path."""
    run, path = run.uncorrected(), run.folder / DENSE_NAME
    frames = list(map(run.store.timeline.index, pixels.frame)) or None
    request = vars(pixels) | {"frame": frames}
    if has_tracks(run, path, DENSE, request):
        log.info("%s is up to date", path)
        return path
    protect_inputs(path, run)
    grid = place_grid(run, pixels.grid or 1, frame=frames, every=pixels.every, label=pixels.label)
    export_dense(run, path, grid, all_arrays=pixels.all_arrays)
    record_tracks(run, path, DENSE, request)
    return path


def check_dense(pixels: DensePixels, inputs: Inputs) -> None:
    """Raise `OmniError` for a selection that `write_dense_tracks` would refuse after the fit."""
    check_every(pixels.every, len(pixels.frame))
    check_stride(pixels.grid)
    check_label("--label", pixels.label)
    if len(set(map(inputs.timeline.index, pixels.frame))) < len(pixels.frame):
        raise OmniError("the frames are repeated: give each --frame once")
    if pixels.label is None or (inputs.masks is None and Store(inputs.folder).has(MASKS.name)):
        return
    objects = inputs.config.objects
    labels = list(range(objects.limit + 1)) if objects.provider != "none" else []
    if inputs.masks:
        labels = sorted({0}.union(*(np.unique(mask).tolist() for mask in inputs.masks.values())))
    if pixels.label not in labels:
        raise OmniError(
            f"no object can have --label {pixels.label} (possible: "
            f"{', '.join(map(str, labels)) or 'none'}): choose another, or give --masks or --object"
        )


def warn_if_outdated(run: Run) -> None:
    """Warn about the outputs of `omni optimize` whose inputs or settings have changed since."""
    files = (run.paths.tracks, TRACKS, ""), (run.folder / DENSE_NAME, DENSE, " --dense")
    reset = " --reset previews" * (not SavedOptions.read(run.folder).previews)
    for path, stage, option in (*files, (run.paths.color_video, PREVIEWS, reset)):
        key = read_output_key(path)
        if key and not key.startswith(stage.key(run.store.keys, run.config)):
            log.warning(
                "%s is from an earlier state of the run, whose frames, inputs or settings have "
                "changed: write it again with `omni optimize%s`",
                *("each preview video" if stage == PREVIEWS else path, option),
            )
