"""An executor whose jobs are Slurm jobs.

submitit submits a job and carries its result. Whether it has ended is for `slurm_queue` to say. A
job that is stopped saves its state and ends, and this process decides whether it runs again.
"""

import logging
import os
import re
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import submitit
from submitit.core.utils import FailedJobError, FailedSubmissionError, UncompletedJobError

from omni.cluster.resources import Resources
from omni.cluster.slurm_queue import Action, Queue, Status, cancel_job
from omni.errors import OmniError
from omni.runtime.executor import SAVE_SECONDS, Call, JobExecutor, LostJobError, Outcome
from omni.runtime.files import remove
from omni.runtime.signals import Interrupted
from omni.runtime.tasks import POLL_SECONDS, raise_if_canceled

__all__ = ["SlurmExecutor", "plan_slurm_jobs"]

log = logging.getLogger(__name__)

DEFAULT_CPUS = 4
DEFAULT_MINUTES = 240

MAX_REQUEUES = 1000
"""Number of times that a task may reach the time limit or be preempted. It resumes each time."""

STATUS_SECONDS = 10.0
"""Interval at which the controller, which all users share, is asked about a job."""

ENDING_STATUS_SECONDS = 1.0
"""That interval once the job is about to end."""

_CLUSTER_VARIABLES = "SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_CLUSTERS", "SLURM_JWT"
"""Environment variables that describe the cluster rather than a job."""

_OVERRIDING_VARIABLES = {
    "gres": ("SBATCH_GRES",),
    "job_name": ("SBATCH_JOB_NAME",),
    "mem": ("SBATCH_MEM_PER_CPU", "SBATCH_MEM_PER_GPU", "SBATCH_MEM_PER_NODE"),
    "partition": ("SBATCH_PARTITION",),
    "time": ("SBATCH_TIMELIMIT",),
}
"""The defaults of a user that `sbatch` would prefer to each parameter in a job's script."""

_RESERVED_VARIABLES = (
    "SBATCH_ARRAY_INX",
    "SBATCH_ERROR",
    "SBATCH_OUTPUT",
    "SBATCH_SIGNAL",
    "SBATCH_WAIT",
)
"""Defaults that would change how a job is submitted, stopped or logged."""

_TEMPORARY_ERROR = re.compile(r"Unable to contact|timed out|temporarily|MaxSubmitJob")
"""Errors of `sbatch` that waiting resolves, as while the controller restarts."""

_REMEDY = "check --partition, --time, --gpus-per-job, --cpus-per-job and --memory-per-job"


class SlurmExecutor(JobExecutor):
    """Runs each task as a Slurm job, and as another one after a time limit or a preemption.

    Args:
        jobs: Number of tasks at once.
        parameters: Result of `plan_slurm_jobs`.
        folder: Shared folder, in which each job has a subfolder that remains if it fails.
    """

    def __init__(self, jobs: int, parameters: dict[str, Any], folder: Path):
        super().__init__(jobs, parameters["cpus_per_task"])
        self._parameters = parameters
        self._folder = folder
        self._queue = Queue()

    def _run_job(self, call: Call) -> Outcome:
        for _ in range(MAX_REQUEUES):
            with _Job(call, self._parameters, self._folder, self._queue) as job:
                self._wait(job.wait_for_decision, job.explain_wait)
                if (outcome := job.collect()) is not None:
                    return outcome
            raise_if_canceled()
        raise OmniError(f"a Slurm job was stopped {MAX_REQUEUES} times: {_REMEDY}")


class _Job:
    """A submitted job, which is out of the queue at the end of a `with` block.

    Raises:
        OmniError: Slurm rejects the job.
    """

    def __init__(self, call: Call, parameters: dict[str, Any], folder: Path, queue: Queue):
        self._logs = Path(tempfile.mkdtemp(prefix="slurm-", dir=folder))
        self._keeps_logs = False
        self._queue = queue
        self._status = Status("RUNNING")  # until Slurm says otherwise

        submitter = _Submitter(self._logs)
        submitter.update_parameters(**parameters)
        try:
            self._job = _submit(submitter, call)
        except BaseException:
            remove(self._logs)
            raise
        self._checked = time.monotonic()

    def __enter__(self) -> _Job:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._status.has_ended:
            self._cancel()
        # It may have crashed just before its task was canceled.
        has_crashed = self._status.action is Action.REPLACE and not self._has_result()
        if not (self._keeps_logs or has_crashed):
            with suppress(OSError, OmniError):
                remove(self._logs)

    def wait_for_decision(self, timeout: float) -> bool:
        """Wait for `timeout` seconds, and return whether waiting longer is of no use."""
        time.sleep(timeout)
        is_ending = self._status.is_active and self._has_result()
        self._update_status(ENDING_STATUS_SECONDS if is_ending else STATUS_SECONDS)
        return self._status.action is not Action.WAIT

    def explain_wait(self) -> str:
        """Describe why the job is not running, or return "" if it is."""
        return "" if self._status.is_active else f"waiting for a Slurm job ({self._status})"

    def collect(self) -> Outcome | None:
        """Return the outcome of the task, or None if it must be submitted again.

        Raises:
            LostJobError: The job has crashed.
            OmniError: It was canceled, or can never start.
        """
        status = self._status
        outcome = self._read_outcome()
        was_stopped = isinstance(outcome, Interrupted)
        if outcome is not None and not was_stopped:
            self._keeps_logs = isinstance(outcome, BaseException)
            return outcome

        name = f"Slurm job {self._job.job_id}"
        if status.action is Action.FAIL and not status.has_ended:
            raise OmniError(f"{name} cannot start ({status.reason}), and was canceled: {_REMEDY}")
        if status.action is Action.REQUEUE or (was_stopped and status.action is Action.REPLACE):
            log.info("%s was stopped (%s): its task resumes in a new job", name, status)
            return None

        if status.action is Action.FAIL:
            self._keeps_logs = self._job.paths.stderr.exists()  # unless it never started
            logs = f", and left its logs in {self._logs}" if self._keeps_logs else ""
            raise OmniError(f"{name} was canceled ({status}){logs}: repeat the command to resume")
        self._keeps_logs = True
        raise LostJobError(f"{name} crashed ({status}): see the logs in {self._logs}")

    def _read_outcome(self) -> Outcome | None:
        # A shared file system may show the file late, for which `result` waits a few seconds.
        if self._has_result() or self._status.state == "COMPLETED":
            with suppress(UncompletedJobError):
                return self._job.result()
        return None

    def _has_result(self) -> bool:
        return bool(self._job.paths.result_pickle.exists())

    def _update_status(self, interval: float) -> None:
        """Read the status again if it was read more than `interval` seconds ago."""
        if time.monotonic() - self._checked >= interval:
            since = self._checked + interval / 2  # another job's request since then will do
            self._status = self._queue.read_status(self._job.job_id, since)
            self._checked = time.monotonic()

    def _cancel(self) -> None:
        """Cancel the job, and wait while it saves its state."""
        job_id = self._job.job_id
        is_accepted = False  # a controller that restarts misses the request
        deadline = time.monotonic() + SAVE_SECONDS
        while not self._status.has_ended and time.monotonic() < deadline:
            is_accepted = is_accepted or cancel_job(job_id)
            self._checked = time.monotonic()
            time.sleep(ENDING_STATUS_SECONDS)
            self._update_status(ENDING_STATUS_SECONDS)
        if not self._status.has_ended and self._status.state != "COMPLETING":
            log.warning("a job may still be queued (%s): run `scancel %s`", self._status, job_id)


class _SubmittedJob(submitit.SlurmJob):
    """A job whose result is read only after its end, so that submitit never runs `sacct`."""

    state = "ENDED"

    def done(self, force_check: bool = False) -> bool:
        return True


class _Submitter(submitit.SlurmExecutor):
    """Submits jobs as they are requested, whatever the environment of this process holds."""

    job_class = _SubmittedJob

    def _make_submission_command(self, submission_file_path: Path) -> list[str]:
        removals = [f"--unset={name}" for name in self._list_unwanted_variables()]
        sbatch = super()._make_submission_command(submission_file_path)
        # In a session of its own, `sbatch` survives Ctrl-C and reports the job to be canceled.
        return ["setsid", "--wait", "env", *removals, *sbatch]

    def _list_unwanted_variables(self) -> list[str]:
        """Name the variables that override the request, or that describe this process's job."""
        unwanted = list(_RESERVED_VARIABLES)
        for parameter, names in _OVERRIDING_VARIABLES.items():
            if self.parameters[parameter] is not None:
                unwanted += names
        if "SLURM_JOB_ID" in os.environ:
            prefixes = "SLURM_", "SLURMD_", "SRUN_"
            inherited = {name for name in os.environ if name.startswith(prefixes)}
            unwanted += inherited.difference(_CLUSTER_VARIABLES)
        return unwanted


def _submit(submitter: _Submitter, call: Call) -> submitit.Job:
    """Submit a job as soon as Slurm accepts any; raise `OmniError` if it rejects this one."""
    while True:
        try:
            return submitter.submit(_run_in_job, call)
        except (FailedJobError, FailedSubmissionError) as error:
            if not _TEMPORARY_ERROR.search(str(error)):
                raise OmniError(f"Slurm rejected a job ({str(error).strip()}): {_REMEDY}") from None
        log.warning("Slurm accepts no job at the moment: trying again")
        for _ in range(round(STATUS_SECONDS / POLL_SECONDS)):
            raise_if_canceled()
            time.sleep(POLL_SECONDS)


def _run_in_job(call: Call) -> Outcome:
    # If Slurm itself has requeued the job, its previous run has left a result.
    submitit.JobEnvironment().paths.result_pickle.unlink(missing_ok=True)
    return call.run()


def plan_slurm_jobs(resources: Resources, device: str) -> dict[str, Any]:
    """Return the parameters of `submitit.SlurmExecutor`, given the setting `device`."""
    gpus = int(resources.count_gpus(device, available=False))
    minutes = resources.minutes or DEFAULT_MINUTES
    threads = resources.cpus_per_job or DEFAULT_CPUS
    log.info("each Slurm job requests %d CPUs, %d GPUs, %d minutes", threads, gpus, minutes)
    return {
        "job_name": "omni",
        "cpus_per_task": threads,
        # A step does not inherit the CPUs of its job, nor its variables with SBATCH_EXPORT=NONE.
        "srun_args": [f"--cpus-per-task={threads}", "--export=ALL"],
        "time": minutes,
        "gres": f"gpu:{gpus}" if gpus else None,
        "mem": f"{resources.memory_mib}M" if resources.memory_per_job else None,
        "partition": resources.partition or None,
    }
