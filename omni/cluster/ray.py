"""An executor whose jobs are tasks on an existing Ray cluster."""

import logging
from pathlib import Path

import ray

from omni.cluster.resources import Resources
from omni.errors import OmniError
from omni.runtime.executor import SAVE_SECONDS, Call, JobExecutor, LostJobError, Outcome

__all__ = ["RayExecutor", "connect_ray"]

log = logging.getLogger(__name__)

Amounts = dict[str, float]
"""Resources of a node or a job: `CPU`, `GPU`, and `memory` in bytes."""


class RayExecutor(JobExecutor):
    """Runs tasks on the cluster of `connect_ray`.

    Args:
        jobs: Number of tasks at once.
        request: Resources of each.
        folder: Folder in which the tasks work.
    """

    def __init__(self, jobs: int, request: Amounts, folder: Path):
        super().__init__(jobs, int(request["CPU"]))
        self._request = request
        self._folder = folder
        self._remote = ray.remote(
            num_cpus=request["CPU"],
            num_gpus=request["GPU"],
            memory=request["memory"],
            max_retries=0,  # `JobExecutor` replaces the jobs of every engine
        )(Call.run)

    def _run_job(self, call: Call) -> Outcome:
        job = self._remote.remote(call)

        def is_done(timeout: float) -> bool:
            return bool(ray.wait([job], timeout=timeout)[0])

        try:
            self._wait(is_done, self._explain_wait)
        except BaseException:
            ray.cancel(job)
            is_done(SAVE_SECONDS)
            raise
        try:
            return ray.get(job)
        except ray.exceptions.RayError as error:
            raise LostJobError(
                f"a Ray job failed ({str(error).strip().splitlines()[-1]}): check that every node "
                f"has omni installed and can access {call.directory} and {self._folder}"
            ) from error

    def _explain_wait(self) -> str:
        fits = any(_count_slots(node, self._request) for node in _list_nodes())
        return "" if fits else f"waiting for a Ray node with {_format_amounts(self._request)}"


def connect_ray(
    address: str | None, resources: Resources, device: str, max_jobs: int
) -> tuple[Amounts, int]:
    """Connect to Ray; return the resources of a job and the number of jobs that fit.

    Args:
        address: Address of the cluster; None detects it.
        resources: Requested resources of each job.
        device: The setting `device`, which decides whether jobs request a GPU by default.
        max_jobs: Maximum number of jobs at once; 0 sets no limit.

    Raises:
        OmniError: The cluster is unreachable, or no node has the resources.
    """
    try:
        ray.init(address=address or "auto", log_to_driver=False, ignore_reinit_error=True)
    except (ConnectionError, ValueError) as error:
        raise OmniError(
            f"cannot connect to a Ray cluster ({error}): start one with `ray start --head`, "
            "or select one with --address"
        ) from None
    nodes = _list_nodes()
    gpus = resources.count_gpus(device, any(node.get("GPU") for node in nodes))
    cores = resources.cpus_per_job
    request = {"CPU": cores or 1, "GPU": gpus, "memory": resources.memory_mib << 20}
    slots = sum(_count_slots(node, request) for node in nodes)
    if not slots:  # Ray would leave the tasks pending forever
        raise OmniError(
            f"no Ray node can run a job with {_format_amounts(request)}; the nodes have "
            f"{' or '.join(sorted({_format_amounts(node) for node in nodes}))}: add a node, or "
            "lower --cpus-per-job, --gpus-per-job or --memory-per-job"
        )
    slots = min(max_jobs or slots, slots)
    if cores is None:  # as many cores as possible without running fewer jobs at once
        request["CPU"] = max(
            cpus
            for cpus in range(1, int(max(node.get("CPU", 0) for node in nodes)) + 1)
            if sum(_count_slots(node, request | {"CPU": cpus}) for node in nodes) >= slots
        )
    log.info("each Ray job requests %s", _format_amounts(request))
    return request, slots


def _list_nodes() -> list[Amounts]:
    """List the resources of each running Ray node."""
    return [node["Resources"] for node in ray.nodes() if node["Alive"]]


def _count_slots(node: Amounts, request: Amounts) -> int:
    """Count the jobs that fit on an idle Ray node."""
    return min(int(node.get(name, 0) / amount) for name, amount in request.items() if amount)


def _format_amounts(amounts: Amounts) -> str:
    """Describe the resources of a Ray node or job."""
    text = f"{amounts.get('CPU', 0):g} CPUs, {amounts.get('GPU', 0):g} GPUs"
    return f"{text}, {amounts['memory'] / 2**30:.1f} GiB" if amounts.get("memory") else text
