"""Name the outputs that a command has left as they were, although they no longer match the run."""

import logging
from pathlib import Path

from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.keys import (
    OutputKey,
    hash_output,
    hash_pixels,
    hash_queries,
    hash_shown_edits,
    read_key,
)
from omni.pipeline.run import Run
from omni.storage.stage import DENSE, PREVIEWS, TRACKS, UNFITTED_TRACKS, Stage
from omni.tracking.edits.held import holds_edits

__all__ = ["warn_about_outdated_outputs"]

log = logging.getLogger(__name__)


def warn_about_outdated_outputs(run: Run, inputs: Inputs) -> None:
    """Log a warning for each such output, with the command that renews it."""
    paths = run.paths
    preview_command = "optimize" if inputs.request.previews else "visualize"
    outputs = [
        (paths.unfitted_tracks, UNFITTED_TRACKS, "track"),
        (paths.tracks, TRACKS, "optimize"),
        (paths.dense, DENSE, "optimize"),
        (paths.overlay, PREVIEWS, "visualize"),
        (paths.field_video, PREVIEWS, preview_command),
        (paths.dense_video, DENSE, preview_command),
    ]
    for path, stage, command in outputs:
        if path.exists() and not _is_current(path, stage, run, inputs):
            log.warning(
                "%s is out of date: delete it, or write it again with `omni %s %s`",
                path,
                command,
                run.folder,
            )


def _is_current(path: Path, stage: Stage, run: Run, inputs: Inputs) -> bool:
    key = read_key(path)
    expected = hash_output(run, stage, details=hash_shown_edits(run))
    if (key.stage, key.version) != (expected.stage, expected.version):
        return False
    if path.suffix == ".npz" and not holds_edits(path, run.corrections.edits):
        return False
    if stage is DENSE:
        return key.queries == hash_pixels(inputs.request) and key == read_key(run.paths.dense)
    if stage is PREVIEWS:
        # Without queries, a preview shows a grid of its own.
        is_corrected = key.details == expected.details or path != run.paths.overlay
        return is_corrected and (not key.queries or _has_requested_points(key, run, inputs))
    return _has_requested_points(key, run, inputs)


def _has_requested_points(key: OutputKey, run: Run, inputs: Inputs) -> bool:
    is_unknown = inputs.points is None and bool({"queries", "points"} & inputs.request.given.keys())
    return is_unknown or key.queries == hash_queries(inputs.points, run.config)
