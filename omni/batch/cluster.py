"""Spread the flow pairs and the windows of one video over a Ray or Slurm cluster."""

import pickle
import signal
import tempfile
import time
from collections.abc import Callable
from contextlib import chdir, suppress
from pathlib import Path
from typing import Any, Literal

from omni.batch import schedulers
from omni.batch.resources import Resources
from omni.errors import OmniError
from omni.runtime.executor import Executor, Result, execute, unpack_outcome
from omni.runtime.files import remove
from omni.runtime.signals import Interrupted
from omni.runtime.threads import raise_if_canceled

__all__ = ["Cluster"]

SLURM_DEFAULT_JOBS = 8

POLL_SECONDS = 0.5
"""Interval at which a running task is checked."""

SAVE_SECONDS = 20.0
"""Time that a canceled task gets to save its state."""


class Cluster(Executor):
    """A cluster that computes the optical flow, the long tracks and the fit of one video.

    Pass it as `cluster` to `omni.optimize`, `omni.track` or `omni.fit`. The other stages run in the
    calling process. All nodes need omni and access to the run folder.

    Args:
        engine: An existing Ray cluster, or Slurm.
        jobs: Number of tasks at once. 0 means as many as fit on Ray, and 8 on Slurm.
        address: Address of the Ray cluster; None detects it.
        gpus_per_job: By default 1 if the device is `cuda`, or if it is `auto` and the Ray cluster
            has GPUs. On Ray, a fraction lets jobs share a GPU.
        cpus_per_job: By default 4 on Slurm. On Ray, the cores are divided among the jobs.
        memory_per_job: Size such as `16G`. By default, the cluster decides.
        time: Slurm time limit, such as `90m`. A job that reaches it is resubmitted and resumes.
        partition: Slurm partition.

    Raises:
        OmniError: An option is invalid, or does not apply to the engine.
    """

    def __init__(
        self,
        engine: Literal["ray", "slurm"],
        jobs: int = 0,
        address: str | None = None,
        gpus_per_job: float | None = None,
        cpus_per_job: int | None = None,
        memory_per_job: str | None = None,
        time: str | None = None,
        partition: str | None = None,
    ):
        if engine not in ("ray", "slurm"):
            raise OmniError(f"invalid engine {engine!r}: use ray or slurm")
        self._resources = Resources(gpus_per_job, cpus_per_job, memory_per_job, time, partition)
        schedulers.check_engine(jobs, engine, address, self._resources)
        self.jobs, self.queued = jobs, engine == "slurm"
        self._requested_jobs, self._address = jobs, address
        self._connected: tuple[Path, str] | None = None

    def connect(self, folder: Path, device: str) -> None:
        """Contact the cluster and choose the resources of a job; see `Executor.connect`."""
        if self._connected == (folder.absolute(), device):
            return
        jobs, resources = self._requested_jobs, self._resources
        if self.queued:
            self.jobs = jobs or SLURM_DEFAULT_JOBS
            self._parameters = schedulers.plan_slurm_jobs(self.jobs, resources, device)
        else:
            self._request, self.jobs = schedulers.connect_ray(
                jobs, self._address, resources, device
            )
        self._folder = folder.absolute()
        self._connected = self._folder, device

    def call(self, function: Callable[..., Result], *args: Any, gpu: bool = True) -> Result:
        """Run a function as a Ray task or a Slurm job; see `Executor.call`."""
        # Ray's own serialization would make arrays read-only.
        task, run = pickle.dumps((function, args)), self._run_job if self.queued else self._run_task
        while True:
            outcome = run(task, gpu)
            try:
                return unpack_outcome(outcome)
            except Interrupted as stop:
                if stop.number != getattr(signal, "SIGUSR2", None):  # Slurm's time limit
                    raise OmniError(
                        f"a job was stopped by {signal.Signals(stop.number).name}: run the same "
                        "command again to continue"
                    ) from None

    def _run_task(self, task: bytes, gpu: bool) -> bytes:
        ray = schedulers.import_engine("ray")
        request = self._request if gpu else self._request | {"GPU": 0}
        remote = schedulers.make_ray_task(_execute, request, retries=3)
        reference = remote.remote(Path.cwd(), int(request["CPU"]), task)
        notice = schedulers.QueueNotice(lambda: self._explain_ray_wait(request))
        try:
            while not ray.wait([reference], timeout=POLL_SECONDS)[0]:
                raise_if_canceled()
                notice.update()
        except BaseException:
            ray.cancel(reference)
            ray.wait([reference], timeout=SAVE_SECONDS)
            raise
        with schedulers.wrap_ray_errors(self._folder):
            return ray.get(reference)

    def _explain_ray_wait(self, request: dict[str, float]) -> str:
        nodes = schedulers.list_ray_nodes()
        fits = any(schedulers.count_slots(node, request) for node in nodes)
        return "" if fits else f"waiting for a Ray node with {schedulers.format_resources(request)}"

    def _run_job(self, task: bytes, gpu: bool) -> bytes:
        parameters = self._parameters if gpu else self._parameters | {"slurm_gres": None}
        logs, failed = Path(tempfile.mkdtemp(prefix="slurm-", dir=self._folder)), False
        arguments = Path.cwd(), parameters["cpus_per_task"], task
        errors = schedulers.import_engine("submitit").core.utils
        try:
            (job,) = schedulers.submit_slurm_jobs(logs, parameters, _execute, [arguments])
            notice = schedulers.QueueNotice(
                lambda: schedulers.explain_slurm_wait([job], self._resources)
            )
            try:
                while not job.done():
                    raise_if_canceled()
                    notice.update()
                    time.sleep(POLL_SECONDS)
            except BaseException:
                job.cancel(check=False)
                deadline = time.monotonic() + SAVE_SECONDS
                while job.paths.stdout.exists() and not job.done() and time.monotonic() < deadline:
                    time.sleep(POLL_SECONDS)
                raise
            return job.result()
        except errors.UncompletedJobError:
            failed = True
            raise OmniError(
                f"Slurm job {job.job_id} failed ({job.state}): see the logs in {logs}, then run "
                "the command again"
            ) from None
        finally:
            if not failed:
                with suppress(OSError, OmniError):
                    remove(logs)


def _execute(directory: Path, threads: int, task: bytes) -> bytes:
    """Call `execute` in the directory to which the paths of the settings are relative."""
    with chdir(directory if directory.is_dir() else Path.cwd()):
        return execute(threads, task)
