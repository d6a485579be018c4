"""A run's `report.json`: the time, memory and statistics of its stages, and its outputs' keys."""

import json
import logging
import os
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, Self

import psutil
from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator

import omni
from omni.errors import OmniError
from omni.runtime.files import describe_file, read_json, write_atomic
from omni.runtime.forking import ForkSafeLock, PerProcess
from omni.runtime.periodic import call_periodically
from omni.storage.layout import RunPaths

__all__ = [
    "OutputRecord",
    "confirm_stages",
    "describe_other_versions",
    "read_output_key",
    "read_output_record",
    "read_report",
    "record_entry",
    "record_output",
    "record_stage",
    "reset_timing",
]

log = logging.getLogger(__name__)

_MEMORY_POLL_SECONDS = 0.2
"""Interval between memory samples; psutil reports peak memory only on Windows."""

_report_lock = ForkSafeLock()
"""Held while a thread changes a report, or a `_CpuShare`."""


class _Record(BaseModel):
    model_config = ConfigDict(strict=True, allow_inf_nan=False)


class _HeldOutErrors(_Record):
    median: float
    within_1px: float
    within_3px: float = 1
    trend: float = 0
    window: int = 0


class _StageReport(_Record):
    seconds: float
    version: str = ""
    confirmed_by: str = ""
    cpu_seconds: float = 0
    peak_memory_mb: float
    held_out: list[_HeldOutErrors] = []
    windows: list[Annotated[list[int], Field(min_length=2, max_length=2)]] = []
    reliable: float = 0
    shares: dict[str, float] = {}
    frames: dict[str, float] = {}
    summary: list[str] = []
    warnings: list[str] = []


class OutputRecord(_Record):
    """The record of one output file of a run.

    Attributes:
        key: Key of the file. `omni.pipeline.outputs.files` describes its arguments, the next four.
        queries: Hash of its points.
        is_unrefined: Whether it was made without the original frames.
        release: Version of omni.
        edits: Hash of its manual corrections. Up to omni 0.2, a file of tracks has the next two
            with it; see `HeldEdits`.
        corrected: Queries (t, y, x) at which the corrections have changed the tracks.
        num_added: Number of tracks that the corrections have added.
    """

    key: str = ""
    queries: str = ""
    is_unrefined: bool = False
    release: str = ""
    edits: str = ""
    corrected: list[Annotated[list[float], Field(min_length=3, max_length=3)]] = []
    num_added: Annotated[int, Field(ge=0)] = 0

    @model_validator(mode="after")
    def _split_earlier_key(self) -> Self:
        """Up to omni 0.2, the key had five parts, with the queries and the release among them."""
        if len(parts := self.key.split("-", 4)) == 5:
            self.queries, self.release = parts[2], parts[4]
        return self


class _Output(OutputRecord):
    file: dict[str, int]


class _Report(_Record):
    """The entries that run summaries rely on. Stages may record others."""

    stages: dict[str, _StageReport]
    preprocessing: dict[str, _StageReport] = {}
    outputs: dict[str, _Output] = {}


@contextmanager
def record_stage(
    run: Path, stage: str, key: str = "", section: str = "stages"
) -> Iterator[dict[str, Any]]:
    """Record the block's wall time, CPU time and peak memory under `stage` in `report.json`.

    The CPU time includes local worker processes, and the memory does not. Stages of one section
    that run at once share the CPU time evenly. Entries added to the
    yielded dict are stored too. A resumable stage gives its `key`: its times accumulate until the
    key changes. A read-only run records nothing, and any other failure is only logged. The parts of
    the stage `preprocess` are recorded in the `section` "preprocessing".
    """
    import torch

    start = time.monotonic()
    clock = _CpuShare(section)
    record: dict[str, Any] = {"key": key} if key else {}
    try:
        with _record_peak_memory(record):
            yield record
    finally:
        record.setdefault("seconds", time.monotonic() - start)
        record.setdefault("cpu_seconds", clock.stop())
        if torch.cuda.is_available():
            peaks = map(torch.cuda.max_memory_allocated, range(torch.cuda.device_count()))
            record["peak_gpu_memory_mb"] = round(max(peaks) / 2**20)
        try:
            if os.access(run, os.W_OK):
                with _edit_report(run) as report:
                    stages = report.setdefault(section, {})
                    stages[stage] = _merge_records(stages.get(stage, {}), record, key)
        except OmniError as error:
            log.warning("%s", error)


def _merge_records(stored: dict[str, Any], new: dict[str, Any], key: str) -> dict[str, Any]:
    """Add the entry of a stage that has just run with a key, if it has one, to the stored one."""
    resumed = stored if key and stored.get("key") == key else {}
    totals = {
        name: round(resumed.get(name, 0) + new[name], 2) for name in ("seconds", "cpu_seconds")
    }
    totals["peak_memory_mb"] = max(new["peak_memory_mb"], resumed.get("peak_memory_mb", 0))
    totals["version"] = resumed.get("version", "") if resumed else omni.__version__
    return (resumed if key else stored) | new | totals


class _CpuShare:
    """The CPU time of a stage, which it shares with the other running ones of a section."""

    _running: PerProcess[dict[str, list[_CpuShare]]] = PerProcess(dict)

    def __init__(self, section: str):
        self._seconds = 0.0
        with _report_lock:
            self._group = self._running.get().setdefault(section, [])
            self._since = self._settle()
            self._group.append(self)

    def stop(self) -> float:
        with _report_lock:
            self._settle()
            self._group.remove(self)
        return self._seconds

    def _settle(self) -> float:
        now = _measure_cpu_seconds()
        for share in self._group:
            share._seconds += max(0, now - share._since) / len(self._group)
            share._since = now
        return now


def describe_other_versions(run: Path, stages: Collection[str]) -> str:
    """Name the other versions of omni that made some stages, or return "" if there are none.

    A stage that `confirm_stages` has recorded counts as one of this version.
    """
    versions = {
        record.get("version") or "(unknown)"
        for name, record in read_report(run).get("stages", {}).items()
        if name in stages and not _is_of_this_version(record)
    }
    return f"omni version {' and '.join(sorted(versions)):.80}" if versions else ""


def confirm_stages(run: Path, stages: Collection[str]) -> None:
    """Record that this version has found some stages to be up to date, whichever made them.

    Raises:
        OmniError: The report cannot be written.
    """
    if describe_other_versions(run, stages):
        with _edit_report(run) as report:
            for name in report["stages"].keys() & stages:
                report["stages"][name]["confirmed_by"] = omni.__version__


def _is_of_this_version(record: dict[str, Any]) -> bool:
    return omni.__version__ in (record.get("version"), record.get("confirmed_by"))


def record_entry(run: Path, name: str, value: object) -> None:
    """Set an entry at the top of `report.json`; raise `OmniError` if that cannot be written."""
    if read_report(run).get(name) != value:
        with _edit_report(run) as report:
            report[name] = value


def record_output(path: Path, key: str, **entries: Any) -> None:
    """Store the key and the checksum of a file that was written directly into the run folder.

    The `entries` are further attributes of `OutputRecord`.

    Raises:
        OmniError: The report cannot be written.
    """
    entry = {"key": key, **entries, "file": describe_file(path)}
    with _edit_report(path.parent) as report:
        report.setdefault("outputs", {})[path.name] = entry


def read_output_key(path: Path) -> str:
    """Return the key that `record_output` has for a file, or "" if it is unknown or has changed."""
    return read_output_record(path).key


def read_output_record(path: Path) -> OutputRecord:
    """Return what `record_output` has stored, which is empty if the file is unknown or changed."""
    output = read_report(path.parent).get("outputs", {}).get(path.name)
    is_known = output and output["file"] == describe_file(path)
    return OutputRecord.model_validate(output if is_known else {})


def reset_timing(run: Path, stage: str) -> None:
    """Remove a stage from `report.json`, so that its times start from zero.

    Raises:
        OmniError: The report cannot be written.
    """
    if stage in read_report(run).get("stages", {}):
        with _edit_report(run) as report:
            report["stages"].pop(stage, None)


def _measure_cpu_seconds() -> float:
    """Return the CPU time of this process and of its children, whether they run or have ended."""
    process = psutil.Process()
    ended = process.cpu_times()
    seconds = time.process_time() + ended.children_user + ended.children_system
    for child in process.children():
        with suppress(psutil.Error):  # it has just ended
            times = child.cpu_times()
            seconds += times.user + times.system
    return seconds


@contextmanager
def _record_peak_memory(record: dict[str, Any]) -> Iterator[None]:
    """Store the peak resident memory during the block in `record`."""
    process = psutil.Process()
    peak = process.memory_info().rss

    def sample() -> None:
        nonlocal peak
        peak = max(peak, process.memory_info().rss)

    try:
        with call_periodically(sample, _MEMORY_POLL_SECONDS):
            yield
    finally:
        record["peak_memory_mb"] = round(peak / 2**20)


def read_report(run: Path) -> dict[str, Any]:
    """Read a run's `report.json`; return an empty dict if it is missing or invalid."""
    report = read_json(RunPaths(run).report)
    try:
        _Report.model_validate(report)
    except ValidationError:
        return {}
    return report


@contextmanager
def _edit_report(run: Path) -> Iterator[dict[str, Any]]:
    with _report_lock:
        report: dict[str, Any] = {"stages": {}} | read_report(run)
        yield report
        write_atomic(RunPaths(run).report, json.dumps(report, indent=1).encode())
