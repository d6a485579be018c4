"""Record the state of a batch's clip in its run folder, and read it back."""

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel, ValidationError

import omni
from omni.batch.jobs import Batch, Task
from omni.io.images.numbering import list_sequence_files
from omni.pipeline.saved_request import read_request
from omni.runtime.files import describe_file, read_json, write_atomic
from omni.runtime.hashing import digest
from omni.storage.layout import FILE_OPTIONS, RunPaths
from omni.storage.lock import is_locked

__all__ = ["Outcome", "hash_files", "read_outcomes", "read_record", "write_record"]

_State = Literal["waiting", "started", "done", "failed"]


@dataclass(frozen=True)
class Outcome:
    """The status of one clip.

    Attributes:
        clip: Inputs of the clip.
        state: Processing state.
        message: Error message if the clip failed.
        seconds: Duration of the last attempt.
        tries: Number of attempts so far.
        warnings: Warnings of the last attempt.
    """

    clip: Task
    state: Literal["waiting", "running", "done", "failed"]
    message: str = ""
    seconds: float = 0.0
    tries: int = 0
    warnings: tuple[str, ...] = ()


class _Record(BaseModel):
    """Contents of `outcome.json`.

    `key` and `token` identify the task and the invocation. `files` is the result of `hash_files`
    when the clip was done.
    """

    key: str
    token: str
    state: _State
    tries: int
    message: str = ""
    seconds: float = 0.0
    warnings: tuple[str, ...] = ()
    files: str = ""


def read_outcomes(batch: Batch) -> list[Outcome]:
    """Read the status of every clip in a batch."""
    return [_read_outcome(batch, clip) for clip in batch.clips]


def _read_outcome(batch: Batch, clip: Task) -> Outcome:
    record = read_record(batch, clip)
    if record.state == "started":  # Without a live lock, its worker was killed.
        is_running = is_locked(Path(clip.run))
        return Outcome(clip, "running" if is_running else "waiting", tries=record.tries)
    return Outcome(
        clip, record.state, record.message, record.seconds, record.tries, record.warnings
    )


def read_record(batch: Batch, clip: Task) -> _Record:
    """Read a clip's record, ignoring other settings and the failures of earlier invocations."""
    key = batch.hash_task(clip)
    with suppress(ValidationError):
        record = _Record.model_validate(read_json(RunPaths(Path(clip.run)).outcome))
        if record.key == key and (record.state == "done" or record.token == batch.token):
            return record
    return _Record(key=key, token=batch.token, state="waiting", tries=0)


def write_record(batch: Batch, clip: Task, state: _State, tries: int, **details: Any) -> None:
    """Save the state of a clip, with any `message`, `seconds` and `warnings` of `Outcome`."""
    key = batch.hash_task(clip)
    files = hash_files(batch, clip) if state == "done" else ""
    record = _Record(key=key, token=batch.token, state=state, tries=tries, files=files, **details)
    # Unlike pydantic's encoder, json accepts the surrogates of undecodable file names.
    text = json.dumps(record.model_dump(), indent=1)
    write_atomic(RunPaths(Path(clip.run)).outcome, text.encode())


def hash_files(batch: Batch, clip: Task) -> str:
    """Hash the release, and the content of the request, inputs, tracks and edits of a clip."""
    paths = RunPaths(Path(clip.run))
    files = [paths.request, paths.unfitted_tracks if batch.command == "track" else paths.tracks]
    files += filter(Path.is_file, [paths.edit_log])
    if saved := read_request(paths.folder):
        for value in (saved.video, *saved.request.select(FILE_OPTIONS).values()):
            if isinstance(value, Path | str):
                path = Path(value)
                files += sorted(path.glob("[!.]*")) if path.is_dir() else list_sequence_files(path)
    return digest(omni.__version__, list(map(describe_file, files)))
