"""The protocol of every stage and output: its `Task`, and the `Result` that this stores."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from omni.config import Config
from omni.pipeline.job import Job
from omni.storage.recipe import Stage

__all__ = ["UNKNOWN_KEY", "Keys", "Result", "Stored", "Task"]

Keys = Mapping[str, str]
"""The wanted key of each earlier stage by name; empty if the stage is skipped."""

UNKNOWN_KEY = "unknown"
"""Stands for the key of files that have none, or whose record is damaged."""


class Stored(NamedTuple):
    """The `key` of what a run has stored for a stage, or "", and whether it is whole and intact."""

    key: str = ""
    is_finished: bool = False


class Result(ABC):
    """The place and the format of a stage's result.

    Attributes:
        is_read_by_queries: Whether an open run needs it, and needs it to match the other results.
    """

    is_read_by_queries = True

    @property
    @abstractmethod
    def label(self) -> str:
        """Its name in messages."""

    @abstractmethod
    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        """Tell what is stored. A result with another than the wanted `key` need not be verified."""

    @abstractmethod
    def read(self, job: Job, stage: Stage) -> Any:
        """Load the finished result."""

    def hash(self, stage: Stage, keys: Keys, config: Config) -> str:
        """Return the key of the stage, unless its task has another."""
        return stage.key(keys, config)

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        """Call `Task.write`, and store the key with the result unless that function does."""
        write()

    def describe_kept(self, job: Job) -> str:
        """Return the message that it is up to date, if that is worth one."""
        return ""

    def count_missing_bytes(self, job: Job, stage: Stage) -> int:
        """Return the disk space that `fill` needs, unless it checks that itself."""
        return 0

    def is_only_upgraded(self, job: Job, stage: Stage) -> bool:
        """Return whether nothing but the release of omni has outdated what is stored."""
        return False

    def retire(self, job: Job, stage: Stage) -> None:  # noqa: B027
        """Withdraw an outdated result that later stages would mistake for a current one."""

    def remove(self, job: Job, stage: Stage) -> None:  # noqa: B027
        """Delete a result that the finished command does not want."""


@dataclass(frozen=True)
class Task:
    """The answer of `Stage.plan(job, keys)`: what a command wants of a stage.

    That function changes nothing. It is called before any stage runs, so that a command can be
    refused at once. Earlier results may then be missing, and the key and the size be guesses. If
    any input changes, it is called again once `job.is_ready(stage)`, and that task is carried out.

    Attributes:
        result: Where and how the result is stored.
        write: Function that computes it, with the arguments that `result` passes. It may be None if
            the result is up to date, or if this command must leave it alone.
        key: Key of the stage, or "" if the run is to have no such result. Default: `Result.hash`.
        prepare: A part of `write` that an idle core may do earlier; see `Stage.prepared_after`. It
            changes no file of the run, and passes its result on through `Job.once`.
        finish: Function that is called afterward, even if the stage is skipped or up to date.
        lacks_weights: Whether the settings ask for the stage, but its weights are unavailable.
        loss: Why the new result would be worse than the stored one, if it would.
        is_rechecked: Whether `write` is always called, because only its result tells the key.
        runs_alone: Whether it waits for all stages that precede it, and not just for its inputs.
    """

    result: Result
    write: Callable[..., None] | None = None
    key: str | None = None
    prepare: Callable[[], object] | None = None
    finish: Callable[[], None] = lambda: None
    lacks_weights: bool = False
    loss: str = ""
    is_rechecked: bool = False
    runs_alone: bool = False
