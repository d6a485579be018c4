"""Process a list of videos with independent workers that coordinate through the file system.

There is no scheduler. A worker claims a clip by locking its run folder and records the result
there. Any number of machines that share the disk can therefore work on one batch, and a clip whose
worker is killed is resumed by another one.

    RUNS/batch.json         clips and settings
    RUNS/NAME/outcome.json  state, number of attempts, error message and warnings
    RUNS/NAME/log.txt       log of the clip
"""

import json
import logging
import secrets
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Literal, get_args

import torch
from pydantic import BaseModel, TypeAdapter, ValidationError

import omni
from omni.batch.predictions import Experiment, predict_clip
from omni.config import load_config
from omni.correspondences.imported.external_tracker import resolve_tracker
from omni.errors import BusyError, OmniError
from omni.io.images.numbering import list_sequence_files
from omni.io.protection import ProtectedInputs
from omni.io.tables.reading import read_table
from omni.pipeline.discarding import check_discards
from omni.pipeline.inputs import Inputs
from omni.pipeline.optimize import execute
from omni.pipeline.request import Request
from omni.pipeline.saved_request import convert_options, read_request
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import default_folder
from omni.preprocess.objects.clicks import Click
from omni.runtime.files import describe_file, make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest
from omni.runtime.isolation import isolate
from omni.runtime.memory import available_memory
from omni.runtime.progress import LoggedBar, redirect_progress
from omni.runtime.threads import torch_threads
from omni.storage.layout import FILE_OPTIONS, RunPaths
from omni.storage.lock import is_locked, lock_run
from omni.storage.store import Store

__all__ = [
    "Batch",
    "Outcome",
    "Task",
    "format_json",
    "format_summary",
    "plan_batch",
    "read_batch",
    "read_outcomes",
    "read_task_list",
    "run_worker",
    "write_batch",
]

log = logging.getLogger(__name__)

BatchCommand = Literal["track", "optimize", "benchmark"]

POLL_INTERVAL_SECONDS = 2.0
"""Delay before a worker checks locked clips or the free memory again."""

MIN_FREE_MEMORY_BYTES = 2 << 30
"""Free memory that a worker waits for before it starts a clip."""

MAX_MEMORY_WAIT_SECONDS = 60
"""Time after which a worker starts a clip even if memory is low."""

_BATCH_FILE = "batch.json"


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
    command: BatchCommand = "optimize"
    options: dict[str, Any] = field(default_factory=dict)
    overwrite: bool = False
    keep: Literal["tracks", "all"] = "all"
    retries: int = 1
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    experiment: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.command not in get_args(BatchCommand):
            raise OmniError(f"invalid --command {self.command}: use track or optimize")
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

    `key` and `token` identify the task and the invocation. `files` is the result of `_hash_files`
    when the clip was done.
    """

    key: str
    token: str
    state: Literal["waiting", "started", "done", "failed"]
    tries: int
    message: str = ""
    seconds: float = 0.0
    warnings: tuple[str, ...] = ()
    files: str = ""


_BATCH_SCHEMA = TypeAdapter(Batch)


def read_task_list(path: Path, runs: Path) -> list[Task]:
    """Read clips from a CSV file.

    Args:
        path: File with the column video and optionally run, masks, objects, queries and frames.
            Input paths are relative to this file.
        runs: Parent of the run folders, whose default names derive from the video and frames.

    Raises:
        OmniError: The file is unreadable, empty or malformed, or a column is missing or unknown.
    """
    optional = ("run", "masks", "objects", "queries", "frames")
    table = read_table(
        path,
        lambda header: {*header} - {*optional, ""} == {"video"},
        f"the column video, and no others than {', '.join(optional)}",
    )
    if not table.rows:
        raise OmniError(f"{path} lists no videos: add a row below the header video")
    columns = {name: table.read_texts(table.find_column(name)) for name in table.header if name}
    clips = []
    for row in range(len(table.rows)):
        values = dict.fromkeys(optional, "") | {name: columns[name][row] for name in columns}
        if not values["video"]:
            raise table.error(row, "video is empty: enter its path, or delete the row")
        for name in ("video", "masks", "queries"):
            values[name] = str(path.parent / values[name]) if values[name] else ""
        default = _locate_run(Path(values["video"]), runs, values["frames"])
        values["run"] = str(runs / values["run"] if values["run"] else default)
        for text in values["objects"].split():
            Click.parse(text)
        clips.append(Task(**values))
    return clips


def plan_batch(videos: Sequence[Path], runs: Path, **settings: Any) -> Batch:
    """Validate a batch and save it for the workers.

    Args:
        videos: Video paths or run folders to continue, or one CSV file for `read_task_list`.
        runs: Parent of the run folders, in which the batch is saved.
        **settings: Further attributes of `Batch`.

    Raises:
        OmniError: The settings or the list are invalid, two clips have the same run folder, or a
            clip needs `overwrite`.
    """
    videos = [Path(video) for video in videos]
    runs = Path(runs)
    if len(videos) == 1 and videos[0].suffix.lower() == ".csv":
        clips = read_task_list(videos[0], runs)
    else:
        clips = [Task(str(video), str(_locate_run(video, runs))) for video in videos]
    if not clips:
        raise OmniError("no videos given: pass video paths or a CSV list of videos")
    owners: dict[str, Task] = {}
    for clip in clips:
        other = owners.setdefault(clip.run, clip)
        if other != clip:
            raise OmniError(
                f"{other.video} and {clip.video} would share the run folder "
                f"{clip.run}: pass a CSV list with a different name for each in the column run"
            )
    batch = Batch(clips, **settings)
    request = batch.request
    load_config(request.config or "", request.overrides)  # fail here, not in every queued job
    if request.tracker:
        resolve_tracker(request.tracker, torch.device("cpu"))  # downloads it, and loads no model
    paths = [path for clip in clips for path in (clip.video, clip.masks, clip.queries)]
    paths = [path for path in (*map(str, videos), *paths) if not RunPaths(Path(path)).is_run]
    config_file = request.config if Path(str(request.config)).is_file() else None
    protected = ProtectedInputs(*paths, config_file)
    protected.check_folders([runs], [_BATCH_FILE])
    protected.check_run_folders(*map(Path, owners))
    for clip in clips:
        _review_run(batch, clip)
    write_batch(runs, batch)
    return batch


def _review_run(batch: Batch, clip: Task) -> None:
    """Reopen a finished clip whose files have changed, and refuse to discard work by accident."""
    paths = RunPaths(Path(clip.run))
    record = _read_record(batch, clip)
    if record.state == "done":
        if record.files == _hash_files(batch, clip):
            return
        remove(paths.outcome)
    if not paths.is_run or batch.overwrite or batch.command == "benchmark":
        return
    try:
        inputs = _open_clip(batch, clip, "cpu")  # this machine need not have the jobs' device
    except OmniError:  # its job reports that, without stopping the others
        return
    check_discards(inputs)


def _open_clip(batch: Batch, clip: Task, device: str | None = None) -> Inputs:
    assert batch.command != "benchmark"
    continues = clip.video == clip.run
    options = batch.list_options(clip)
    video = None if continues else Path(clip.video)
    folder = Path(clip.run)
    return open_inputs(batch.command, video, folder, options, continues=continues, device=device)


def _hash_files(batch: Batch, clip: Task) -> str:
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


def write_batch(folder: Path, batch: Batch) -> None:
    """Save a batch in the folder that its workers are given.

    Raises:
        OmniError: The folder cannot be written.
    """
    make_folder(folder)
    write_atomic(folder / _BATCH_FILE, json.dumps(asdict(batch), indent=1).encode())


def _locate_run(video: Path, runs: Path, frames: str = "") -> Path:
    if RunPaths(video).is_run:
        return video
    name = default_folder(video, None).name
    return runs / (f"{name}-{frames}" if frames else name)


def read_batch(runs: Path) -> Batch:
    """Read the batch that is saved in a folder.

    Raises:
        OmniError: The batch file is missing or invalid.
    """
    try:
        return _BATCH_SCHEMA.validate_python(read_json(runs / _BATCH_FILE))
    except ValidationError:
        raise OmniError(
            f"{runs} has no valid {_BATCH_FILE}: start a batch with `omni batch VIDEOS -o {runs}`"
        ) from None


def read_outcomes(batch: Batch) -> list[Outcome]:
    """Read the status of every clip in a batch."""
    return [_read_outcome(batch, clip) for clip in batch.clips]


def format_summary(outcomes: Sequence[Outcome]) -> str:
    """Format the number of clips in each state, followed by the failures and the warnings."""
    counts = Counter(outcome.state for outcome in outcomes)
    lines = [f"{len(outcomes)} videos: " + ", ".join(f"{n} {state}" for state, n in counts.items())]
    failed = [
        (outcome.clip.video, outcome.message) for outcome in outcomes if outcome.state == "failed"
    ]
    lines += [text if video in text else f"{video}: {text}" for video, text in failed]
    return "\n".join([*lines, *_format_warnings(outcomes)])


def _format_warnings(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """Yield each warning once, because all videos of a large batch may have the same."""
    videos = defaultdict(list)
    for outcome in outcomes:
        for text in outcome.warnings:
            videos[text].append(outcome.clip.video)
    for text, (first, *others) in videos.items():
        names = f"{first} and {len(others)} more" if others else first
        yield f"warning for {names}: {text}"


def format_json(outcomes: Sequence[Outcome]) -> str:
    """Format the status of every clip as JSON."""
    return json.dumps([asdict(outcome) for outcome in outcomes], indent=1)


def _read_outcome(batch: Batch, clip: Task) -> Outcome:
    record = _read_record(batch, clip)
    if record.state == "started":  # Without a live lock, its worker was killed.
        is_running = is_locked(Path(clip.run))
        return Outcome(clip, "running" if is_running else "waiting", tries=record.tries)
    return Outcome(
        clip, record.state, record.message, record.seconds, record.tries, record.warnings
    )


def _read_record(batch: Batch, clip: Task) -> _Record:
    """Read a clip's record, ignoring other settings and the failures of earlier invocations."""
    key = batch.hash_task(clip)
    with suppress(ValidationError):
        record = _Record.model_validate(read_json(RunPaths(Path(clip.run)).outcome))
        if record.key == key and (record.state == "done" or record.token == batch.token):
            return record
    return _Record(key=key, token=batch.token, state="waiting", tries=0)


def run_worker(runs: Path, threads: int) -> None:
    """Process clips until all of them are done or have failed.

    Args:
        runs: Folder of the batch.
        threads: Number of CPU threads that this worker may use.
    """
    batch = read_batch(runs)
    unwritable: set[Task] = set()
    while remaining := [
        clip for clip in batch.clips if clip not in unwritable and not _is_settled(batch, clip)
    ]:
        progressed = False
        for clip in remaining:
            try:
                progressed |= _attempt_clip(batch, clip, threads)
            except OmniError as error:  # The failure cannot be recorded in the run folder.
                log.error("%s: %s", clip.video, error)
                unwritable.add(clip)
                progressed = True
        if not progressed:
            time.sleep(POLL_INTERVAL_SECONDS)


def _is_settled(batch: Batch, clip: Task) -> bool:
    """Return whether a clip is done, or has failed with no retries left."""
    record = _read_record(batch, clip)
    return record.state == "done" or (record.state == "failed" and record.tries > batch.retries)


def _attempt_clip(batch: Batch, clip: Task, threads: int) -> bool:
    """Process a clip if it needs work; return False if another worker has locked it."""
    folder = Path(clip.run)
    _wait_for_memory()
    try:
        with lock_run(folder), _redirect_log(RunPaths(folder).log) as log_file:
            if _is_settled(batch, clip):
                return True
            tries = _read_record(batch, clip).tries + 1
            if tries > batch.retries + 1:
                message = "the worker was killed, possibly for lack of memory: try fewer --jobs"
                _write_record(batch, clip, "failed", tries, message)
                return True
            _write_record(batch, clip, "started", tries)
            start = time.monotonic()
            try:
                message = _run_command(batch, clip, threads)
            except KeyboardInterrupt:  # such as Slurm's time limit, which must not use up a try
                _write_record(batch, clip, "started", tries - 1)
                raise
            if not message and batch.keep == "tracks":
                _remove_intermediates(folder)
            elapsed = time.monotonic() - start
            state: Literal["done", "failed"] = "failed" if message else "done"
            _write_record(batch, clip, state, tries, message, elapsed, log_file.warnings)
    except BusyError:
        return False
    return True


def _run_command(batch: Batch, clip: Task, threads: int) -> str:
    """Run the batch's command on a clip; return the error message, or "" on success."""
    try:
        with torch_threads(threads):
            if batch.command == "benchmark":
                experiment = Experiment(**batch.experiment)
                predict_clip(experiment, clip.video, clip.queries, clip.masks, Path(clip.run))
            else:
                inputs = _open_clip(batch, clip)
                # The share of the cores belongs to this job, and not to the saved request.
                flow = replace(inputs.config.flow, workers=inputs.config.flow.workers or threads)
                inputs = replace(inputs, config=replace(inputs.config, flow=flow))
                isolate(execute)(inputs, overwrite=batch.overwrite)
    except OmniError as error:
        return str(error)
    except Exception as error:  # one clip must not stop the others
        log.error("%s", traceback.format_exc())
        return f"{type(error).__name__}: {error} (see {RunPaths(Path(clip.run)).log})"
    return ""


def _write_record(
    batch: Batch,
    clip: Task,
    state: Literal["started", "done", "failed"],
    tries: int,
    message: str = "",
    seconds: float = 0.0,
    warnings: Sequence[str] = (),
) -> None:
    record = _Record(
        key=batch.hash_task(clip),
        token=batch.token,
        state=state,
        tries=tries,
        message=message,
        seconds=round(seconds, 1),
        warnings=tuple(warnings),
        files=_hash_files(batch, clip) if state == "done" else "",
    )
    # Unlike pydantic's encoder, json accepts the surrogates of undecodable file names.
    text = json.dumps(record.model_dump(), indent=1)
    write_atomic(RunPaths(Path(clip.run)).outcome, text.encode())


def _remove_intermediates(folder: Path) -> None:
    """Delete the large intermediate files of a finished run."""
    paths = RunPaths(folder)
    Store(folder).update_manifest(stages={})  # otherwise, they would count as damaged
    for path in (
        paths.store,
        paths.long_tracks,
        paths.tensorboard,
        paths.checkpoint,
        paths.windows,
    ):
        try:
            remove(path)
        except OSError as error:  # Windows cannot delete files that a viewer has open.
            log.warning("cannot delete %s (%s): delete it manually", path, error.strerror)


def _wait_for_memory() -> None:
    """Wait a limited time for other workers to release memory."""
    deadline = time.monotonic() + MAX_MEMORY_WAIT_SECONDS
    while available_memory() < MIN_FREE_MEMORY_BYTES and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_SECONDS)


class _LogFile(logging.FileHandler):
    """The log of a clip. Its `warnings` are kept for the summary, because few users open it."""

    def __init__(self, path: Path):
        super().__init__(path, encoding="utf-8")
        self.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        self.warnings: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        if record.levelno == logging.WARNING and record.getMessage() not in self.warnings:
            self.warnings.append(record.getMessage())


@contextmanager
def _redirect_log(path: Path) -> Iterator[_LogFile]:
    """Redirect all log records and progress bars of this process to a file."""
    root = logging.getLogger()
    handler = _LogFile(path)
    package = logging.getLogger("omni")
    previous_handlers = root.handlers[:]
    level = package.level
    root.handlers[:] = [handler]
    package.setLevel(logging.INFO)  # a worker's logging is not configured
    try:
        with redirect_progress(LoggedBar):
            yield handler
    finally:
        root.handlers[:] = previous_handlers
        package.setLevel(level)
        handler.close()
