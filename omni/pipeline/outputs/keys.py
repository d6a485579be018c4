"""Tell whether an output in the run folder is up to date; see `omni.storage.stage`."""

from pathlib import Path
from typing import NamedTuple, Self

import numpy as np

import omni
from omni.config import Config
from omni.pipeline.request import DENSE_OPTIONS, Request
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.report import read_output_key
from omni.storage.stage import Stage
from omni.tracking.edits.held import holds_edits
from omni.tracking.factory import needs_original_frames

__all__ = [
    "OutputKey",
    "has_tracks",
    "hash_output",
    "hash_queries",
    "read_key",
    "hash_shown_edits",
    "hash_pixels",
    "hash_tracked_output",
    "is_up_to_date",
    "misses_video",
]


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

    def outranks(self, other: OutputKey) -> bool:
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


def hash_pixels(request: Request) -> str:
    """Hash the options that select the dense tracks."""
    return digest(request.select(DENSE_OPTIONS))


def hash_shown_edits(run: Run) -> str:
    """Hash the manual corrections that the previews show."""
    return digest(list(map(vars, run.edits.track_edits)))


def read_key(path: Path) -> OutputKey:
    """Return the recorded key of a file in the run folder."""
    return OutputKey.parse(read_output_key(path))


def hash_tracked_output(run: Run, stage: Stage, queries: str = "") -> OutputKey:
    """Return `hash_output` of an output that is worse if the original frames are missing."""
    return hash_output(run, stage, queries, misses_video(run))


def is_up_to_date(key: OutputKey, run: Run, stage: Stage, queries: str = "") -> bool:
    """Return whether an output with a key of `hash_tracked_output` would come out no better now."""
    if key == hash_output(run, stage, queries, False):
        return True
    return key == hash_output(run, stage, queries, True) and misses_video(run)


def has_tracks(run: Run, path: Path, stage: Stage, queries: str) -> bool:
    """Return whether a file has the run's corrections, and would not come out better now."""
    is_current = is_up_to_date(read_key(path), run, stage, queries)
    return is_current and holds_edits(path, run.corrections.edits)


def misses_video(run: Run) -> bool:
    """Return whether tracks would be refined if the original frames could be read."""
    is_needed = needs_original_frames(run.config, has_field=run.fitted is not None)
    return is_needed and not run.original_frames.load()
