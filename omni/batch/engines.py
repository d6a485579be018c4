"""Start the workers of a batch locally, on a Ray cluster, or as a Slurm job array.

Every engine runs `omni.batch.jobs.run_worker`, which claims its own clips.
"""

import logging
import multiprocessing
import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import chdir
from multiprocessing.context import SpawnProcess
from pathlib import Path
from typing import Any, Literal, get_args

import torch

from omni.batch.jobs import Batch, read_batch, read_outcomes, run_worker
from omni.batch.resources import Resources
from omni.config import load_config
from omni.errors import OmniError, reject_options
from omni.pipeline.settings import resolve_settings
from omni.runtime.progress import progress_bar
from omni.runtime.signals import interruptible
from omni.storage.layout import RunPaths

__all__ = ["Engine", "check_engine", "run_batch"]

log = logging.getLogger(__name__)

Engine = Literal["local", "ray", "slurm"]

SLURM_DEFAULT_CPUS = 4
SLURM_DEFAULT_MINUTES = 240
SLURM_MAX_REQUEUES = 1000
"""Number of times that a job is requeued at its time limit. Its clip resumes each time."""

QUEUE_CHECK_SECONDS = 30.0
"""Interval at which the cluster is asked why no job is running."""

_PERMANENT_REASON = re.compile(
    r"Partition(Config|NodeLimit|TimeLimit)|BadConstraints|Invalid(Account|QOS)|NotAllowed"
    r"|Max\w*Per(Job|Node|Limit)|QOSMin"
)
"""Slurm's reasons for a pending job that waiting does not resolve."""

_PROGRESS_INTERVAL_SECONDS = 1.0
"""Interval between updates of the progress bar."""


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
        jobs: Number of clips processed at once; 0 means half the number of cores.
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
    batch, cores = read_batch(runs), os.cpu_count() or 1
    local_cpus = resources.cpus if engine == "local" else None
    jobs = min(jobs or max(1, cores // (local_cpus or 2)), len(batch.clips))
    _prefetch_weights(batch)
    if engine == "local":
        _run_locally(runs, jobs, local_cpus or max(1, cores // jobs))
    elif engine == "ray":
        _run_on_ray(runs, jobs, address, resources)
    else:
        _run_on_slurm(runs, jobs, resources)


def check_engine(jobs: int, engine: Engine, address: str | None, resources: Resources) -> None:
    """Check the options of `run_batch` without contacting a cluster.

    Raises:
        OmniError: A value is invalid, or the engine cannot apply it.
    """
    if engine not in get_args(Engine):
        raise OmniError(f"invalid --engine {engine}: use local, ray or slurm")
    if not isinstance(jobs, int) or jobs < 0:
        raise OmniError(f"invalid --jobs {jobs}: use a positive number, or 0 for the default")
    if engine != "ray":
        reject_options("only --engine ray connects to a cluster address", address=address)
    if engine != "slurm":
        reason = "only --engine slurm has time limits and partitions"
        reject_options(reason, time=resources.time, partition=resources.partition)
    elif (resources.gpus or 0) % 1:
        raise OmniError(f"invalid --gpus-per-job {resources.gpus}: Slurm allocates whole GPUs")
    if engine == "local":
        reason = "only --engine ray and --engine slurm reserve GPUs and memory"
        reject_options(reason, gpus_per_job=resources.gpus, memory_per_job=resources.memory)


def _count_gpus(batch: Batch, resources: Resources, available: bool) -> float:
    """Return the number of GPUs per job, given whether the cluster is known to have any."""
    if resources.gpus is not None:
        return resources.gpus
    if batch.command == "benchmark":
        device = batch.experiment["settings"]["device"]
    else:
        device = load_config(batch.config or "", batch.overrides).device
    return int(available if device == "auto" else device.startswith("cuda"))


def _prefetch_weights(batch: Batch) -> None:
    """Download descriptor, segmentation and default flow weights if the batch has new clips.

    Workers log to files, where the user would see neither the download nor the offline warning.
    """
    from omni.preprocess.descriptors import descriptor_weights
    from omni.preprocess.objects.stage import segmentation_weights
    from omni.pretrained.weights import optional_weights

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
    uses_cuda = config.device != "cpu" and torch.cuda.is_available()
    if uses_cuda and config.flow.provider == "auto" and not config.flow.weights:
        optional_weights(f"raft-{config.flow.raft}")


def _run_locally(runs: Path, jobs: int, threads: int) -> None:
    """Run workers as local processes, and restart any that crash."""
    # Torch's thread pools are not fork-safe.
    context = multiprocessing.get_context("spawn")

    def start() -> SpawnProcess:
        process = context.Process(target=_run_local_worker, args=(runs, threads))
        process.start()
        return process

    workers = [start() for _ in range(jobs)]
    try:

        def restart_crashed_workers() -> bool:
            for index, worker in enumerate(workers):
                if worker.exitcode not in (None, 0):
                    workers[index] = start()
            return any(worker.is_alive() for worker in workers)

        _monitor_workers(runs, restart_crashed_workers)
    finally:
        for worker in workers:
            worker.terminate()  # Its clip can be resumed later.
        for worker in workers:
            worker.join()


def _run_local_worker(runs: Path, threads: int) -> None:
    with interruptible():
        try:
            run_worker(runs, threads)
        except KeyboardInterrupt:
            return


def _monitor_workers(
    runs: Path, any_alive: Callable[[], bool], explain_wait: Callable[[], str] | None = None
) -> None:
    """Show progress while workers are alive, and log the reason when no clip is running."""
    batch, checked, reported = read_batch(runs), time.monotonic(), ""
    with progress_bar("videos", len(batch.clips), unit="videos") as bar:
        while True:
            running = any_alive()
            states = [outcome.state for outcome in read_outcomes(batch)]
            bar.update(states.count("done") + states.count("failed") - bar.n)
            if not running:
                return
            if "running" in states:
                checked, reported = time.monotonic(), ""
            elif explain_wait and time.monotonic() - checked >= QUEUE_CHECK_SECONDS:
                if (reason := explain_wait()) != reported:
                    log.warning("%s", reason)
                checked, reported = time.monotonic(), reason
            time.sleep(_PROGRESS_INTERVAL_SECONDS)


def _has_unfinished_clips(runs: Path) -> bool:
    return any(
        outcome.state in ("waiting", "running") for outcome in read_outcomes(read_batch(runs))
    )


def _run_on_ray(runs: Path, jobs: int, address: str | None, resources: Resources) -> None:
    """Run workers as Ray tasks. The tasks of a lost node restart on the other nodes."""
    ray = _import_engine("ray")
    try:
        ray.init(address=address or "auto", log_to_driver=False, ignore_reinit_error=True)
    except (ConnectionError, ValueError) as error:
        raise OmniError(
            f"cannot connect to a Ray cluster ({error}): start one with `ray start --head`, "
            "or select one with --address"
        ) from None
    nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
    gpus = _count_gpus(read_batch(runs), resources, any(node.get("GPU") for node in nodes))
    request = {"CPU": resources.cpus or 1, "GPU": gpus, "memory": resources.memory_mib << 20}
    suitable = [node for node in nodes if _count_slots(node, request)]
    if not suitable:  # Ray would leave the tasks pending forever
        raise OmniError(
            f"no Ray node can run a job with {_format_resources(request)}; the nodes have "
            f"{' or '.join(sorted({_format_resources(node) for node in nodes}))}: add a node, or "
            "lower --cpus-per-job, --gpus-per-job or --memory-per-job"
        )
    if resources.cpus is None:  # as many cores as possible without running fewer jobs at once
        slots = min(jobs, sum(_count_slots(node, request) for node in suitable))
        request["CPU"] = max(
            cpus
            for cpus in range(1, int(max(node["CPU"] for node in suitable)) + 1)
            if sum(_count_slots(node, request | {"CPU": cpus}) for node in suitable) >= slots
        )
    log.info("each Ray job requests %s", _format_resources(request))
    task = ray.remote(
        num_cpus=request["CPU"], num_gpus=gpus, memory=request["memory"] or None, max_retries=-1
    )(_run_ray_worker)
    tasks = [task.remote(Path.cwd(), runs, request["CPU"]) for _ in range(jobs)]

    def any_alive() -> bool:
        done, waiting = ray.wait(tasks, num_returns=jobs, timeout=0)
        ray.get(done)
        # Do not wait for queued tasks once another task has finished the batch.
        return bool(waiting) and (not done or _has_unfinished_clips(runs))

    try:
        _monitor_workers(
            runs, any_alive, lambda: f"waiting for a Ray node with {_format_resources(request)}"
        )
    except ray.exceptions.RayError as error:
        raise OmniError(
            f"a Ray job failed ({str(error).strip().splitlines()[-1]}): check that every node has "
            f"omni installed and can access {Path.cwd()} and {runs}"
        ) from error
    finally:
        for pending in tasks:
            ray.cancel(pending)


def _run_ray_worker(directory: Path, runs: Path, threads: int) -> None:
    """Run a worker in the directory to which the paths of the batch are relative."""
    # With absolute paths, the nodes need not share the working directory.
    with chdir(directory if directory.is_dir() else Path.cwd()):
        run_worker(runs, threads)


def _count_slots(node: dict[str, float], request: dict[str, float]) -> int:
    """Count the jobs that fit on an idle Ray node."""
    return min(int(node.get(name, 0) / amount) for name, amount in request.items() if amount)


def _format_resources(amounts: dict[str, float]) -> str:
    text = f"{amounts.get('CPU', 0):g} CPUs, {amounts.get('GPU', 0):g} GPUs"
    return f"{text}, {amounts['memory'] / 2**30:.1f} GiB" if amounts.get("memory") else text


def _run_on_slurm(runs: Path, jobs: int, resources: Resources) -> None:
    """Run workers as a Slurm job array. Without Slurm, submitit runs them on this machine."""
    submitit = _import_engine("submitit")
    executor = submitit.AutoExecutor(runs / "slurm", slurm_max_num_timeout=SLURM_MAX_REQUEUES)
    gpus = int(_count_gpus(read_batch(runs), resources, available=False))
    minutes = resources.minutes or SLURM_DEFAULT_MINUTES
    if executor.cluster == "local":
        reject_options(
            "Slurm (srun) was not found, so the jobs run on this machine",
            gpus_per_job=resources.gpus,
            memory_per_job=resources.memory,
            partition=resources.partition,
        )
        log.warning("Slurm (srun) was not found: the jobs run on this machine")
        threads = resources.cpus or max(1, (os.cpu_count() or 1) // jobs)
    else:
        threads = resources.cpus or SLURM_DEFAULT_CPUS
        log.info("each Slurm job requests %d CPUs, %d GPUs, %d minutes", threads, gpus, minutes)
    executor.update_parameters(
        name="omni",
        cpus_per_task=threads,
        timeout_min=minutes,
        slurm_array_parallelism=jobs,
        slurm_gres=f"gpu:{gpus}" if gpus else None,
        slurm_mem=f"{resources.memory_mib}M" if resources.memory else None,
        slurm_partition=resources.partition or None,
    )
    remedy = "check --partition, --time, --gpus-per-job, --cpus-per-job and --memory-per-job"
    try:
        submitted = executor.map_array(_SlurmWorker(), [runs.absolute()] * jobs, [threads] * jobs)
    except (submitit.core.utils.FailedJobError, submitit.core.utils.FailedSubmissionError) as error:
        raise OmniError(f"Slurm rejected the jobs ({str(error).strip()}): {remedy}") from None

    def any_alive() -> bool:
        return not all(job.done() for job in submitted)

    def explain_wait() -> str:
        """Report why Slurm jobs are pending, and cancel them if they can never start."""
        reasons = _pending_reasons(submitted[0].job_id.partition("_")[0])
        # With several partitions, the reason may apply to only one of them.
        if _PERMANENT_REASON.search(reasons) and "," not in (resources.partition or ""):
            for job in submitted:
                job.cancel(check=False)
            raise OmniError(f"canceled the jobs, which Slurm cannot start ({reasons}): {remedy}")
        return f"waiting for Slurm: {reasons or 'no video is being processed'}"

    _monitor_workers(runs, any_alive, explain_wait)
    states = {job.state for job in submitted} - {"COMPLETED", "FINISHED"}
    if states and _has_unfinished_clips(runs):
        raise OmniError(
            f"the Slurm jobs ended before all videos were processed ({', '.join(sorted(states))}): "
            f"see the logs in {runs / 'slurm'}, then run the command again"
        )


def _pending_reasons(job_id: str) -> str:
    """Return Slurm's reasons why the jobs of an array are pending; empty if unknown."""
    command = ["squeue", "--noheader", "--states=PENDING", "--format=%r", f"--jobs={job_id}"]
    try:
        output = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return ", ".join(sorted(set(output.splitlines())))


class _SlurmWorker:
    """A submitit job that runs a worker and is requeued at its time limit."""

    def __call__(self, runs: Path, threads: int) -> None:
        run_worker(runs, threads)

    def checkpoint(self, runs: Path, threads: int) -> Any:
        """Return the job that submitit should requeue."""
        return _import_engine("submitit").helpers.DelayedSubmission(self, runs, threads)


def _import_engine(name: str) -> Any:
    try:
        return __import__(name)
    except ImportError:
        raise OmniError(f'{name} is not installed: pip install "omni-motion[cluster]"') from None
