"""Request resources from Ray and Slurm, and explain why their jobs wait or fail."""

import logging
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal, get_args

from omni.batch.resources import Resources
from omni.errors import OmniError, reject_options
from omni.runtime.cores import count_usable_cores

__all__ = [
    "Engine",
    "QueueNotice",
    "check_engine",
    "connect_ray",
    "count_slots",
    "explain_slurm_wait",
    "format_resources",
    "import_engine",
    "list_ray_nodes",
    "make_ray_task",
    "plan_slurm_jobs",
    "submit_slurm_jobs",
    "wrap_ray_errors",
]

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

_SLURM_REMEDY = "check --partition, --time, --gpus-per-job, --cpus-per-job and --memory-per-job"


def check_engine(jobs: int, engine: Engine, address: str | None, resources: Resources) -> None:
    """Check the options of an engine without contacting a cluster.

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


def _count_gpus(device: str, resources: Resources, available: bool) -> float:
    """Return the number of GPUs per job, given whether the cluster is known to have any."""
    if resources.gpus is not None:
        return resources.gpus
    return int(available if device == "auto" else device.startswith("cuda"))


class QueueNotice:
    """Logs why jobs are waiting, which `explain` returns, whenever the reason changes."""

    def __init__(self, explain: Callable[[], str]):
        self._explain, self._checked, self._reported = explain, time.monotonic(), ""

    def update(self) -> None:
        """Ask for the reason, at most every `QUEUE_CHECK_SECONDS`."""
        if time.monotonic() - self._checked >= QUEUE_CHECK_SECONDS:
            if (reason := self._explain()) not in ("", self._reported):
                log.warning("%s", reason)
            self._checked, self._reported = time.monotonic(), reason


def connect_ray(
    jobs: int, address: str | None, resources: Resources, device: str
) -> tuple[dict[str, float], int]:
    """Connect to Ray; return the resources of a job and the number of jobs that fit.

    Args:
        jobs: Maximum number of jobs at once; 0 sets no limit.
        address: Address of the cluster; None detects it.
        resources: Requested resources of each job.
        device: The setting `device`, which decides whether jobs request a GPU by default.

    Raises:
        OmniError: The cluster is unreachable, or no node has the resources.
    """
    ray = import_engine("ray")
    try:
        ray.init(address=address or "auto", log_to_driver=False, ignore_reinit_error=True)
    except (ConnectionError, ValueError) as error:
        raise OmniError(
            f"cannot connect to a Ray cluster ({error}): start one with `ray start --head`, "
            "or select one with --address"
        ) from None
    nodes = list_ray_nodes()
    gpus = _count_gpus(device, resources, any(node.get("GPU") for node in nodes))
    request = {"CPU": resources.cpus or 1, "GPU": gpus, "memory": resources.memory_mib << 20}
    slots = sum(count_slots(node, request) for node in nodes)
    if not slots:  # Ray would leave the tasks pending forever
        raise OmniError(
            f"no Ray node can run a job with {format_resources(request)}; the nodes have "
            f"{' or '.join(sorted({format_resources(node) for node in nodes}))}: add a node, or "
            "lower --cpus-per-job, --gpus-per-job or --memory-per-job"
        )
    slots = min(jobs or slots, slots)
    if resources.cpus is None:  # as many cores as possible without running fewer jobs at once
        request["CPU"] = max(
            cpus
            for cpus in range(1, int(max(node.get("CPU", 0) for node in nodes)) + 1)
            if sum(count_slots(node, request | {"CPU": cpus}) for node in nodes) >= slots
        )
    log.info("each Ray job requests %s", format_resources(request))
    return request, jobs or slots


def list_ray_nodes() -> list[dict[str, float]]:
    """List the resources of each running Ray node."""
    return [node["Resources"] for node in import_engine("ray").nodes() if node["Alive"]]


def make_ray_task(function: Callable[..., Any], request: dict[str, float], retries: int) -> Any:
    """Declare a Ray task that restarts up to `retries` times (-1: always) if its node is lost."""
    return import_engine("ray").remote(
        num_cpus=request["CPU"],
        num_gpus=request["GPU"],
        memory=request["memory"] or None,
        max_retries=retries,
    )(function)


@contextmanager
def wrap_ray_errors(folder: Path) -> Iterator[None]:
    """Convert the failure of a Ray task that works in `folder` to `OmniError`."""
    try:
        yield
    except import_engine("ray").exceptions.RayError as error:
        raise OmniError(
            f"a Ray job failed ({str(error).strip().splitlines()[-1]}): check that every node has "
            f"omni installed and can access {Path.cwd()} and {folder}"
        ) from error


def count_slots(node: dict[str, float], request: dict[str, float]) -> int:
    """Count the jobs that fit on an idle Ray node."""
    return min(int(node.get(name, 0) / amount) for name, amount in request.items() if amount)


def format_resources(amounts: dict[str, float]) -> str:
    """Describe the resources of a Ray node or job."""
    text = f"{amounts.get('CPU', 0):g} CPUs, {amounts.get('GPU', 0):g} GPUs"
    return f"{text}, {amounts['memory'] / 2**30:.1f} GiB" if amounts.get("memory") else text


def plan_slurm_jobs(jobs: int, resources: Resources, device: str) -> dict[str, Any]:
    """Return submitit's parameters. Without Slurm, submitit runs the jobs on this machine.

    Raises:
        OmniError: submitit is not installed, or the resources need Slurm, which is missing.
    """
    import_engine("submitit")
    gpus = int(_count_gpus(device, resources, available=False))
    minutes = resources.minutes or SLURM_DEFAULT_MINUTES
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
        threads = resources.cpus or SLURM_DEFAULT_CPUS
        log.info("each Slurm job requests %d CPUs, %d GPUs, %d minutes", threads, gpus, minutes)
    return {
        "name": "omni",
        "cpus_per_task": threads,
        "timeout_min": minutes,
        "slurm_array_parallelism": jobs,
        "slurm_gres": f"gpu:{gpus}" if gpus else None,
        "slurm_mem": f"{resources.memory_mib}M" if resources.memory else None,
        "slurm_partition": resources.partition or None,
    }


def submit_slurm_jobs(
    folder: Path, parameters: dict[str, Any], function: Callable[..., Any], calls: Sequence[tuple]
) -> list[Any]:
    """Submit one job for each tuple of arguments in `calls`, with its files in `folder`.

    Raises:
        OmniError: Slurm rejects the jobs.
    """
    submitit = import_engine("submitit")
    executor = submitit.AutoExecutor(folder, slurm_max_num_timeout=SLURM_MAX_REQUEUES)
    executor.update_parameters(**parameters)
    try:
        return executor.map_array(function, *zip(*calls, strict=True))
    except (submitit.core.utils.FailedJobError, submitit.core.utils.FailedSubmissionError) as error:
        reason = str(error).strip()
        raise OmniError(f"Slurm rejected the jobs ({reason}): {_SLURM_REMEDY}") from None


def explain_slurm_wait(jobs: Sequence[Any], resources: Resources) -> str:
    """Describe why the jobs of an array are pending; return "" if that is unknown.

    Raises:
        OmniError: The jobs can never start. They are canceled.
    """
    array = jobs[0].job_id.partition("_")[0]
    command = ["squeue", "--noheader", "--states=PENDING", "--format=%r", f"--jobs={array}"]
    try:
        output = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
    reasons = ", ".join(sorted(set(output.splitlines())))
    # With several partitions, the reason may apply to only one of them.
    if _PERMANENT_REASON.search(reasons) and "," not in (resources.partition or ""):
        for job in jobs:
            job.cancel(check=False)
        raise OmniError(f"canceled the jobs, which Slurm cannot start ({reasons}): {_SLURM_REMEDY}")
    return reasons and f"waiting for Slurm: {reasons}"


def import_engine(name: str) -> Any:
    """Import `ray` or `submitit`; raise `OmniError` if it is not installed."""
    try:
        return __import__(name)
    except ImportError:
        raise OmniError(f'{name} is not installed: pip install "omni-motion[cluster]"') from None
