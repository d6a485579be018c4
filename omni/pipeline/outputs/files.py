"""The results that are files for the user, whose keys are kept in `report.json`."""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import omni
from omni.config import Config
from omni.pipeline.job import Job
from omni.pipeline.run import Run
from omni.pipeline.task import UNKNOWN_KEY, Keys, Result, Stored
from omni.runtime.files import remove
from omni.storage.recipe import Stage
from omni.storage.report import read_output_key, read_output_record, record_output
from omni.tracking.factory import needs_original_frames

__all__ = ["OutputFile", "misses_video"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class OutputFile(Result):
    """A file directly in the run folder, which `Task.write` replaces atomically.

    Attributes:
        path: The file.
        queries: Hash of the points or pixels that it holds. It is an argument of the key, as are
            the next three.
        edits: Hash of the manual corrections that it shows.
        is_unrefined: Whether it is made without original frames that would improve it.
        release: Version of omni.
        command: Command that writes it again, unless that is the last one of its stage.
    """

    path: Path
    queries: str = ""
    edits: str = ""
    is_unrefined: bool = False
    release: str = field(default_factory=lambda: omni.__version__)
    command: str = ""

    is_read_by_queries = False

    @classmethod
    def as_recorded(cls, path: Path) -> Self:
        """Return a file with the arguments that it was written with."""
        record = read_output_record(path)
        return cls(path, record.queries, record.edits, record.is_unrefined, record.release)

    @property
    def label(self) -> str:
        """Its name in messages."""
        return self.path.name

    def hash(self, stage: Stage, keys: Keys, config: Config) -> str:
        """Return its key."""
        return stage.key(keys, config, self.release, self.queries, self.edits, self.is_unrefined)

    def is_stored(self, stage: Stage, keys: Keys, config: Config) -> bool:
        """Return whether the file is intact, and was written with this key."""
        return read_output_key(self.path) == self.hash(stage, keys, config)

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        """Tell its recorded key, which no longer counts once the file has been changed."""
        if not self.path.exists():
            return Stored()
        return Stored(read_output_key(self.path) or UNKNOWN_KEY, is_finished=True)

    def read(self, job: Job, stage: Stage) -> Any:
        """Return its path."""
        return self.path

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        """Write the file, and record it."""
        write()
        self.record(key)

    def record(self, key: str) -> None:
        """Store the key of the written file, with its arguments and its checksum."""
        names = "queries", "edits", "is_unrefined", "release"
        record_output(self.path, key, **{name: getattr(self, name) for name in names})

    def describe_kept(self, job: Job) -> str:
        """Return the message that it is up to date."""
        return f"{self.path} is up to date"

    def is_only_upgraded(self, job: Job, stage: Stage) -> bool:
        """Return whether another release has written it, with the same queries and settings."""
        record = read_output_record(self.path)
        is_earlier = record.release not in ("", self.release)
        return is_earlier and record.queries == self.queries and job.keeps_settings(stage)

    def remove(self, job: Job, stage: Stage) -> None:
        """Delete the file, unless it is not the one that omni has written."""
        if read_output_key(self.path):
            remove(self.path)
            log.info("removed %s, which belongs to the earlier request", self.path)


def misses_video(run: Run) -> bool:
    """Return whether tracks would be refined if the original frames could be read."""
    is_needed = needs_original_frames(run.config, has_field=run.fitted is not None)
    return is_needed and not run.original_frames.load()
