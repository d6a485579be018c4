"""Per-stage timings, memory use and statistics in a run's `report.json`."""

import json
import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import psutil
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from omni.errors import OmniError
from omni.runtime.files import read_json, write_atomic
from omni.storage.layout import RunPaths

__all__ = ["read_report", "record_estimate", "record_stage", "reset_timing"]

log = logging.getLogger(__name__)

_RESUMABLE_STAGES = ("preprocess", "long_tracks", "fit")

_MEMORY_POLL_SECONDS = 0.2
"""Interval between memory samples; psutil reports peak memory only on Windows."""


class _Record(BaseModel):
    model_config = ConfigDict(strict=True, allow_inf_nan=False)


class _HeldOutErrors(_Record):
    median: float
    within_1px: float
    within_3px: float = 1
    window: int = 0


class _StageReport(_Record):
    seconds: float
    cpu_seconds: float = 0
    peak_memory_mb: float
    held_out: list[_HeldOutErrors] = []
    windows: list[Annotated[list[int], Field(min_length=2, max_length=2)]] = []
    reliable: float = 0
    frames: dict[str, float] = {}
    summary: list[str] = []


class _Report(_Record):
    """The entries that run summaries rely on. Stages may record others."""

    stages: dict[str, _StageReport]


@contextmanager
def record_stage(run: Path, stage: str) -> Iterator[dict[str, Any]]:
    """Record the block's wall time, CPU time and peak memory under `stage` in `report.json`.

    Entries added to the yielded dict are stored too. The times of the resumable stages accumulate
    across calls. A write failure is only logged, so that read-only runs remain usable.
    """
    import torch

    start, cpu_start = time.monotonic(), time.process_time()
    record: dict[str, Any] = {}
    try:
        with _record_peak_memory(record):
            yield record
    finally:
        report = read_report(run)
        stages = report.setdefault("stages", {})
        previous = stages.get(stage, {}) if stage in _RESUMABLE_STAGES else {}
        record["seconds"] = round(previous.get("seconds", 0) + time.monotonic() - start, 2)
        cpu_seconds = previous.get("cpu_seconds", 0) + time.process_time() - cpu_start
        record["cpu_seconds"] = round(cpu_seconds, 2)
        if torch.cuda.is_available():
            peaks = map(torch.cuda.max_memory_allocated, range(torch.cuda.device_count()))
            record["peak_gpu_memory_mb"] = round(max(peaks) / 2**20)
        stages[stage] = {**stages.get(stage, {}), **record}
        if run.is_dir():
            try:
                write_atomic(RunPaths(run).report, json.dumps(report, indent=1).encode())
            except OmniError as error:
                log.warning("%s", error)


def record_estimate(run: Path, estimate: dict[str, object]) -> None:
    """Store the expected cost of the latest command as `estimate` in `report.json`.

    Raises:
        OmniError: The report cannot be written.
    """
    report = {"stages": {}} | read_report(run) | {"estimate": estimate}
    write_atomic(RunPaths(run).report, json.dumps(report, indent=1).encode())


def reset_timing(run: Path, stage: str) -> None:
    """Remove a stage from `report.json`, so that its times start from zero.

    Raises:
        OmniError: The report cannot be written.
    """
    report = read_report(run)
    if report and report["stages"].pop(stage, None):
        write_atomic(RunPaths(run).report, json.dumps(report, indent=1).encode())


@contextmanager
def _record_peak_memory(record: dict[str, Any]) -> Iterator[None]:
    """Store the peak resident memory during the block in `record`."""
    process, finished, peak = psutil.Process(), threading.Event(), 0

    def watch() -> None:
        nonlocal peak
        while True:
            peak = max(peak, process.memory_info().rss)
            if finished.wait(_MEMORY_POLL_SECONDS):
                return

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        finished.set()
        watcher.join()
        record["peak_memory_mb"] = round(peak / 2**20)


def read_report(run: Path) -> dict[str, Any]:
    """Read a run's `report.json`; return an empty dict if it is missing or invalid."""
    report = read_json(RunPaths(run).report)
    try:
        _Report.model_validate(report)
    except ValidationError:
        return {}
    return report
