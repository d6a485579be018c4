"""Process the windows of a video concurrently, in worker processes or on a cluster."""

import math
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from functools import lru_cache, partial
from typing import Any

import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.field.training.sampling import count_rays
from omni.preprocess.flow.pairs import schedule_pairs
from omni.runtime.cores import count_usable_cores
from omni.runtime.device import choose_device
from omni.runtime.memory import available_memory
from omni.runtime.processes import ProcessExecutor, can_start_workers
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import map_tasks
from omni.runtime.threads import as_task, count_threads, limit_cores
from omni.storage.codec import PairMaps
from omni.storage.layout import see_work_in_progress
from omni.storage.lock import borrow_lock, read_lock
from omni.storage.store import Store

__all__ = ["WindowTask", "estimate_window_memory", "run_windows"]

PROCESS_BYTES = 1 << 30
"""Memory of a process with its libraries and one batch of tracks."""

WINDOW_BYTES_PER_PIXEL = 32
"""Memory of the depth maps, the sampler and the volume, per pixel of a window's frames."""

WindowTask = Callable[[Store, torch.device, int], None]
"""Picklable function of the whole store, a device and the index of a window, which saves its
result. It can be repeated if its machine is lost."""


def run_windows(
    task: WindowTask,
    windows: Sequence[Sequence[int]],
    pending: Sequence[int],
    store: Store,
    config: Config,
    device: torch.device,
    cluster: Cluster | None,
    unit: str = "windows",
) -> None:
    """Run a task for each pending window, as many at once as the cores and the memory allow.

    The results do not depend on that number. A GPU processes one window at a time.

    Args:
        task: Work on one window.
        windows: Frames of all windows.
        pending: Indices of the unfinished ones.
        store: Preprocessed data of the run, whose lock the tasks borrow if this process holds it.
        config: Settings of the run.
        device: Device to compute on. The jobs of a cluster choose theirs by `config.device`.
        cluster: Cluster to use instead of this machine.
        unit: Name of the windows in the progress bar.

    Raises:
        Interrupted: A stop signal was received. The running tasks are awaited first.
        OmniError: A task raised it, or its job failed.
    """
    count = len(windows)
    device_name = config.device if cluster else str(device)
    work = partial(_process_window, task, store, device_name, read_lock(store.run))
    show = bool(cluster) or count > 1
    with (
        limit_cores(config.threads),
        progress_bar(unit, count, count - len(pending), unit, show) as bar,
    ):
        if cluster:
            cluster.connect(store.run, config.device)
            with cluster.open_executor() as executor:
                for _ in map_tasks(executor, work, pending):
                    bar.update()
            return
        window_bytes = estimate_window_memory(config, max(map(len, windows)), store.size)
        jobs = _count_jobs(len(pending), window_bytes) if device.type == "cpu" else 1
        if jobs > 1 and can_start_workers():
            workers = _reuse_workers(jobs, max(1, count_threads() // jobs))
            finished: Iterator[None] = map_tasks(workers, work, pending)
        else:
            finished = map(work, pending)
        for _ in finished:
            bar.update()


def estimate_window_memory(config: Config, num_frames: int, size: tuple[int, int]) -> int:
    """Estimate the peak bytes of a process that tracks and fits `num_frames` of `size` (h, w)."""
    model = config.model
    pairs = schedule_pairs(num_frames, config.flow.pairs, config.flow.max_gap)
    flow_bytes = 10 * PairMaps.layout(pairs, size)[-1]
    samples = 2 * model.samples * sum(count_rays(config.sampling, size))
    width = model.hidden * (model.layers + 1) if model.conditioner == "mlp" else 8
    frame_bytes = WINDOW_BYTES_PER_PIXEL * math.prod(size) + 8 * samples * model.couplings * width
    return round(PROCESS_BYTES + flow_bytes + num_frames * frame_bytes)


@lru_cache(1)
def _reuse_workers(jobs: int, threads: int) -> ProcessExecutor:
    """Return an executor that stays open, so that the next stage finds its workers running."""
    return ProcessExecutor([None] * (jobs - 1), threads, take_part=True)


def _process_window(task: WindowTask, store: Store, device: str, owner: Any, index: int) -> None:
    """Run a task in any process, under the lock that `owner` holds on the run."""
    with borrow_lock(store.run, owner), see_work_in_progress(), as_task():
        task(copy(store), choose_device(device), index)  # whose mapped arrays end with the task


def _count_jobs(pending: int, window_bytes: int) -> int:
    """Choose how many of the `pending` windows this machine's CPU processes at once."""
    cores = count_threads()
    jobs = cores
    if cores == count_usable_cores():  # no limit was asked for
        # Three windows that share two cores finish sooner than two and then one.
        balanced = (n for n in range(cores, 2 * cores) if not 0 < pending % n < cores)
        jobs = next(balanced, cores)
    return max(1, min(jobs, pending, available_memory() // window_bytes))
