"""The stage of the quality summary, which is stored as an entry of `report.json`."""

import logging
from collections.abc import Callable
from typing import Any

import omni
from omni.config import Config
from omni.pipeline.job import Job
from omni.pipeline.outputs.files import misses_video
from omni.pipeline.outputs.quality import assess_quality
from omni.pipeline.outputs.span_quality import assess_spans
from omni.pipeline.outputs.track_files import locate_tracks
from omni.pipeline.run import Run
from omni.pipeline.task import Keys, Result, Stored, Task
from omni.storage.recipe import Stage
from omni.storage.report import describe_other_versions, read_report, record_stage
from omni.storage.stage import FIT, QUALITY, TRACKS

__all__ = ["plan_summary", "read_quality"]

log = logging.getLogger(__name__)


class _Summary(Result):
    """The entry, or a summary without the fit that `spares` the entry of the run's valid fit."""

    label = "the summary"
    is_read_by_queries = False

    def __init__(self, spares: bool = False):
        self._spares = spares
        self._unsaved: dict[str, Any] = {}

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        recorded = "" if self._spares else _read_entry(read_report(job.store.run)).get("key", "")
        return Stored(recorded, bool(recorded))

    def read(self, job: Job, stage: Stage) -> dict[str, Any]:
        return self._unsaved or _read_entry(read_report(job.store.run))

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        if self._spares:
            write(self._unsaved)
            return
        with record_stage(job.store.run, stage.name, key) as entry:
            write(entry)

    def is_only_upgraded(self, job: Job, stage: Stage) -> bool:
        is_earlier = bool(describe_other_versions(job.store.run, [stage.name]))
        return is_earlier and job.keeps_settings(stage)


def plan_summary(job: Job, keys: Keys) -> Task:
    """Plan to estimate how reliable the tracks are."""

    def write(entry: dict[str, Any]) -> None:
        known = job.byproducts.pop(TRACKS, None)
        entry |= assess_spans(job.run) if job.store.spans else assess_quality(job.run, known)

    def announce() -> None:
        if job.stages[-1] is not QUALITY:  # the rest takes a while
            log.info("the tracks are ready: %s", locate_tracks(job.run))

    recorded = _read_entry(read_report(job.store.run)).get("key")
    spares = FIT not in job.stages and recorded in _list_keys(keys, job.config, omni.__version__)
    keys = keys if FIT in job.stages else {**keys, FIT.name: ""}
    refined, unrefined = _list_keys(keys, job.config, omni.__version__)
    is_ready = QUALITY in job.stages and job.is_ready(QUALITY)
    is_worse = recorded != refined and is_ready and misses_video(job.run)
    return Task(_Summary(spares), write, unrefined if is_worse else refined, finish=announce)


def read_quality(run: Run) -> dict[str, Any]:
    """Return the recorded summary if it describes the run and its fit, or else an empty dict."""
    entry = _read_entry(run.report)
    keys = _list_keys(run.keys, run.config, entry.get("version", ""))
    return entry if entry.get("key") in keys else {}


def _list_keys(keys: Keys, config: Config, release: str) -> list[str]:
    """Return the key of a summary with the original frames, and of one that has missed them."""
    return [QUALITY.key(keys, config, release, is_unrefined) for is_unrefined in (False, True)]


def _read_entry(report: dict[str, Any]) -> dict[str, Any]:
    entry = report.get("stages", {}).get(QUALITY.name, {})
    return entry if "summary" in entry else {}
