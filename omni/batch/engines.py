"""Start the workers of a batch locally, on a Ray cluster, or as a Slurm job array.

Every engine runs `omni.batch.jobs.run_worker`, which claims its own clips.
"""

import logging
import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager
from multiprocessing.context import SpawnProcess
from pathlib import Path
from typing import Any

import torch

from omni.batch.jobs import Batch, read_batch, read_outcomes, run_worker
from omni.batch.resources import Resources
from omni.batch.schedulers import (
    Engine,
    QueueNotice,
    check_engine,
    connect_ray,
    explain_slurm_wait,
    format_resources,
    import_engine,
    make_ray_task,
    plan_slurm_jobs,
    submit_slurm_jobs,
    wrap_ray_errors,
)
from omni.config import load_config
from omni.errors import OmniError
from omni.runtime.cores import count_usable_cores
from omni.runtime.device import assign_gpus
from omni.runtime.progress import progress_bar
from omni.runtime.signals import interruptible
from omni.storage.layout import RunPaths
from omni.storage.settings import resolve_settings

__all__ = ["run_batch"]

log = logging.getLogger(__name__)

_PROGRESS_INTERVAL_SECONDS = 1.0
"""Interval between updates of the progress bar."""

_VISIBLE_GPUS = "CUDA_VISIBLE_DEVICES"


def run_batch(
    runs: Path,
    jobs: int,
    engine: Engine = "local",
    address: str | None = None,
    resources: Resources | None = None,
) -> None:
    """Run a batch until every clip is done or has failed.

    Args:
        runs: Folder of the batch, written by `omni.batch.jobs.plan_batch`.
        jobs: Number of clips processed at once, which the local engine spreads evenly over the
            GPUs. 0 means one per GPU there, and otherwise half the number of cores.
        engine: Local processes, tasks on an existing Ray cluster, or a Slurm job array.
        address: Address of the Ray cluster; None detects it.
        resources: Resources of each job. By default, a cluster job requests one GPU if the device
            is `cuda`, or if it is `auto` and the Ray cluster has GPUs.

    Raises:
        OmniError: An option is invalid, the cluster cannot provide the resources, or the engine or
            explicitly requested descriptor weights are unavailable.
    """
    runs, resources = Path(runs), resources or Resources()
    check_engine(jobs, engine, address, resources)
    batch, cores = read_batch(runs), count_usable_cores()
    local_cpus = resources.cpus if engine == "local" else None
    cpu_jobs = max(1, cores // (local_cpus or 2))
    _prefetch_weights(batch)
    if engine == "local":
        count = torch.cuda.device_count() if torch.cuda.is_available() else 0
        gpus = assign_gpus(_read_device(runs), jobs, cpu_jobs, count, os.getenv(_VISIBLE_GPUS))
        gpus = gpus[: len(batch.clips)]
        _run_locally(runs, gpus, local_cpus or max(1, cores // len(gpus)))
        return
    jobs = min(jobs or cpu_jobs, len(batch.clips))
    if engine == "ray":
        _run_on_ray(runs, jobs, address, resources)
    else:
        _run_on_slurm(runs, jobs, resources)


def _read_device(runs: Path) -> str:
    """Return the setting `device` of a batch."""
    batch = read_batch(runs)
    if batch.command == "benchmark":
        return batch.experiment["settings"]["device"]
    return load_config(batch.config or "", batch.overrides).device


def _prefetch_weights(batch: Batch) -> None:
    """Download descriptor, segmentation and default flow weights if the batch has new clips.

    Workers log to files, where the user would see neither the download nor the offline warning.
    """
    from omni.preprocess.descriptors import descriptor_weights
    from omni.preprocess.objects.stage import segmentation_weights

    waiting = (
        Path(outcome.clip.run) for outcome in read_outcomes(batch) if outcome.state == "waiting"
    )
    folder = next((run for run in waiting if not RunPaths(run).manifest.is_file()), None)
    if folder is None or batch.command not in ("track", "optimize"):  # others ignore `config`
        return
    try:
        config = resolve_settings(folder, batch.config, batch.overrides)
    except OmniError:  # the settings may name a device that only the workers have
        return
    descriptor_weights(config.descriptors)
    segmentation_weights(config.objects)


def _run_locally(runs: Path, gpus: list[str | None], threads: int) -> None:
    """Run a local worker process for each entry of `gpus`, and restart any that crash."""
    # Torch's thread pools are not fork-safe.
    context = multiprocessing.get_context("spawn")

    def start(gpu: str | None) -> SpawnProcess:
        process = context.Process(target=_run_local_worker, args=(runs, threads))
        with _expose_gpu(gpu):
            process.start()
        return process

    workers = [start(gpu) for gpu in gpus]
    # Each crash uses up a try of a video, unless workers fail before they take one.
    batch = read_batch(runs)
    restarts = iter(range(len(gpus) + len(batch.clips) * (batch.retries + 1)))

    def restart_crashed_workers() -> bool:
        for index, worker in enumerate(workers):
            if worker.exitcode not in (None, 0):
                if next(restarts, None) is None:
                    raise OmniError(
                        f"the workers keep failing (exit code {worker.exitcode}): see the errors "
                        'above. A script must start a batch under `if __name__ == "__main__":`'
                    )
                workers[index] = start(gpus[index])
        return any(worker.is_alive() for worker in workers)

    try:
        _monitor_workers(runs, restart_crashed_workers)
    finally:
        for worker in workers:
            worker.terminate()  # Its clip can be resumed later.
        for worker in workers:
            worker.join()


@contextmanager
def _expose_gpu(gpu: str | None) -> Iterator[None]:
    """Let the processes that start in this context see only `gpu`; None changes nothing.

    In the worker it would be too late: it first imports the user's script, which may start CUDA.
    """
    before = os.getenv(_VISIBLE_GPUS)
    if gpu is not None:
        os.environ[_VISIBLE_GPUS] = gpu
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(_VISIBLE_GPUS, None)
        else:
            os.environ[_VISIBLE_GPUS] = before


def _run_local_worker(runs: Path, threads: int) -> None:
    with interruptible():
        try:
            run_worker(runs, threads)
        except KeyboardInterrupt:
            return


def _monitor_workers(
    runs: Path, any_alive: Callable[[], bool], explain_wait: Callable[[], str] = str
) -> None:
    """Show progress while workers are alive, and log the reason when no clip is running."""
    batch, notice = read_batch(runs), QueueNotice(explain_wait)
    with progress_bar("videos", len(batch.clips), unit="videos") as bar:
        while True:
            running = any_alive()
            states = [outcome.state for outcome in read_outcomes(batch)]
            bar.update(states.count("done") + states.count("failed") - bar.n)
            if not running:
                return
            if "running" in states:
                notice = QueueNotice(explain_wait)
            else:
                notice.update()
            time.sleep(_PROGRESS_INTERVAL_SECONDS)


def _has_unfinished_clips(runs: Path) -> bool:
    return any(
        outcome.state in ("waiting", "running") for outcome in read_outcomes(read_batch(runs))
    )


def _run_on_ray(runs: Path, jobs: int, address: str | None, resources: Resources) -> None:
    """Run workers as Ray tasks. The tasks of a lost node restart on the other nodes."""
    ray = import_engine("ray")
    request, _ = connect_ray(jobs, address, resources, _read_device(runs))
    task = make_ray_task(_run_ray_worker, request, retries=-1)
    tasks = [task.remote(Path.cwd(), runs, request["CPU"]) for _ in range(jobs)]

    def any_alive() -> bool:
        done, waiting = ray.wait(tasks, num_returns=jobs, timeout=0)
        ray.get(done)
        # Do not wait for queued tasks once another task has finished the batch.
        return bool(waiting) and (not done or _has_unfinished_clips(runs))

    try:
        with wrap_ray_errors(runs):
            _monitor_workers(
                runs, any_alive, lambda: f"waiting for a Ray node with {format_resources(request)}"
            )
    finally:
        for pending in tasks:
            ray.cancel(pending)


def _run_ray_worker(directory: Path, runs: Path, threads: int) -> None:
    """Run a worker in the directory to which the paths of the batch are relative."""
    # With absolute paths, the nodes need not share the working directory.
    with chdir(directory if directory.is_dir() else Path.cwd()):
        run_worker(runs, threads)


def _run_on_slurm(runs: Path, jobs: int, resources: Resources) -> None:
    """Run workers as a Slurm job array."""
    parameters = plan_slurm_jobs(jobs, resources, _read_device(runs))
    arguments = [(runs.absolute(), parameters["cpus_per_task"])] * jobs
    submitted = submit_slurm_jobs(runs / "slurm", parameters, _SlurmWorker(), arguments)
    _monitor_workers(
        runs,
        lambda: not all(job.done() for job in submitted),
        lambda: (
            explain_slurm_wait(submitted, resources)
            or "waiting for Slurm: no video is being processed"
        ),
    )
    states = {job.state for job in submitted} - {"COMPLETED", "FINISHED"}
    if states and _has_unfinished_clips(runs):
        raise OmniError(
            f"the Slurm jobs ended before all videos were processed ({', '.join(sorted(states))}): "
            f"see the logs in {runs / 'slurm'}, then run the command again"
        )


class _SlurmWorker:
    """A submitit job that runs a worker and is requeued at its time limit."""

    def __call__(self, runs: Path, threads: int) -> None:
        run_worker(runs, threads)

    def checkpoint(self, runs: Path, threads: int) -> Any:
        """Return the job that submitit should requeue."""
        return import_engine("submitit").helpers.DelayedSubmission(self, runs, threads)
