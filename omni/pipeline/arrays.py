"""The results that the manifest lists: those of the preprocessing."""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from omni.pipeline.job import Job
from omni.pipeline.task import UNKNOWN_KEY, Result, Stored, Task
from omni.runtime.files import read_json, remove
from omni.runtime.progress import progress_bar
from omni.storage.recipe import Stage

__all__ = ["SKIPPED", "StoreArray"]


@dataclass(frozen=True)
class StoreArray(Result):
    """An array in the store, which is written item by item, and resumes after an interruption.

    `Task.write` receives its `PartialStage` and a progress bar. It fills the array, advances the
    bar, and marks each finished item.

    Attributes:
        shape: Shape of the array.
        dtype: Its type.
        offsets: First row of each frame pair and the total, if the items are pairs instead of rows.
        scratch_bytes: Disk space that `write` needs besides the array.
    """

    shape: tuple[int, ...] = ()
    dtype: DTypeLike = np.uint8
    offsets: Sequence[int] | None = None
    scratch_bytes: int = 0

    label = "the preprocessing"

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        """Tell what the manifest lists, or else what an interrupted command has left."""
        store = job.store
        if record := store.manifest["stages"].get(stage.name):
            return Stored(record["key"], record["key"] != key or store.has(stage.name))
        state = read_json(store.folder / f"{stage.name}.partial.json")
        if isinstance(state, dict) and state.get("key") == key:
            return Stored(key)
        return Stored(UNKNOWN_KEY if state or store.file(stage.name).exists() else "")

    def read(self, job: Job, stage: Stage) -> Any:
        """Map the array into memory."""
        return job.store.read_array(stage.name)

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        """Start or resume the array, and record it in the manifest."""
        name = stage.name
        items = self.offsets or self.shape[0]
        title = ("cutout " if job.parent else "") + name.replace("_", " ")
        unit = "pairs" if self.offsets else "frames"
        with (
            job.time_stage(name, key),
            job.store.stage(name, key, {name: (self.shape, self.dtype)}, items) as opened,
            progress_bar(
                title, len(opened.done), int(opened.done.sum()), unit, job.progress
            ) as bar,
        ):
            write(opened, bar)

    def count_missing_bytes(self, job: Job, stage: Stage) -> int:
        """Return its size and that of its scratch files, less the space that it has reserved."""
        partial = job.store.folder / f"{stage.name}.partial.npy"
        reserved = partial.stat().st_size if partial.is_file() else 0
        return math.prod(self.shape) * np.dtype(self.dtype).itemsize + self.scratch_bytes - reserved

    def retire(self, job: Job, stage: Stage) -> None:
        """Take it out of the manifest, so that an interrupted run never mixes old and new."""
        job.store.drop_stage(stage.name)

    def remove(self, job: Job, stage: Stage) -> None:
        """Delete its files, finished or not."""
        folder = job.store.folder
        for path in (
            [] if folder.is_symlink() else [folder / stage.name, *folder.glob(f"{stage.name}.*")]
        ):
            with suppress(OSError):  # on Windows, a viewer may have it mapped
                remove(path)


SKIPPED = Task(StoreArray(), key="")
"""The task of an array that the run does without."""
