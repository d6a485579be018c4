"""`Cluster`: where the jobs of a video or of a batch run, and the resources of each."""

import logging
import os
import shutil
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Literal, get_args

from omni.cluster.resources import Resources
from omni.errors import OmniError, reject_options
from omni.runtime.cores import count_usable_cores
from omni.runtime.device import assign_gpus
from omni.runtime.executor import MAX_RESTARTS, JobExecutor
from omni.runtime.packages import explain_missing_packages
from omni.runtime.processes import ProcessExecutor

__all__ = ["Cluster"]

log = logging.getLogger(__name__)

Engine = Literal["local", "ray", "slurm"]

LOCAL_DEFAULT_CPUS = 2
SLURM_DEFAULT_JOBS = 8

_ExecutorFactory = Callable[[bool], JobExecutor]
"""Opens an executor, given whether its tasks can use a GPU."""


@dataclass
class Cluster(Resources):
    """Machines that compute the spans of a long video, or the videos of a batch.

    Pass it as `cluster` to `omni.optimize`, `omni.track` or `omni.fit`. Of a short video, it gets
    the flow, the long tracks and the fit. All nodes need omni, the run folder and a long video.

    Attributes:
        engine: Worker processes on this machine, an existing Ray cluster, or Slurm.
        jobs: Number of tasks at once. 0 means as many as fit on Ray, 8 on Slurm, and on this
            machine one per GPU, or else half the number of cores.
        address: Address of the Ray cluster; None detects it.
        gpus_per_job: By default 1 if the device is `cuda`, or if it is `auto` and the Ray cluster
            has GPUs. On Ray, a fraction lets jobs share a GPU.
        cpus_per_job: By default 4 on Slurm. Otherwise, the cores are divided among the jobs.
        memory_per_job: Size such as `16G`. By default, the cluster decides.
        time: Slurm time limit, such as `90m`. A job that reaches it is requeued and resumes.
        partition: Slurm partition.

    Raises:
        OmniError: An option is invalid, or does not apply to the engine.
    """

    engine: Engine = "local"
    _: KW_ONLY
    jobs: int = 0
    address: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        gpus = self.gpus_per_job
        memory = self.memory_per_job
        self._connected: tuple[Path, str, int] | None = None
        self.has_gpus = False  # whether its jobs get a GPU, after `connect`
        if self.engine not in get_args(Engine):
            raise OmniError(f"invalid --engine {self.engine}: use local, ray or slurm")
        if not isinstance(self.jobs, int) or self.jobs < 0:
            raise OmniError(
                f"invalid --jobs {self.jobs}: use a positive number, or 0 for the default"
            )
        if self.engine != "ray":
            reject_options("only --engine ray connects to a cluster address", address=self.address)
        if self.engine != "slurm":
            reason = "only --engine slurm has time limits and partitions"
            reject_options(reason, time=self.time, partition=self.partition)
        elif (gpus or 0) % 1:
            raise OmniError(f"invalid --gpus-per-job {gpus}: Slurm allocates whole GPUs")
        if self.engine == "local":
            reason = "only --engine ray and --engine slurm reserve GPUs and memory"
            reject_options(reason, gpus_per_job=gpus, memory_per_job=memory)

    @property
    def queued(self) -> bool:
        """Whether each task waits in a scheduler's queue, so that only long ones pay off."""
        return self.engine == "slurm"

    def connect(self, folder: Path, device: str, max_jobs: int = 0) -> None:
        """Contact the cluster, and choose the number of jobs and the resources of each.

        Args:
            folder: Shared folder in which the tasks work.
            device: The setting `device` of the tasks.
            max_jobs: Number of jobs that there is work for; 0 sets no limit.

        Raises:
            OmniError: The engine is not installed, or the machines are unreachable or lack the
                requested resources.
        """
        arguments = folder.absolute(), device, max_jobs
        if self._connected != arguments:
            plan = {"local": self._plan_local, "ray": self._plan_ray, "slurm": self._plan_slurm}
            self._open = plan[self.engine](*arguments)
            self._connected = arguments

    def open_executor(self, gpu: bool = True) -> JobExecutor:
        """Return a new `concurrent.futures.Executor` of the cluster, after `connect`.

        Args:
            gpu: Whether its tasks can use a GPU.
        """
        return self._open(gpu)

    def _plan_local(self, folder: Path, device: str, max_jobs: int) -> _ExecutorFactory:
        import torch

        cores = count_usable_cores()
        visible = os.getenv("CUDA_VISIBLE_DEVICES")
        cpu_jobs = max(1, cores // (self.cpus_per_job or LOCAL_DEFAULT_CPUS))
        gpu_count = torch.cuda.device_count() if torch.cuda.is_available() else 0
        gpus = assign_gpus(device, self.jobs, cpu_jobs, gpu_count, visible)[: max_jobs or None]
        threads = self.cpus_per_job or max(1, cores // len(gpus))
        self.has_gpus = any(gpus) or device not in ("auto", "cpu")
        return lambda gpu: ProcessExecutor(gpus, threads, restarts=MAX_RESTARTS)

    def _plan_ray(self, folder: Path, device: str, max_jobs: int) -> _ExecutorFactory:
        with explain_missing_packages("--engine ray", "cluster"):
            from omni.cluster.ray import RayExecutor, connect_ray

        limit = _apply_limit(self.jobs, max_jobs)
        request, slots = connect_ray(self.address, self, device, limit)
        jobs = limit if self.jobs else slots  # a cluster may grow to run the jobs asked for
        self.has_gpus = bool(request["GPU"])
        return lambda gpu: RayExecutor(jobs, request if gpu else request | {"GPU": 0}, folder)

    def _plan_slurm(self, folder: Path, device: str, max_jobs: int) -> _ExecutorFactory:
        if shutil.which("srun") is None:
            reason = "Slurm (srun) was not found, so the jobs run on this machine"
            reject_options(
                reason,
                gpus_per_job=self.gpus_per_job,
                memory_per_job=self.memory_per_job,
                partition=self.partition,
            )
            log.warning("%s", reason)
            return self._plan_local(folder, device, max_jobs)

        if "%" in str(folder):
            raise OmniError(f"Slurm would replace the % in {folder}: choose another folder with -o")
        with explain_missing_packages("--engine slurm", "cluster"):
            from omni.cluster.slurm import SlurmExecutor, plan_slurm_jobs

        jobs = _apply_limit(self.jobs or SLURM_DEFAULT_JOBS, max_jobs)
        with_gpu = plan_slurm_jobs(self, device)
        without_gpu = with_gpu | {"gres": None}
        self.has_gpus = bool(with_gpu["gres"])
        return lambda gpu: SlurmExecutor(jobs, with_gpu if gpu else without_gpu, folder)


def _apply_limit(jobs: int, max_jobs: int) -> int:
    """Return the smaller of two limits, of which 0 means none."""
    return min(filter(None, (jobs, max_jobs)), default=0)
