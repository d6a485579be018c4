"""An executor whose jobs are Slurm jobs, submitted through submitit."""

import logging
import re
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import submitit
from submitit.core.utils import FailedJobError, FailedSubmissionError, UncompletedJobError

from omni.cluster.resources import Resources
from omni.errors import OmniError, reject_options
from omni.runtime.cores import count_usable_cores
from omni.runtime.executor import SAVE_SECONDS, Call, JobExecutor, LostJobError, Outcome
from omni.runtime.files import remove
from omni.runtime.signals import Interrupted
from omni.runtime.tasks import POLL_SECONDS

__all__ = ["SlurmExecutor", "plan_slurm_jobs"]

log = logging.getLogger(__name__)

DEFAULT_CPUS = 4
DEFAULT_MINUTES = 240
MAX_REQUEUES = 1000
"""Number of times that a job is requeued at its time limit. Its task resumes each time."""

_PERMANENT_REASON = re.compile(
    r"Partition(Config|NodeLimit|TimeLimit)|BadConstraints|Invalid(Account|QOS)|NotAllowed"
    r"|Max\w*Per(Job|Node|Limit)|QOSMin"
)
"""Slurm's reasons for a pending job that waiting does not resolve."""

_REMEDY = "check --partition, --time, --gpus-per-job, --cpus-per-job and --memory-per-job"


class SlurmExecutor(JobExecutor):
    """Runs each task as a Slurm job, which is requeued at its time limit.

    Args:
        jobs: Number of tasks at once.
        parameters: Result of `plan_slurm_jobs`.
        folder: Shared folder, in which each job has a subfolder that remains if it fails.
    """

    def __init__(self, jobs: int, parameters: dict[str, Any], folder: Path):
        super().__init__(jobs, parameters["cpus_per_task"])
        self._parameters = parameters
        self._folder = folder

    def _run_job(self, call: Call) -> Outcome:
        logs = Path(tempfile.mkdtemp(prefix="slurm-", dir=self._folder))
        failed = False
        try:
            job = self._submit(call, logs)
            try:
                self._wait(partial(_is_done, job), partial(self._explain_wait, job))
            except BaseException:
                job.cancel(check=False)
                if job.paths.stdout.exists():  # it has started
                    _is_done(job, SAVE_SECONDS)
                raise
            return job.result()
        except UncompletedJobError:
            failed = True
            state = job.state
            raise (OmniError if state.startswith("CANCELLED") else LostJobError)(
                f"Slurm job {job.job_id} failed ({state}): see the logs in {logs}, then run the "
                "command again"
            ) from None
        finally:
            if not failed:
                with suppress(OSError, OmniError):
                    remove(logs)

    def _submit(self, call: Call, logs: Path) -> submitit.Job:
        executor = submitit.AutoExecutor(logs, slurm_max_num_timeout=MAX_REQUEUES)
        executor.update_parameters(**self._parameters)
        try:
            return executor.submit(_RequeuedCall(), call)
        except (FailedJobError, FailedSubmissionError) as error:
            raise OmniError(f"Slurm rejected a job ({str(error).strip()}): {_REMEDY}") from None

    def _explain_wait(self, job: submitit.Job) -> str:
        """Describe why a job is pending, if known; raise `OmniError` if it can never start."""
        command = [
            "squeue",
            "--noheader",
            "--states=PENDING",
            "--format=%r",
            f"--jobs={job.job_id}",
        ]
        try:
            output = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
        except (OSError, subprocess.TimeoutExpired):
            return ""
        reason = output.strip()
        partitions = self._parameters["slurm_partition"] or ""
        # With several partitions, the reason may apply to only one of them.
        if _PERMANENT_REASON.search(reason) and "," not in partitions:
            raise OmniError(f"canceled a job that Slurm cannot start ({reason}): {_REMEDY}")
        return reason and f"waiting for Slurm: {reason}"


class _RequeuedCall(submitit.helpers.Checkpointable):
    """The function of a job. Its task saves its state before submitit handles a stop signal."""

    def __call__(self, call: Call) -> Outcome:
        outcome = call.run()
        if isinstance(outcome, Interrupted):
            signal.raise_signal(outcome.number)  # at the time limit, submitit requeues the job
            raise outcome  # without a result, Slurm decides whether a preempted job runs again
        return outcome


def _is_done(job: submitit.Job, timeout: float) -> bool:
    """Wait up to `timeout` seconds for a job to end; return whether it has."""
    deadline = time.monotonic() + timeout
    while not job.done():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def plan_slurm_jobs(jobs: int, resources: Resources, device: str) -> dict[str, Any]:
    """Return submitit's parameters. Without Slurm, submitit runs the jobs on this machine.

    Raises:
        OmniError: The resources need Slurm, which is missing.
    """
    gpus = int(resources.count_gpus(device, available=False))
    minutes = resources.minutes or DEFAULT_MINUTES
    if shutil.which("srun") is None:
        reject_options(
            "Slurm (srun) was not found, so the jobs run on this machine",
            gpus_per_job=resources.gpus,
            memory_per_job=resources.memory,
            partition=resources.partition,
        )
        log.warning("Slurm (srun) was not found: the jobs run on this machine")
        threads = resources.cpus or max(1, count_usable_cores() // jobs)
    else:
        threads = resources.cpus or DEFAULT_CPUS
        log.info("each Slurm job requests %d CPUs, %d GPUs, %d minutes", threads, gpus, minutes)
    return {
        "name": "omni",
        "cpus_per_task": threads,
        "timeout_min": minutes,
        "slurm_gres": f"gpu:{gpus}" if gpus else None,
        "slurm_mem": f"{resources.memory_mib}M" if resources.memory else None,
        "slurm_partition": resources.partition or None,
    }
