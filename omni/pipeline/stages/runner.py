"""Run a stage that computes some arrays for each window of a video."""

import logging
from collections.abc import Callable
from functools import partial

import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.field.windows import plan_windows
from omni.pipeline.stages.workers import run_windows
from omni.runtime.device import choose_device
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.results import Arrays, WindowResults
from omni.storage.stage import Stage
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = ["WindowFunction", "run_stage"]

log = logging.getLogger(__name__)

WindowFunction = Callable[[Store, Config, torch.device], Arrays]
"""Computes the arrays of one window, given as a store whose frames are numbered from 0. It may run
in another process."""


def run_stage(
    stage: Stage,
    compute: WindowFunction,
    store: Store,
    config: Config,
    cluster: Cluster | None = None,
) -> WindowResults[Arrays]:
    """Compute in parallel the windows that are not up to date, and record the stage in the report.

    Args:
        stage: Name, inputs and settings. The results are stored in the folder `RUN/NAME`.
        compute: Work on one window.
        store: Preprocessed video.
        config: Settings of the run.
        cluster: Cluster to use instead of this machine.

    Returns:
        The stored results of all windows.

    Raises:
        Interrupted: A stop signal was received. The finished windows are kept.
        OmniError: The run is locked or not writable, the device is unavailable, or a job failed.
    """
    folder, key = store.run.absolute() / stage.name, stage.key(store.keys, config)
    results: WindowResults[Arrays] = WindowResults(folder, plan_windows(store, config), key, dict)
    if not (pending := results.list_missing()):
        log.info("the %s stage is up to date", stage.name.replace("_", " "))
        return results
    device, task = choose_device(config.device), partial(_compute_window, compute, results, config)
    with lock_run(store.run), record_stage(store.run, stage.name, results.key) as record:
        results.remove_other_windows()
        run_windows(task, results.windows, pending, store, config, device, cluster, store.run)
        record["windows"] = [[span[0], span[-1]] for span in results.windows]
    return results


def _compute_window(
    compute: WindowFunction,
    results: WindowResults[Arrays],
    config: Config,
    store: Store,
    device: torch.device,
    index: int,
) -> None:
    results.write(index, compute(select_window(store, results.windows[index]), config, device))
