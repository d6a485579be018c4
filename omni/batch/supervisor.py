"""Start the workers of a batch, and show their progress.

Each worker is a task that runs `omni.batch.worker.run_worker`, and so claims its own clips.
"""

import logging
import math
import time
from concurrent.futures import FIRST_COMPLETED, wait
from pathlib import Path

from omni.batch.jobs import Batch, read_batch
from omni.batch.outcomes import read_outcomes
from omni.batch.worker import run_worker
from omni.cluster.api import Cluster
from omni.config import load_config
from omni.runtime.executor import QUEUE_CHECK_SECONDS, JobExecutor
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import TaskGroup
from omni.storage.layout import RunPaths

__all__ = ["run_batch"]

log = logging.getLogger(__name__)

_PROGRESS_INTERVAL_SECONDS = 1.0
"""Interval between updates of the progress bar."""

_FINISH_SECONDS = 5.0
"""Time that workers get to notice the end of the batch. Those still queued are then canceled."""


def run_batch(runs: Path, cluster: Cluster | None = None) -> None:
    """Run a batch until every clip is done or has failed.

    Args:
        runs: Folder of the batch, written by `omni.batch.planning.plan_batch`.
        cluster: Where the workers run, and how many; by default on this machine.

    Raises:
        OmniError: The cluster cannot provide the resources, all workers have failed, or the engine
            or explicitly requested descriptor weights are unavailable.
    """
    cluster = cluster or Cluster()
    batch = read_batch(runs)
    cluster.connect(runs, _read_device(batch), max_jobs=len(batch.clips))
    _prefetch_weights(batch, cluster.has_gpus)
    with cluster.open_executor() as executor:
        _supervise_workers(executor, runs, batch)


def _supervise_workers(executor: JobExecutor, runs: Path, batch: Batch) -> None:
    """Keep the executor's jobs running until one of them finds no clip left."""
    settled = 0
    tries = 0
    last_active = time.monotonic()
    with TaskGroup(executor) as group, progress_bar("videos", len(batch.clips), 0, "videos") as bar:
        workers = {group.submit(run_worker, runs, executor.threads) for _ in range(executor.jobs)}
        while True:
            ended, workers = wait(workers, _PROGRESS_INTERVAL_SECONDS, FIRST_COMPLETED)
            outcomes = read_outcomes(batch)
            # A crash within a clip uses up one of that clip's tries, and is no fault of the worker.
            previous_tries = tries
            tries = sum(outcome.tries for outcome in outcomes)
            if tries > previous_tries:
                executor.forget_crashes()
            states = [outcome.state for outcome in outcomes]
            if advance := states.count("done") + states.count("failed") - settled:
                bar.update(advance)
                settled += advance
            if "running" in states:
                last_active = time.monotonic()
            elif time.monotonic() - last_active > QUEUE_CHECK_SECONDS:
                log.warning("waiting for a job to start: no video is being processed")
                last_active = math.inf
            errors = [error for worker in ended if (error := worker.exception())]
            if len(errors) < len(ended):
                wait(workers, _FINISH_SECONDS)
                return
            if not workers:
                raise errors[0]
            for error in errors:
                log.warning("going on with fewer jobs, because %s", error)


def _read_device(batch: Batch) -> str:
    """Return the setting `device` of a batch."""
    if batch.command == "benchmark":
        return batch.experiment["settings"]["device"]
    return load_config(batch.request.config or "", batch.request.overrides).device


def _prefetch_weights(batch: Batch, on_gpu: bool) -> None:
    """Download descriptor, segmentation and default flow weights if the batch has new clips.

    Workers log to files, where the user would see neither the download nor the offline warning.
    """
    from omni.preprocess.descriptors import descriptor_weights, resnet_weights
    from omni.preprocess.flow.registry import flow_weights
    from omni.preprocess.objects.stage import segmentation_weights

    waiting = (
        Path(outcome.clip.run) for outcome in read_outcomes(batch) if outcome.state == "waiting"
    )
    folder = next((run for run in waiting if not RunPaths(run).manifest.is_file()), None)
    if folder is None or batch.command not in ("track", "optimize"):  # others ignore `config`
        return
    # The presets of both devices need the same networks, and choosing one would occupy a GPU.
    config = load_config(batch.request.config or "", batch.request.overrides)
    flow_weights(config.flow, on_gpu)
    if descriptor_weights(config.descriptors):
        resnet_weights(config)
    segmentation_weights(config.objects)
