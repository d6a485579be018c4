"""Resources that each job requests from a cluster."""

import math
import re
from dataclasses import dataclass

from omni.errors import OmniError

__all__ = ["Resources"]

MIN_TIME_LIMIT_MINUTES = 5
"""Slurm stops a job up to 2.5 minutes before its limit, so a shorter job may make no progress."""


@dataclass(kw_only=True)
class Resources:
    """The attributes of a `Cluster` that describe one job. None selects the engine's default.

    Raises:
        OmniError: A value is invalid.
    """

    gpus_per_job: float | None = None
    cpus_per_job: int | None = None
    memory_per_job: str | None = None
    time: str | None = None
    partition: str | None = None

    def __post_init__(self) -> None:
        gpus = self.gpus_per_job
        if gpus and not (gpus >= 0.01 and (gpus < 1 or gpus % 1 == 0)):
            raise OmniError(
                f"invalid --gpus-per-job {gpus:g}: use 0, 1 or more, or a fraction such as 0.5"
            )
        if (cpus := self.cpus_per_job) is not None and not (isinstance(cpus, int) and cpus > 0):
            raise OmniError(f"invalid --cpus-per-job {cpus}: use a positive integer")
        if (memory := self.memory_per_job) is not None and not self.memory_mib:
            raise OmniError(f"invalid --memory-per-job {memory}: use a size such as 16G")
        if self.time is not None and self.minutes < MIN_TIME_LIMIT_MINUTES:
            raise OmniError(
                f"invalid --time {self.time}: use at least {MIN_TIME_LIMIT_MINUTES} minutes, "
                "written as 90m, 4h or [D-]HH:MM:SS"
            )

    def count_gpus(self, device: str, available: bool) -> float:
        """Count the GPUs of a job, given the setting `device` and whether the cluster has any."""
        if self.gpus_per_job is not None:
            return self.gpus_per_job
        return int(available if device == "auto" else device.startswith("cuda"))

    @property
    def memory_mib(self) -> int:
        """Memory in MiB; 0 if not set. Units are binary, and a plain number is in GiB."""
        match = re.fullmatch(r"(\d*\.?\d+) ?(?:([MGT])I?B?)?", str(self.memory_per_job).upper())
        return math.ceil(float(match[1]) * 1024 ** "MGT".index(match[2] or "G")) if match else 0

    @property
    def minutes(self) -> int:
        """Time limit (minutes, `90m`, `4h`, `2d` or `[D-]HH:MM:SS`), rounded up; 0 if not set."""
        if match := re.fullmatch(r"(\d*\.?\d+)([mhd]?)", str(self.time)):
            return math.ceil(float(match[1]) * {"h": 60, "d": 1440}.get(match[2], 1))
        if match := re.fullmatch(r"(?:(\d+)-)?(\d+):(\d\d):(\d\d)", str(self.time)):
            days, hours, minutes, seconds = map(int, match.groups("0"))
            return 1440 * days + 60 * hours + minutes + math.ceil(seconds / 60)
        return 0
