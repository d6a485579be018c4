"""Many videos: each worker goes through the whole list and does what nobody has done yet.

There is no scheduler. The lock of a run folder is the claim on its clip, and `outcome.json` in it
says how it ended; so any number of workers, on any machines that share the disk, work on one list,
and whatever is killed is continued by the next one that comes by.

    RUNS/batch.json         the list and its settings
    RUNS/NAME/outcome.json  state, tries, error
    RUNS/NAME/log.txt       what the clip's own command logged
"""

import csv
import json
import logging
import secrets
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, Literal, get_args

from omni.batch.predictions import Experiment, predict_clip
from omni.config import load_config
from omni.errors import BusyError, OmniError
from omni.pipeline.inputs import default_folder
from omni.pipeline.protection import ProtectedInputs
from omni.pipeline.stages import optimize, track
from omni.runtime.files import make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest
from omni.runtime.memory import available_memory
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked, lock_run

__all__ = [
    "Batch",
    "Task",
    "Outcome",
    "as_json",
    "as_table",
    "outcomes",
    "plan",
    "read_batch",
    "read_list",
    "work",
    "write_batch",
]

log = logging.getLogger(__name__)

Command = Literal["track", "optimize", "benchmark"]

PAUSE = 2.0
"""Seconds until a worker looks again at clips that others hold."""

CLIP_BYTES = 2 << 30
"""Memory that a worker waits for before it starts a clip beside others."""

_HEAVY = ("store", "anchors", "tensorboard", "checkpoint.pt")
"""What `keep="tracks"` removes from a finished run."""


@dataclass(frozen=True)
class Task:
    """One video of a list, as `omni.track` and `omni.optimize` take it.

    Attributes:
        video: its path.
        run: its run folder.
        masks, queries: paths; empty without.
        frames: numbers of the frames to read, see `omni.io.video.source.open_video`; empty: all.
    """

    video: str
    run: str
    masks: str = ""
    queries: str = ""
    frames: str = ""


@dataclass(frozen=True)
class Batch:
    """A list of clips and what is done with each.

    Attributes:
        clips: the list.
        command: `track`, `optimize`, or `benchmark`, whose clips have ground truth as `queries`.
        config: preset or YAML file; None: by device.
        overrides: `section.key=value` texts.
        keep: `tracks` removes flows and checkpoints of finished clips.
        retries: times that a clip is tried again after a failure.
        token: of the command that started it: failures of earlier ones are tried again.
        experiment: fields of the `Experiment` that `benchmark` runs.
    """

    clips: list[Task]
    command: Command = "optimize"
    config: str | None = None
    overrides: list[str] = field(default_factory=list)
    keep: Literal["tracks", "all"] = "all"
    retries: int = 1
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    experiment: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.command not in get_args(Command):
            raise OmniError(f"invalid --command {self.command}: use track or optimize")
        if self.keep not in ("tracks", "all"):
            raise OmniError(f"invalid --keep {self.keep}: use tracks or all")
        if not isinstance(self.retries, int) or self.retries < 0:
            raise OmniError(f"invalid --retries {self.retries}: use 0 or a positive integer")

    def key_of(self, clip: Task) -> str:
        """Hash of everything that a clip's result depends on."""
        if self.command == "benchmark":
            return self.token  # its own cache has decided that these clips need work
        threads = ("threads=", "flow.workers=")
        settings = [text for text in self.overrides if not text.startswith(threads)]
        return digest(self.command, asdict(clip), self._preset, settings)

    @cached_property
    def _preset(self) -> str | None:
        """The name of a preset, or what stands in a file of settings, which may change."""
        path = Path(self.config or "")
        return path.read_text(encoding="utf-8") if path.is_file() else self.config


@dataclass(frozen=True)
class Outcome:
    """How far a clip has come.

    Attributes:
        clip: of the list.
        state: `waiting`, `running`, `done` or `failed`.
        message: why it failed, one sentence.
        seconds: that it took.
    """

    clip: Task
    state: Literal["waiting", "running", "done", "failed"]
    message: str = ""
    seconds: float = 0.0


def read_list(path: Path, runs: Path) -> list[Task]:
    """Clips of a CSV file with the columns video, run, masks, queries and frames.

    All but `video` may be missing or empty. Paths are relative to the file, runs to `runs`. A run
    without a name is called after the video and, where given, the frames.

    Raises:
        OmniError: unreadable, or a column is missing or unknown.
    """
    try:
        with open(path, newline="", encoding="utf-8-sig") as file:
            rows = list(csv.DictReader(file))
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise OmniError(f"{path} cannot be read ({error}): give a CSV file in UTF-8") from None
    known = {"video", "run", "masks", "queries", "frames"}
    found = set(rows[0]) if rows else set()
    if "video" not in found or not found <= known:
        raise OmniError(f"{path} must have a column video, and may have {', '.join(known)}")
    clips = []
    for row in rows:
        given = {name: (row.get(name) or "").strip() for name in known}
        for name in ("video", "masks", "queries"):
            given[name] = str(path.parent / given[name]) if given[name] else ""
        given["run"] = str(runs / (given["run"] or _run_name(given["video"], given["frames"])))
        clips.append(Task(**given))
    return clips


def plan(videos: Sequence[Path], runs: Path, **settings: Any) -> Batch:
    """Write a batch into a folder, for workers to find.

    Args:
        videos: videos, or one list as `read_list` reads it.
        runs: folder of all runs.
        settings: the other attributes of the `Batch`.

    Raises:
        OmniError: invalid settings, an unreadable or empty list, or two clips share a run folder.
    """
    videos, runs = [Path(video) for video in videos], Path(runs)
    if len(videos) == 1 and videos[0].suffix.lower() == ".csv":
        clips = read_list(videos[0], runs)
    else:
        clips = [Task(str(video), str(runs / _run_name(video))) for video in videos]
    if not clips:
        raise OmniError("there is nothing to do: name videos, or a list with some")
    owners: dict[str, Task] = {}
    for clip in clips:
        if (other := owners.setdefault(clip.run, clip)) != clip:
            raise OmniError(
                f"two clips, of {other.video} and of {clip.video}, would share the run folder "
                f"{clip.run}: name one for each in the column run of a list"
            )
    batch = Batch(clips, **settings)
    load_config(batch.config or "", batch.overrides)  # fail here, not in every queued job
    paths = [path for clip in clips for path in (clip.video, clip.masks, clip.queries)]
    config_file = batch.config if Path(batch.config or "").is_file() else None
    protected = ProtectedInputs(*videos, *paths, config_file)
    protected.check_folders([runs], ["batch.json"])
    protected.check_run_folders(*map(Path, owners))
    write_batch(runs, batch)
    return batch


def write_batch(folder: Path, batch: Batch) -> None:
    """Save a batch in the folder that its workers are given.

    Raises:
        OmniError: the folder cannot be written.
    """
    make_folder(folder)
    write_atomic(folder / "batch.json", json.dumps(asdict(batch), indent=1).encode())


def _run_name(video: Path | str, frames: str = "") -> str:
    name = default_folder(video, None).name
    return f"{name}-{frames}" if frames else name


def read_batch(runs: Path) -> Batch:
    """The batch of a folder.

    Raises:
        OmniError: there is none.
    """
    found = read_json(runs / "batch.json")
    try:
        return Batch(**{**found, "clips": [Task(**clip) for clip in found["clips"]]})
    except (TypeError, KeyError):
        raise OmniError(
            f"{runs} holds no batch: start one with `omni batch VIDEOS -o {runs}`"
        ) from None


def outcomes(batch: Batch) -> list[Outcome]:
    """How far each clip of a batch has come."""
    return [_outcome(batch, clip) for clip in batch.clips]


def as_table(found: Sequence[Outcome]) -> str:
    """How many clips are in which state, and a line for each that failed."""
    count = Counter(one.state for one in found)
    lines = [f"{len(found)} videos: " + ", ".join(f"{n} {state}" for state, n in count.items())]
    failed = [(one.clip.video, one.message) for one in found if one.state == "failed"]
    lines += [text if video in text else f"{video}: {text}" for video, text in failed]
    return "\n".join(lines)


def as_json(found: Sequence[Outcome]) -> str:
    """The state of every clip."""
    return json.dumps([asdict(one) for one in found], indent=1)


def _outcome(batch: Batch, clip: Task) -> Outcome:
    record = _record(batch, clip)
    state = record.get("state", "waiting")
    if state == "started":
        state = "running" if is_locked(Path(clip.run)) else "waiting"
    return Outcome(clip, state, record.get("message", ""), record.get("seconds", 0.0))


def _record(batch: Batch, clip: Task) -> dict[str, Any]:
    """What `outcome.json` says of a clip, empty where it is of other settings.

    Failures that an earlier command left do not count.
    """
    found = read_json(RunPaths(Path(clip.run)).outcome)
    if not isinstance(found, dict) or found.get("key") != batch.key_of(clip):
        return {}
    return found if found["state"] == "done" or found["token"] == batch.token else {}


def work(runs: Path, threads: int) -> None:
    """Do whatever is left of a batch, until all of it is done or failed.

    Args:
        runs: folder of the batch.
        threads: CPU threads that this worker may use.
    """
    batch, moved = read_batch(runs), True
    impossible = set[Task]()
    while left := [
        clip for clip in batch.clips if clip not in impossible and not _is_settled(batch, clip)
    ]:
        # Only when nothing else is left it is worth a minute to find out whether the machine that
        # holds a clip is still there.
        patient, moved = not moved, False
        for clip in left:
            try:
                moved |= _attempt(batch, clip, threads, patient)
            except OmniError as error:  # not even the failure can be written into its folder
                log.error("%s: %s", clip.video, error)
                impossible.add(clip)
                moved = True
        if not moved:
            time.sleep(PAUSE)


def _is_settled(batch: Batch, clip: Task) -> bool:
    record = _record(batch, clip)
    state, tries = record.get("state"), record.get("tries", 0)
    return state == "done" or (state == "failed" and tries > batch.retries)


def _attempt(batch: Batch, clip: Task, threads: int, patient: bool) -> bool:
    """Do one clip unless somebody else has or does; returns whether there was something to do."""
    folder = Path(clip.run)
    _wait_for_memory()
    try:
        with lock_run(folder, patient), _logging_to(RunPaths(folder).log):
            if _is_settled(batch, clip):
                return True
            tries = _record(batch, clip).get("tries", 0) + 1
            if tries > batch.retries + 1:
                _note(batch, clip, "failed", tries, "its process was killed: too little memory?")
                return True
            _note(batch, clip, "started", tries)
            began = time.monotonic()
            message = _run(batch, clip, threads)
            state = "failed" if message else "done"
            if not message and batch.keep == "tracks":
                _keep_tracks(folder)
            _note(batch, clip, state, tries, message, time.monotonic() - began)
    except BusyError:
        return False
    return True


def _run(batch: Batch, clip: Task, threads: int) -> str:
    """Run the command on one clip; returns why it failed, empty where it did not."""
    settings = [f"flow.workers={threads}", *batch.overrides]  # the fit is fastest on one
    if clip.frames:
        settings.append(f"data.frames={clip.frames}")
    inputs = (clip.video, clip.run, batch.config, settings, clip.masks or None)
    try:
        with torch_threads(threads):
            if batch.command == "benchmark":
                experiment = Experiment(**batch.experiment)
                predict_clip(experiment, clip.video, clip.queries, clip.masks, Path(clip.run))
            else:
                command = track if batch.command == "track" else optimize
                command(*inputs, queries=clip.queries or None)
    except OmniError as error:
        return str(error)
    except Exception as error:  # one clip must not stop the others
        log.error("%s", traceback.format_exc())
        return f"{type(error).__name__}: {error} (see {clip.run}/log.txt)"
    return ""


def _note(
    batch: Batch, clip: Task, state: str, tries: int, message: str = "", seconds: float = 0.0
) -> None:
    record = {"key": batch.key_of(clip), "token": batch.token, "state": state, "tries": tries}
    record |= {"message": message, "seconds": round(seconds, 1)}
    write_atomic(RunPaths(Path(clip.run)).outcome, json.dumps(record, indent=1).encode())


def _keep_tracks(folder: Path) -> None:
    for name in _HEAVY:
        try:
            remove(folder / name)
        except OSError as error:  # Windows, where a page or a notebook still shows the run
            log.warning("%s is left (%s): delete it yourself", folder / name, error.strerror)


def _wait_for_memory() -> None:
    """Wait, up to a minute, while other clips take the memory."""
    deadline = time.monotonic() + 60
    while available_memory() < CLIP_BYTES and time.monotonic() < deadline:
        time.sleep(PAUSE)


@contextmanager
def _logging_to(path: Path) -> Iterator[None]:
    """Send all log of this process to a file."""
    root, handler = logging.getLogger(), logging.FileHandler(path, encoding="utf-8")
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
    before = root.handlers[:]
    root.handlers[:] = [handler]
    try:
        yield
    finally:
        root.handlers[:] = before
        handler.close()
