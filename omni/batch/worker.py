"""Claim and process the clips of a batch, one after the other."""

import logging
import time
import traceback
from pathlib import Path
from typing import Literal

from omni.batch.clip_log import redirect_log
from omni.batch.jobs import Batch, Task, read_batch
from omni.batch.outcomes import read_record, write_record
from omni.batch.predictions import Experiment, predict_clip
from omni.errors import BusyError, OmniError
from omni.pipeline.optimize import execute
from omni.runtime.files import remove
from omni.runtime.isolation import isolate
from omni.runtime.memory import available_memory
from omni.runtime.threads import limit_cores
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.store import Store

__all__ = ["run_worker"]

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 2.0
"""Delay before a worker checks locked clips or the free memory again."""

MIN_FREE_MEMORY_BYTES = 2 << 30
"""Free memory that a worker waits for before it starts a clip."""

MAX_MEMORY_WAIT_SECONDS = 60
"""Time after which a worker starts a clip even if memory is low."""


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
    record = read_record(batch, clip)
    return record.state == "done" or (record.state == "failed" and record.tries > batch.retries)


def _attempt_clip(batch: Batch, clip: Task, threads: int) -> bool:
    """Process a clip if it needs work; return False if another worker has locked it."""
    folder = Path(clip.run)
    _wait_for_memory()
    try:
        with lock_run(folder), redirect_log(RunPaths(folder).log) as log_file:
            if _is_settled(batch, clip):
                return True
            tries = read_record(batch, clip).tries + 1
            if tries > batch.retries + 1:
                message = "the worker was killed, possibly for lack of memory: try fewer --jobs"
                write_record(batch, clip, "failed", tries, message=message)
                return True
            write_record(batch, clip, "started", tries)
            start = time.monotonic()
            try:
                message = _run_command(batch, clip, threads)
            except KeyboardInterrupt:  # such as Slurm's time limit, which must not use up a try
                write_record(batch, clip, "started", tries - 1)
                raise
            if not message and batch.keep == "tracks":
                _remove_intermediates(folder)
            details = {"seconds": round(time.monotonic() - start, 1), "warnings": log_file.warnings}
            state: Literal["done", "failed"] = "failed" if message else "done"
            write_record(batch, clip, state, tries, message=message, **details)
    except BusyError:
        return False
    return True


def _run_command(batch: Batch, clip: Task, threads: int) -> str:
    """Run the batch's command on a clip; return the error message, or "" on success."""
    try:
        with limit_cores(threads):
            if batch.command == "benchmark":
                experiment = Experiment(**batch.experiment)
                predict_clip(experiment, clip.video, clip.queries, clip.masks, Path(clip.run))
            else:
                isolate(execute)(batch.open_clip(clip), overwrite=batch.overwrite)
    except OmniError as error:
        return str(error)
    except Exception as error:  # one clip must not stop the others
        log.error("%s", traceback.format_exc())
        return f"{type(error).__name__}: {error} (see {RunPaths(Path(clip.run)).log})"
    return ""


def _remove_intermediates(folder: Path) -> None:
    """Delete the large intermediate files of a finished run."""
    paths = RunPaths(folder)
    store = Store(folder)
    # Otherwise, they would count as damaged.
    store.update_manifest(stages={}, **({"spans": []} if store.spans else {}))
    for path in (
        paths.store,
        paths.spans,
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
