"""Estimate flow on a cluster. Tasks receive images and return flows, and write no files."""

import math
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

import numpy as np

from omni.cluster.api import Cluster
from omni.config import Config, FlowConfig
from omni.errors import OmniError
from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.foreground import ForegroundFlow
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.registry import resolve_provider
from omni.runtime.device import choose_device
from omni.runtime.memory import available_memory
from omni.runtime.tasks import map_tasks
from omni.runtime.threads import run_tasks

__all__ = ["RemoteFlow"]

TASK_PIXELS = 1 << 20
"""Total area of the pairs of a task that starts at once."""

QUEUED_TASK_PIXELS = 1 << 24
"""Total area of the pairs of a task that waits in a scheduler's queue."""

BYTES_PER_PIXEL = 48
"""Memory for two images, the initial and the final flow, and their serialized copies."""

_FlowFunction = Callable[..., list[np.ndarray]]
"""Function of a provider and further arguments that returns the flows of one batch of pairs."""


class RemoteFlow:
    """Calls copies of a flow provider on a cluster.

    Args:
        cluster: Connected cluster.
        provider: The provider that this machine would use.
        config: Settings from which the workers load a network or a plugin. They must name the
            provider, because `auto` could differ on a worker.
        size: (h, w) at which flow is computed.

    Attributes:
        executor: Executor of the tasks, which the caller shuts down.
        batch: Number of pairs per task, a multiple of the provider's batch.
        workers: Number of tasks to run at once, whose data fits into this machine's memory.
    """

    def __init__(
        self, cluster: Cluster, provider: FlowProvider, config: Config, size: tuple[int, int]
    ):
        gpu = not isinstance(provider, DisFlow | SearchFlow | ForegroundFlow)
        self._provider = (provider.name, config.flow, config.device) if gpu else provider
        self.executor = cluster.open_executor(gpu)
        pixels = QUEUED_TASK_PIXELS if cluster.queued else TASK_PIXELS
        self.batch = provider.batch * math.ceil(pixels / math.prod(size) / provider.batch)
        task_bytes = BYTES_PER_PIXEL * self.batch * math.prod(size)
        self.workers = max(1, min(self.executor.jobs, available_memory() // 2 // task_bytes))

    def map(
        self, estimate: _FlowFunction, batches: Sequence[tuple[Any, ...]]
    ) -> list[list[np.ndarray]]:
        """Return `estimate(provider, *batch)` for each batch, computed in one task.

        Raises:
            OmniError: The task failed, or the worker has other weights than this machine.
        """
        (flows,) = map_tasks(self.executor, partial(_run_task, self._provider, estimate), [batches])
        return flows


def _run_task(
    provider: FlowProvider | tuple[str, FlowConfig, str],
    estimate: _FlowFunction,
    batches: Sequence[tuple],
) -> list[list[np.ndarray]]:
    """Run a task with a provider, or with the arguments of `_load_provider`."""
    loaded = _load_provider(*provider) if isinstance(provider, tuple) else provider
    return list(run_tasks(lambda batch: estimate(loaded, *batch), batches, loaded.workers))


@lru_cache(1)  # Ray reuses its processes
def _load_provider(name: str, config: FlowConfig, device: str) -> FlowProvider:
    """Create a provider that cannot be sent, and check that it is the one called `name`."""
    provider = resolve_provider(config, str(choose_device(device)))
    if provider.name != name:
        raise OmniError(
            f"a worker computes flow with {provider.name} instead of {name}: install the same "
            "version of omni and the same weights on all nodes"
        )
    return provider
