"""Where the workers of a batch run: here, on a Ray cluster, or in a Slurm array.

All of them call `omni.batch.jobs.work`, which finds its clips by itself.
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

from omni.batch.jobs import Batch, outcomes, read_batch, work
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

_PERIOD = 1.0
"""Seconds between looks at how far the clips have come."""


def run_batch(
    runs: Path,
    jobs: int,
    engine: Engine = "local",
    address: str | None = None,
    resources: Resources | None = None,
) -> None:
    """Run a batch until every clip is done or has failed.

    Args:
        runs: folder of the batch, written by `omni.batch.jobs.plan`.
        jobs: number of clips processed at once; 0 is half the number of cores.
        engine: `local` processes, tasks on an existing `ray` cluster, or a `slurm` job array.
        address: address of the Ray cluster; None detects it.
        resources: resources of each job. By default, a cluster job requests one GPU if the device
            is `cuda`, or if it is `auto` and the Ray cluster has GPUs.

    Raises:
        OmniError: invalid options, the cluster cannot provide the resources, or the engine or
            explicitly requested descriptor weights are unavailable.
    """
    runs, resources = Path(runs), resources or Resources()
    check_engine(jobs, engine, address, resources)
    batch, cores = read_batch(runs), os.cpu_count() or 1
    local_cpus = resources.cpus if engine == "local" else None
    jobs = min(jobs or max(1, cores // (local_cpus or 2)), len(batch.clips))
    _prefetch_weights(batch)
    if engine == "local":
        _local(runs, jobs, local_cpus or max(1, cores // jobs))
    elif engine == "ray":
        _ray(runs, jobs, address, resources)
    else:
        _slurm(runs, jobs, resources)


def check_engine(jobs: int, engine: Engine, address: str | None, resources: Resources) -> None:
    """Check the options of `run_batch` without contacting a cluster.

    Raises:
        OmniError: a value is invalid, or the engine cannot apply it.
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
    """Download descriptor weights and default flow weights if the batch has new clips.

    Workers log to files, where the user would see neither the download nor the offline warning.
    """
    from omni.preprocess.descriptors import descriptor_weights
    from omni.pretrained.weights import optional_weights

    waiting = (Path(one.clip.run) for one in outcomes(batch) if one.state == "waiting")
    folder = next((run for run in waiting if not RunPaths(run).manifest.is_file()), None)
    if folder is None or batch.command not in ("track", "optimize"):  # others ignore `config`
        return
    try:
        config = resolve_settings(folder, batch.config, batch.overrides)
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


def _watch(
    runs: Path, alive: Callable[[], bool], explain_wait: Callable[[], str] | None = None
) -> None:
    """Show progress while workers are alive, and log the reason when no clip is running."""
    batch, checked, reported = read_batch(runs), time.monotonic(), ""
    with progress_bar("videos", len(batch.clips), unit="videos") as bar:
        while True:
            running = alive()
            states = [one.state for one in outcomes(batch)]
            bar.update(states.count("done") + states.count("failed") - bar.n)
            if not running:
                return
            if "running" in states:
                checked, reported = time.monotonic(), ""
            elif explain_wait and time.monotonic() - checked >= QUEUE_CHECK_SECONDS:
                if (reason := explain_wait()) != reported:
                    log.warning("%s", reason)
                checked, reported = time.monotonic(), reason
            time.sleep(_PERIOD)


def _has_unfinished_clips(runs: Path) -> bool:
    return any(one.state in ("waiting", "running") for one in outcomes(read_batch(runs)))


def _ray(runs: Path, jobs: int, address: str | None, resources: Resources) -> None:
    """Run workers as Ray tasks. The tasks of a lost node restart on the other nodes."""
    ray = _imported("ray")
    try:
        ray.init(address=address or "auto", log_to_driver=False, ignore_reinit_error=True)
    except (ConnectionError, ValueError) as error:
        raise OmniError(
            f"there is no Ray cluster ({error}): start one with `ray start --head`, or name it "
            "with --address"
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
    )(_work_in)
    tasks = [task.remote(Path.cwd(), runs, request["CPU"]) for _ in range(jobs)]

    def alive() -> bool:
        done, waiting = ray.wait(tasks, num_returns=jobs, timeout=0)
        ray.get(done)
        # Do not wait for queued tasks once another task has finished the batch.
        return bool(waiting) and (not done or _has_unfinished_clips(runs))

    try:
        _watch(runs, alive, lambda: f"waiting for a Ray node with {_format_resources(request)}")
    except ray.exceptions.RayError as error:
        raise OmniError(
            f"a Ray job failed ({str(error).strip().splitlines()[-1]}): check that every node has "
            f"omni installed and can access {Path.cwd()} and {runs}"
        ) from error
    finally:
        for pending in tasks:
            ray.cancel(pending)


def _work_in(directory: Path, runs: Path, threads: int) -> None:
    """Run a worker in the directory to which the paths of the batch are relative."""
    # With absolute paths, the nodes need not share the working directory.
    with chdir(directory if directory.is_dir() else Path.cwd()):
        work(runs, threads)


def _count_slots(node: dict[str, float], request: dict[str, float]) -> int:
    """Count the jobs that fit on an idle Ray node."""
    return min(int(node.get(name, 0) / amount) for name, amount in request.items() if amount)


def _format_resources(amounts: dict[str, float]) -> str:
    text = f"{amounts.get('CPU', 0):g} CPUs, {amounts.get('GPU', 0):g} GPUs"
    return f"{text}, {amounts['memory'] / 2**30:.1f} GiB" if amounts.get("memory") else text


def _slurm(runs: Path, jobs: int, resources: Resources) -> None:
    """Run workers as a Slurm job array. Without Slurm, submitit runs them on this machine."""
    submitit = _imported("submitit")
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
        submitted = executor.map_array(_Resubmitted(), [runs.absolute()] * jobs, [threads] * jobs)
    except (submitit.core.utils.FailedJobError, submitit.core.utils.FailedSubmissionError) as error:
        raise OmniError(f"Slurm rejected the jobs ({str(error).strip()}): {remedy}") from None

    def alive() -> bool:
        return not all(job.done() for job in submitted)

    def explain_wait() -> str:
        reasons = _pending_reasons(submitted[0].job_id.partition("_")[0])
        # With several partitions, the reason may apply to only one of them.
        if _PERMANENT_REASON.search(reasons) and "," not in (resources.partition or ""):
            for job in submitted:
                job.cancel(check=False)
            raise OmniError(f"canceled the jobs, which Slurm cannot start ({reasons}): {remedy}")
        return f"waiting for Slurm: {reasons or 'no video is being processed'}"

    _watch(runs, alive, explain_wait)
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
