"""Ask Slurm for the state of a job, and decide what follows from each state.

The controller is asked with `squeue`, because `sacct` needs accounting, which a cluster may lack.

Source: "Job State Codes" and "Job Reason Codes" in the manual of `squeue`.
"""

import logging
import math
import os
import re
import subprocess
import threading
import time
from enum import Enum, auto
from typing import NamedTuple

__all__ = ["Action", "Queue", "Status", "cancel_job"]

log = logging.getLogger(__name__)

COMMAND_SECONDS = 30.0
"""Time after which the controller is taken to be unreachable."""


class Action(Enum):
    """What omni does about a job that has returned no result."""

    WAIT = auto()
    """The job is queued, running or paused. That includes a job that Slurm itself has requeued."""

    REQUEUE = auto()
    """The cluster needed the node back. The task is submitted again, and resumes."""

    REPLACE = auto()
    """The job has crashed. The task is submitted again, but only a few times."""

    FAIL = auto()
    """Somebody has canceled the job, or it can never start."""


_FORGOTTEN = "no longer listed"
"""State of a job that ended so long ago that the controller has dropped it."""

_FINAL_STATES = {
    "PREEMPTED": Action.REQUEUE,
    "TIMEOUT": Action.REQUEUE,
    "BOOT_FAIL": Action.REPLACE,
    "COMPLETED": Action.REPLACE,
    "FAILED": Action.REPLACE,
    "LAUNCH_FAILED": Action.REPLACE,
    "NODE_FAIL": Action.REPLACE,
    "OUT_OF_MEMORY": Action.REPLACE,
    "RECONFIG_FAIL": Action.REPLACE,
    _FORGOTTEN: Action.REPLACE,
    "CANCELLED": Action.FAIL,
    "DEADLINE": Action.FAIL,
    "REVOKED": Action.FAIL,
}
"""The states in which a job has left the queue."""

_HELD_AFTER_CRASH = re.compile(r"SPECIAL_EXIT|failed.requeued.held|JobHoldMaxRequeue")
"""States and reasons of a job that has crashed, and that stays queued until it is released."""

_PERMANENT_REASON = re.compile(
    r"Partition(Config|NodeLimit|TimeLimit)|BadConstraints|Invalid(Account|QOS)|NotAllowed"
    r"|Max\w*Per(Job|Node|Limit)|QOSMin"
)
"""Reasons for a pending job that waiting does not resolve."""


class Status(NamedTuple):
    """The `state` of a job, the `reason` for it, and its `partitions`, separated by commas."""

    state: str
    reason: str = ""
    partitions: str = ""

    @property
    def is_active(self) -> bool:
        """Whether the processes of the job are at work."""
        return self.state in ("RUNNING", "COMPLETING")

    @property
    def has_ended(self) -> bool:
        """Whether the job has left the queue."""
        return self.state in _FINAL_STATES

    @property
    def action(self) -> Action:
        """What follows if the job has returned no result."""
        if self.has_ended:
            return _FINAL_STATES[self.state]
        if _HELD_AFTER_CRASH.search(f"{self.state} {self.reason}"):
            return Action.REPLACE
        # With several partitions, the reason may apply to only one of them.
        is_impossible = _PERMANENT_REASON.search(self.reason) and "," not in self.partitions
        return Action.FAIL if self.state == "PENDING" and is_impossible else Action.WAIT

    def __str__(self) -> str:
        return self.state if self.reason in ("", "None") else f"{self.state}, {self.reason}"


class Queue:
    """The jobs of this user. One request to the controller serves all threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._jobs: dict[str, Status] | None = None
        self._requested = -math.inf

    def read_status(self, job_id: str, since: float) -> Status:
        """Return the status of a job, which is `UNKNOWN` while the controller is unreachable.

        Args:
            job_id: ID of the job.
            since: Value of `time.monotonic` that the answer must not precede. It must follow the
                submission of the job.
        """
        with self._lock:
            if self._requested < since:
                self._requested = time.monotonic()
                self._jobs = _list_jobs()
            if self._jobs is None:
                return Status("UNKNOWN", "squeue does not answer")
            return self._jobs.get(job_id, Status(_FORGOTTEN))


def cancel_job(job_id: str) -> bool:
    """Ask the controller to cancel a job, and return whether it has accepted the request."""
    return _run_command("scancel", job_id) is not None


def _list_jobs() -> dict[str, Status] | None:
    """Return the status of each job by its ID, or None if the request fails."""
    output = _run_command(
        "squeue", "--noheader", "--all", "--states=all", "--me", "--format=%i|%T|%r|%P"
    )
    if output is None:
        return None
    rows = (line.split("|", 3) for line in output.splitlines())
    return {job_id: Status(*fields) for job_id, *fields in rows if fields}


def _run_command(*command: str) -> str | None:
    """Return the output of one of Slurm's commands, or None if it fails."""
    # A user's defaults, such as SQUEUE_PARTITION, would hide jobs.
    filters = ("SQUEUE_", "SCANCEL_")
    environment = {name: text for name, text in os.environ.items() if not name.startswith(filters)}
    try:
        return subprocess.check_output(
            command,
            stderr=subprocess.DEVNULL,
            env=environment,
            text=True,
            timeout=COMMAND_SECONDS,
            start_new_session=True,  # out of the reach of Ctrl-C
        )
    except (OSError, subprocess.SubprocessError) as error:
        log.debug("%s failed: %s", command[0], error)
        return None
