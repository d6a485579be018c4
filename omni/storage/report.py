"""`report.json`: what each stage of a run took, and what it noted; the code that measured it."""

import json
import logging
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil

from omni.errors import OmniError
from omni.runtime.files import read_json, write_atomic
from omni.storage.layout import RunPaths

__all__ = ["read_report", "reset_timing", "record_stage"]

log = logging.getLogger(__name__)

_PERIOD = 0.05
"""Seconds between looks at the memory that a stage takes: only on Windows psutil tells its peak."""


@contextmanager
def record_stage(run: Path, stage: str) -> Iterator[dict[str, Any]]:
    """Add the stage's wall time, CPU time, peak memory and yielded record to `report.json`.

    Times of an interrupted and continued stage add up. A folder that cannot be written (a run can
    be read from anywhere) costs the report, not the stage.
    """
    import torch

    start, cpu_start = time.monotonic(), time.process_time()
    record: dict[str, Any] = {}
    try:
        with _peak_memory(record):
            yield record
    finally:
        report = read_report(run)
        stages = report.setdefault("stages", {})
        before = stages.get(stage, {}) if stage in ("preprocess", "fit") else {}
        record["seconds"] = round(before.get("seconds", 0) + time.monotonic() - start, 2)
        cpu_seconds = before.get("cpu_seconds", 0) + time.process_time() - cpu_start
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


def reset_timing(run: Path, stage: str) -> None:
    """Remove a stage from `report.json`, so that its times start from zero.

    Raises:
        OmniError: the report cannot be written.
    """
    report = read_report(run)
    if report and report["stages"].pop(stage, None):
        write_atomic(RunPaths(run).report, json.dumps(report, indent=1).encode())


@contextmanager
def _peak_memory(record: dict[str, Any]) -> Iterator[None]:
    """Note the most memory that this process takes within the block."""
    process, over, peak = psutil.Process(), threading.Event(), 0

    def watch() -> None:
        nonlocal peak
        while True:
            peak = max(peak, process.memory_info().rss)
            if over.wait(_PERIOD):
                return

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        over.set()
        watcher.join()
        record["peak_memory_mb"] = round(peak / 2**20)


def read_report(run: Path) -> dict[str, Any]:
    """The contents of a run's `report.json`; empty where there is none or it is damaged."""
    report = read_json(RunPaths(run).report)
    return report if _is_report(report) else {}


def _is_report(report: Any) -> bool:
    """Whether it holds what `omni.viz.summaries` shows, in the types it shows."""
    try:
        stages = report["stages"]
        held_out = stages.get("fit", {}).get("held_out", [])
        records = [
            (record["seconds"], record.get("cpu_seconds", 0), record["peak_memory_mb"])
            for record in stages.values()
        ]
        errors = [(entry["median"], entry["within_1px"]) for entry in held_out]
        return all(
            type(number) in (int, float) and math.isfinite(number)
            for numbers in (*records, *errors)
            for number in numbers
        )
    except (KeyError, TypeError, AttributeError, OverflowError):
        return False
