"""A list of videos for independent workers that coordinate through the file system.

There is no scheduler. A worker claims a clip by locking its run folder and records the result
there. Any number of machines that share the disk can therefore work on one batch, and a clip whose
worker is killed is resumed by another one.

    RUNS/batch.json         clips and settings
    RUNS/NAME/outcome.json  state, number of attempts, error message and warnings
    RUNS/NAME/log.txt       log of the clip
"""

import json
import secrets
from dataclasses import asdict, dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

from pydantic import TypeAdapter, ValidationError

from omni.errors import OmniError
from omni.pipeline.inputs import Inputs
from omni.pipeline.request import Request
from omni.pipeline.saved_request import convert_options
from omni.pipeline.validation import open_inputs
from omni.runtime.files import make_folder, read_json, write_atomic
from omni.runtime.hashing import digest

__all__ = ["BATCH_FILE", "Batch", "Task", "read_batch", "write_batch"]

BATCH_FILE = "batch.json"


@dataclass(frozen=True)
class Task:
    """The inputs of one clip in a batch.

    Attributes:
        video: Path of the video, or of the run folder if that is continued.
        run: Path of the run folder.
        masks: Path of the object masks, or empty.
        queries: Path of the query file, or empty.
        frames: Frame range such as `1001-1096`, or empty for all frames.
        objects: Values of `--object` separated by spaces, or empty.
    """

    video: str
    run: str
    masks: str = ""
    queries: str = ""
    frames: str = ""
    objects: str = ""


@dataclass(frozen=True)
class Batch:
    """A list of clips and the command to run on them.

    Attributes:
        clips: Clips to process.
        command: Command to run. For `benchmark`, each clip's `queries` is its ground truth.
        options: Attributes of `Request` that all clips share.
        overwrite: Whether options of a run's saved request may be left out at any cost.
        keep: With `tracks`, the flow and checkpoint of finished clips are deleted.
        retries: Number of times that a failed clip is retried.
        token: Identifier of this invocation. Failures of earlier invocations are retried.
        experiment: Fields of the `Experiment` that `benchmark` runs.
    """

    clips: list[Task]
    command: Literal["track", "optimize", "benchmark"] = "optimize"
    options: dict[str, Any] = field(default_factory=dict)
    overwrite: bool = False
    keep: Literal["tracks", "all"] = "all"
    retries: int = 1
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    experiment: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.keep not in ("tracks", "all"):
            raise OmniError(f"invalid --keep {self.keep}: use tracks or all")
        if not isinstance(self.retries, int) or self.retries < 0:
            raise OmniError(f"invalid --retries {self.retries}: use 0 or a positive integer")

    def hash_task(self, clip: Task) -> str:
        """Hash the command, paths and settings that determine a clip's result."""
        if self.command == "benchmark":
            return self.token  # A benchmark has its own cache and lists only missing clips.
        threads = ("threads=", "flow.workers=")
        settings = [text for text in self.request.overrides if not text.startswith(threads)]
        return digest(self.command, asdict(clip), {**self.options, "overrides": settings})

    @cached_property
    def request(self) -> Request:
        """The options that all clips share."""
        return Request(**convert_options(self.options))

    def list_options(self, clip: Task) -> dict[str, Any]:
        """Return all attributes of `Request` that are given for a clip."""
        own = {"masks": clip.masks, "queries": clip.queries, "frames": clip.frames}
        request = self.request.update(convert_options({**own, "objects": clip.objects.split()}))
        # An option that is given with its default value still replaces a saved one.
        return request.given | request.select(tuple(convert_options(self.options)))

    def open_clip(self, clip: Task, device: str | None = None) -> Inputs:
        """Open the inputs of a clip, or raise `OmniError`. `device` replaces the setting."""
        assert self.command != "benchmark"
        continues = clip.video == clip.run
        options = self.list_options(clip)
        video = None if continues else Path(clip.video)
        folder = Path(clip.run)
        return open_inputs(self.command, video, folder, options, continues=continues, device=device)


_BATCH_SCHEMA = TypeAdapter(Batch)


def write_batch(folder: Path, batch: Batch) -> None:
    """Save a batch in the folder that its workers are given.

    Raises:
        OmniError: The folder cannot be written.
    """
    make_folder(folder)
    write_atomic(folder / BATCH_FILE, json.dumps(asdict(batch), indent=1).encode())


def read_batch(runs: Path) -> Batch:
    """Read the batch that is saved in a folder.

    Raises:
        OmniError: The batch file is missing or invalid.
    """
    try:
        return _BATCH_SCHEMA.validate_python(read_json(runs / BATCH_FILE))
    except ValidationError:
        raise OmniError(
            f"{runs} has no valid {BATCH_FILE}: start a batch with `omni batch VIDEOS -o {runs}`"
        ) from None
