"""The stage of the imported tracks; `omni.pipeline.motion.matches` reads and checks them."""

import logging
from dataclasses import dataclass, replace
from functools import partial

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.pipeline.job import Job
from omni.pipeline.motion.matches import import_matches, load_matches
from omni.pipeline.saved_request import read_request, write_request
from omni.pipeline.task import UNKNOWN_KEY, Keys, Result, Stored, Task
from omni.runtime.files import remove
from omni.runtime.threads import limit_cores
from omni.storage.layout import IMPORT_OPTIONS
from omni.storage.recipe import Stage
from omni.storage.report import reset_timing
from omni.storage.stage import MATCHES

__all__ = ["plan_matches"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Matches(Result):
    """`matches.npz`, which stays until new tracks have passed their checks, unless it `is_void`."""

    is_void: bool

    label = "the imported tracks"

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        if checksum := job.store.keys[stage.name]:
            return Stored(checksum, is_finished=True)
        return Stored(UNKNOWN_KEY if any(job.store.folder.glob("tracker-*")) else "")

    def read(self, job: Job, stage: Stage) -> Tracks | None:
        return load_matches(job.store.run)

    def retire(self, job: Job, stage: Stage) -> None:
        if self.is_void and (path := job.paths.matches).exists():
            remove(path)
            reset_timing(job.store.run, stage.name)
            log.info("removed the imported tracks of the earlier request: %s", path)


def plan_matches(job: Job, keys: Keys) -> Task:
    """Plan to import the tracks of a file or a tracker, unless the stored ones stand in."""
    inputs = job.inputs
    recorded = job.store.manifest.get("source", {}).get("fingerprint")
    has_new_video = job.video is not None and recorded not in (None, job.video.fingerprint)
    result = _Matches(is_void=has_new_video or not inputs.request.imports_tracks)
    key = "" if result.is_void else job.store.keys[MATCHES.name]
    if MATCHES not in job.stages:
        return Task(result, key=key)
    if inputs.keeps_matches:
        return Task(result, key=key, finish=partial(_import_tracks, job))
    write = partial(_import_tracks, job)
    return Task(result, write, key or "new", is_rechecked=True, runs_alone=True)


def _import_tracks(job: Job) -> None:
    """Check another tracker's tracks against the flow, and store them.

    A request is saved before its stages run, so that an interrupted command can be continued. If
    the tracks fail this check, the run therefore gets its earlier `IMPORT_OPTIONS` back.
    """
    inputs = job.inputs
    folder = inputs.folder
    try:
        with limit_cores(0):  # a network on a CPU needs all of PyTorch's threads
            import_matches(
                job.run.store, job.config, inputs.request, job.video, inputs.keeps_matches
            )
    except OmniError as error:
        option = "--matches" if inputs.request.tracker is None else "--tracker"
        earlier = inputs.earlier_request.select(IMPORT_OPTIONS)
        if (saved := read_request(folder)) is None:
            raise
        if saved.request.select(IMPORT_OPTIONS) == earlier:
            note = f"To drop the saved {option}, run `omni optimize VIDEO -o {folder} [options]`"
        else:
            write_request(folder, replace(saved, request=replace(saved.request, **earlier)))
            note = f"The run has not saved this {option}"
        error.args = (f"{error}. {note}",)
        raise
