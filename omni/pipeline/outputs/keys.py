"""Tell whether an output in the run folder is up to date; see `omni.storage.stage`."""

import logging
from pathlib import Path
from typing import NamedTuple, Self

import numpy as np

import omni
from omni.config import Config
from omni.pipeline.inputs import Inputs
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.report import read_output_key, record_output
from omni.storage.stage import DENSE, PREVIEWS, TRACKS, UNFITTED_TRACKS, Stage
from omni.tracking.factory import needs_original_frames

__all__ = [
    "OutputKey",
    "has_tracks",
    "hash_output",
    "hash_queries",
    "read_key",
    "record_tracks",
    "warn_about_outdated_outputs",
]

log = logging.getLogger(__name__)


class OutputKey(NamedTuple):
    """Everything that determines an output. All parts are empty for an unknown file.

    Attributes:
        stage: Key of its stage.
        fit: Hash of the fit that it comes from; empty if there was none.
        queries: Hash of the points or pixels that it holds.
        details: Hash of anything else.
        version: Release of omni.
    """

    stage: str = ""
    fit: str = ""
    queries: str = ""
    details: str = ""
    version: str = ""

    @classmethod
    def parse(cls, text: object) -> Self:
        """Read the result of `str`."""
        return cls(*str(text).split("-", 4))

    def __str__(self) -> str:
        return "-".join(self)

    @property
    def is_grid(self) -> bool:
        """Whether the points are the default grid, rather than chosen ones."""
        return self.queries.startswith("grid")

    def outranks(self, other: "OutputKey") -> bool:
        """Return whether this is a valid result of the fit, and the other one would do without."""
        return self.stage == other.stage and bool(self.fit) and not other.fit


def hash_output(run: Run, stage: Stage, queries: str = "", details: object = None) -> OutputKey:
    """Return the key that an output of a stage would have now."""
    fit = digest(run.fitted.key, run.fitted.step) if run.fitted else ""
    stage_key = stage.key(run.store.keys, run.config)
    return OutputKey(stage_key, fit, queries, digest(details), omni.__version__)


def hash_queries(points: np.ndarray | None, config: Config) -> str:
    """Hash (N, 3) queries, or the default grid for None."""
    if points is None:
        return "grid" + digest(config.output.grid, config.output.frame)
    return digest(points.astype(np.float32).tolist())


def read_key(path: Path) -> OutputKey:
    """Return the recorded key of a file in the run folder."""
    return OutputKey.parse(read_output_key(path))


def has_tracks(run: Run, path: Path, stage: Stage, queries: str) -> bool:
    """Return whether a file is as `record_tracks` left it, and would not come out better now."""
    if (key := read_key(path)) == hash_output(run, stage, queries, False):
        return True
    return key == hash_output(run, stage, queries, True) and _misses_video(run)


def record_tracks(run: Run, path: Path, stage: Stage, queries: str) -> None:
    """Record the key of a file of tracks; raise `OmniError` if the report cannot be written."""
    record_output(path, str(hash_output(run, stage, queries, _misses_video(run))))


def warn_about_outdated_outputs(run: Run, inputs: Inputs) -> None:
    """Name the outputs that a command has left as they were, although they no longer match."""
    paths = run.paths
    request = inputs.request
    outputs = [
        (paths.unfitted_tracks, UNFITTED_TRACKS, "track"),
        (paths.tracks, TRACKS, "optimize"),
        (paths.dense, DENSE, "optimize"),
        (paths.overlay, PREVIEWS, "visualize"),
        (paths.field_video, PREVIEWS, "optimize" if request.previews else "visualize"),
        (paths.dense_video, DENSE, "optimize" if request.previews else "visualize"),
    ]
    knows_queries = inputs.points is not None or not {"queries", "points"} & request.given.keys()
    for path, stage, command in outputs:
        key = read_key(path)
        is_current = key.stage == stage.key(run.store.keys, run.config)
        if stage in (UNFITTED_TRACKS, TRACKS) and knows_queries:
            is_current = is_current and key.queries == hash_queries(inputs.points, run.config)
        if path.exists() and not (is_current and key.version == omni.__version__):
            log.warning(
                "%s is out of date: delete it, or write it again with `omni %s %s`",
                path,
                command,
                run.folder,
            )


def _misses_video(run: Run) -> bool:
    is_needed = needs_original_frames(run.config, has_field=run.fitted is not None)
    return is_needed and not run.original_frames.load()
