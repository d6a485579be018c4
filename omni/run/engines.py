"""Where the workers of a batch run: here, on a Ray cluster, or in a Slurm array.

All of them call `omni.run.batch.work`, which finds its clips by itself.
"""

import multiprocessing
import os
import time
from collections.abc import Callable
from multiprocessing.context import SpawnProcess
from pathlib import Path
from typing import Any, Literal

import torch

from omni.errors import OmniError
from omni.run.batch import Batch, outcomes, read_batch, work
from omni.run.folder import settings_of
from omni.system import interruptible, progress_bar

__all__ = ["Engine", "run_batch"]

Engine = Literal["local", "ray", "slurm"]

_MINUTES, _TIMEOUTS = 240, 1000
"""Of a Slurm job, and how often it is submitted again after them: clips are continued."""

_PERIOD = 1.0
"""Seconds between looks at how far the clips have come."""


def run_batch(runs: Path, jobs: int, engine: Engine = "local", address: str | None = None) -> None:
    """Do a batch to the end, whatever becomes of its clips.

    Args:
        runs: folder of the batch, as `omni.run.batch.plan` left it.
        jobs: clips at a time; 0: half as many as there are cores.
        engine: `local`: processes here; `ray`: tasks on an existing Ray cluster; `slurm`: an array
            of jobs.
        address: of the Ray cluster; None finds it.

    Raises:
        OmniError: the engine, or explicitly requested descriptor weights, are unavailable.
    """
    cores = os.cpu_count() or 1
    jobs = min(jobs or max(1, cores // 2), len(read_batch(runs).clips))
    _prefetch_weights(read_batch(runs))
    if engine == "local":
        _local(runs, jobs, max(1, cores // jobs))
    elif engine == "ray":
        _ray(runs, jobs, address)
    else:
        _slurm(runs, jobs)


def _prefetch_weights(batch: Batch) -> None:
    """Download descriptor weights and default flow weights if the batch has new clips.

    Workers log to files, where the user would see neither the download nor the offline warning.
    """
    from omni.preprocess.descriptors import descriptor_weights
    from omni.preprocess.weights import optional_weights

    waiting = (Path(one.clip.run) for one in outcomes(batch) if one.state == "waiting")
    folder = next((run for run in waiting if not (run / "manifest.json").is_file()), None)
    if folder is None or batch.command not in ("track", "optimize"):  # others ignore `config`
        return
    try:
        config = settings_of(folder, batch.config, batch.overrides)
    except OmniError:  # the settings may name a device that only the workers have
        return
    descriptor_weights(config.descriptors)
    uses_cuda = config.device != "cpu" and torch.cuda.is_available()
    if uses_cuda and config.flow.provider == "auto" and not config.flow.weights:
        optional_weights(f"raft-{config.flow.raft}")


def _local(runs: Path, jobs: int, threads: int) -> None:
    """Processes of this machine; one that dies, as by a lack of memory, is replaced."""
    # Not forked: threads of torch do not survive it.
    context = multiprocessing.get_context("spawn")

    def start() -> SpawnProcess:
        process = context.Process(target=_serve, args=(runs, threads))
        process.start()
        return process

    workers = [start() for _ in range(jobs)]
    try:

        def tend() -> bool:
            for index, worker in enumerate(workers):
                if worker.exitcode not in (None, 0):
                    workers[index] = start()
            return any(worker.is_alive() for worker in workers)

        _watch(runs, tend)
    finally:
        for worker in workers:
            worker.terminate()  # it leaves its clip ready to be continued
        for worker in workers:
            worker.join()


def _serve(runs: Path, threads: int) -> None:
    with interruptible():
        try:
            work(runs, threads)
        except KeyboardInterrupt:
            return


def _watch(runs: Path, alive: Callable[[], bool]) -> None:
    """Show how many clips are finished until no worker is alive."""
    batch = read_batch(runs)
    with progress_bar("videos", len(batch.clips), unit="videos") as bar:
        while True:
            running = alive()
            finished = sum(one.state in ("done", "failed") for one in outcomes(batch))
            bar.update(finished - bar.n)
            if not running:
                return
            time.sleep(_PERIOD)


def _ray(runs: Path, jobs: int, address: str | None) -> None:
    """Tasks of a Ray cluster, whose machines share the disk; those of a lost one start again."""
    ray = _imported("ray")
    try:
        ray.init(address=address or "auto", log_to_driver=False, ignore_reinit_error=True)
    except ConnectionError as error:
        raise OmniError(
            f"there is no Ray cluster ({error}): start one with `ray start --head`, or name it "
            "with --address"
        ) from None
    cores = max(node["Resources"].get("CPU", 1) for node in ray.nodes() if node["Alive"])
    threads = max(1, int(cores * len(ray.nodes())) // jobs)
    threads = min(threads, int(cores))
    task = ray.remote(num_cpus=threads, max_retries=-1)(work)
    left = [task.remote(runs.absolute(), threads) for _ in range(jobs)]

    def alive() -> bool:
        done, waiting = ray.wait(left, num_returns=len(left), timeout=0)
        ray.get(done)
        return bool(waiting)

    _watch(runs, alive)


def _slurm(runs: Path, jobs: int) -> None:
    """An array of Slurm jobs; without Slurm, submitit runs them here."""
    submitit = _imported("submitit")
    executor = submitit.AutoExecutor(folder=runs / "slurm", slurm_max_num_timeout=_TIMEOUTS)
    threads = max(1, (os.cpu_count() or 1) // jobs) if executor.cluster == "local" else 4
    executor.update_parameters(
        name="omni", cpus_per_task=threads, slurm_array_parallelism=jobs, timeout_min=_MINUTES
    )
    submitted = executor.map_array(_Resubmitted(), [runs.absolute()] * jobs, [threads] * jobs)

    def alive() -> bool:
        return not all(job.done() for job in submitted)

    _watch(runs, alive)


class _Resubmitted:
    """`work` as a job of submitit that is submitted again when its time is over."""

    def __call__(self, runs: Path, threads: int) -> None:
        work(runs, threads)

    def checkpoint(self, runs: Path, threads: int) -> Any:
        """What submitit submits in its place."""
        return _imported("submitit").helpers.DelayedSubmission(self, runs, threads)


def _imported(name: str) -> Any:
    try:
        return __import__(name)
    except ImportError:
        raise OmniError(f'{name} is not installed: pip install "omni-motion[cluster]"') from None
