"""Process the windows of a video concurrently, in worker processes or on a cluster."""

import math
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import torch

from omni.config import Config
from omni.field.training.sampling import count_rays
from omni.io.video.source import VideoSource
from omni.pipeline.run import Run
from omni.runtime.cores import count_usable_cores
from omni.runtime.device import choose_device
from omni.runtime.executor import Executor
from omni.runtime.memory import available_memory
from omni.runtime.progress import progress_bar
from omni.runtime.threads import count_threads, run_tasks, torch_threads
from omni.runtime.workers import use_workers
from omni.storage.codec import PairMaps
from omni.storage.lock import borrow_lock, read_lock
from omni.storage.store import Store

__all__ = ["WindowTask", "run_windows", "share_workers"]

WindowTask = Callable[[Store, torch.device, int], None]
"""Picklable function of the whole store, a device and the index of a window, which saves its
result. It can be repeated if its machine is lost."""

WINDOW_BASE_BYTES = 1 << 30
"""Memory of a worker process with its libraries and one batch of long tracks."""

WINDOW_BYTES_PER_PIXEL = 32
"""Memory per pixel of each frame of a window, for its depth maps, sampler and volume."""

_WORKER_MODULES = "omni.pipeline.stages.fitting", "torch._dynamo"
"""Modules that a worker imports while it is idle. The first optimizer would import the second."""


def share_workers(run: Run, video: VideoSource | None = None) -> AbstractContextManager[object]:
    """Let the stages within the block use the same worker processes.

    Args:
        run: Run of the stages.
        video: Video that this machine is about to fit. Unless the run has a fit already, its
            workers start at once, while cores are still idle.
    """
    if video is None or run.device.type != "cpu" or run.paths.checkpoint.exists():
        return use_workers(0, 1, _WORKER_MODULES)
    with torch_threads(run.config.threads or torch.get_num_threads()):
        cores = count_threads(4 * WINDOW_BASE_BYTES)  # preprocessing needs memory too
    jobs = min(cores, math.ceil(len(video) / run.config.model.window))
    return use_workers(jobs - 1, 1, _WORKER_MODULES)


def run_windows(
    task: WindowTask,
    windows: Sequence[range],
    pending: Sequence[int],
    store: Store,
    config: Config,
    device: torch.device,
    cluster: Executor | None,
    folder: Path,
) -> None:
    """Run a task for each pending window, as many at once as the cores and the memory allow.

    The results do not depend on that number. A GPU processes one window at a time.

    Args:
        task: Work on one window.
        windows: Frames of all windows.
        pending: Indices of the unfinished ones.
        store: Preprocessed data of the run.
        config: Settings of the run.
        device: Device to compute on. The jobs of a cluster choose theirs by `config.device`.
        cluster: Cluster to use instead of this machine.
        folder: Folder whose lock, if this process holds it, the tasks borrow.

    Raises:
        Interrupted: A stop signal was received. The running tasks are awaited first.
        OmniError: A task raised it, or its job failed.
    """
    with torch_threads(config.threads or torch.get_num_threads()):
        if cluster:
            cluster.connect(store.run, config.device)
            jobs, name = cluster.jobs, config.device
        else:
            window_bytes = _estimate_bytes(store, config, max(map(len, windows)))
            jobs = _count_jobs(len(pending), window_bytes) if device.type == "cpu" else 1
            name = str(device)
        arguments = task, store.run.absolute(), name, folder.absolute(), read_lock(folder)
        local = use_workers(jobs - 1, max(1, count_threads() // jobs), _WORKER_MODULES)
        count = len(windows)
        with (
            nullcontext(cluster) if cluster else local as executor,
            progress_bar("windows", count, count - len(pending), "windows", bool(cluster)) as bar,
        ):

            def submit(index: int) -> None:
                executor.call(_process_window, *arguments, index)
                bar.update()

            list(run_tasks(submit, pending, jobs))


def _process_window(
    task: WindowTask, run: Path, device: str, folder: Path, owner: Any, index: int
) -> None:
    """Run a task in any process, under the lock that `owner` holds on `folder`."""
    with borrow_lock(folder, owner):
        task(Store(run), choose_device(device), index)


def _count_jobs(pending: int, window_bytes: int) -> int:
    """Choose how many of the `pending` windows this machine's CPU processes at once."""
    cores = jobs = count_threads()
    if cores == count_usable_cores():  # no limit was asked for
        # Three windows that share two cores finish sooner than two and then one.
        balanced = (n for n in range(cores, 2 * cores) if not 0 < pending % n < cores)
        jobs = next(balanced, cores)
    return max(1, min(jobs, pending, available_memory() // window_bytes))


def _estimate_bytes(store: Store, config: Config, num_frames: int) -> int:
    """Estimate the peak memory of a process that tracks and fits a window of `num_frames`."""
    model = config.model
    flow_pixels = PairMaps.layout(store.pairs, store.size)[-1] // store.num_frames
    points = 2 * model.samples * sum(count_rays(config.sampling, store.size))
    width = model.hidden * (model.layers + 1) if model.conditioner == "mlp" else 8
    pixel_bytes = WINDOW_BYTES_PER_PIXEL * math.prod(store.size) + 10 * flow_pixels
    return WINDOW_BASE_BYTES + num_frames * (pixel_bytes + 8 * points * model.couplings * width)
