"""Fit the windows of a video concurrently, each on its own long tracks and with its own files."""

import logging
import math
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch

from omni.config import Config
from omni.errors import OmniError
from omni.field.checkpoint import is_count
from omni.field.progress import fit_key, read_held_out_errors, read_window, window_path
from omni.field.sampling import count_rays
from omni.field.trainer import MAX_ROLLBACKS, Trainer
from omni.field.windows import plan_windows
from omni.io.tracks.api import Tracks
from omni.pipeline.state import hash_supervision
from omni.preprocess.parallel import worker_count
from omni.runtime.device import choose_device
from omni.runtime.executor import Executor
from omni.runtime.files import make_folder, remove
from omni.runtime.memory import available_memory
from omni.runtime.progress import progress_bar
from omni.runtime.threads import count_threads, run_tasks, torch_threads
from omni.runtime.workers import use_workers
from omni.storage.codec import PairMaps
from omni.storage.layout import RunPaths
from omni.storage.lock import borrow_lock, read_lock
from omni.storage.store import Store
from omni.storage.window import select_window
from omni.tracking.corrections import Edit
from omni.tracking.supervision import build_supervision
from omni.viz.summaries import Summaries

__all__ = ["Fit", "start_workers_early"]

log = logging.getLogger(__name__)

WINDOW_BASE_BYTES = 1 << 30
"""Memory of a worker process with its libraries and one batch of long tracks."""

WINDOW_BYTES_PER_PIXEL = 32
"""Memory per pixel of each frame of a window, for its depth maps, sampler and volume."""

_WORKER_MODULES = __name__, "torch._dynamo"  # the first optimizer would import the latter


def start_workers_early(
    config: Config, num_frames: int, device: torch.device
) -> AbstractContextManager[object]:
    """Start the processes that a fit within the block will need, while cores are still idle."""
    with torch_threads(config.threads or torch.get_num_threads()):
        cores = count_threads(4 * WINDOW_BASE_BYTES)  # preprocessing needs memory too
    jobs = min(cores, math.ceil(num_frames / config.model.window)) if device.type == "cpu" else 1
    return use_workers(max(0, jobs - 1), 1, _WORKER_MODULES)


@dataclass(frozen=True)
class Fit:
    """The inputs of a fit, from which any process can train any of its windows.

    Create it with `Fit.plan`.

    Attributes:
        config: Settings of the fit.
        checkpoint: File of the first window; see `window_path` for the others.
        windows: Frames of each window.
        imported: Hash of `matches` and of the pins.
        matches: Tracks imported from another tracker.
        pinned: Corrected tracks that pass through the pins.
    """

    config: Config
    checkpoint: Path
    windows: Sequence[range]
    imported: str
    matches: Tracks | None
    pinned: Tracks | None

    @classmethod
    def plan(
        cls,
        store: Store,
        config: Config,
        checkpoint: Path,
        matches: Tracks | None = None,
        pins: Sequence[Edit] = (),
        pinned: Tracks | None = None,
    ) -> "Fit":
        """Split a preprocessed video into windows. `pins` become part of the fit's identity."""
        imported, windows = hash_supervision(matches, pins), plan_windows(store, config)
        # The guards cannot be sent to other processes.
        matches, pinned = (
            None if tracks is None else replace(tracks, output_guard=None)
            for tracks in (matches, pinned)
        )
        return cls(config, checkpoint.absolute(), windows, imported, matches, pinned)

    def make_trainer(self, store: Store, device: torch.device, index: int = 0) -> Trainer:
        """Compute the long tracks of a window, and initialize its field unless it is saved."""
        config, path = self.config, window_path(self.checkpoint, index)
        window = select_window(store, self.windows[index])
        supervision = build_supervision(window, config, device, self.matches, self.pinned)
        if index:
            make_folder(path.parent)
        return Trainer(window, config, path, device, supervision, self.imported, self.windows)

    def run(
        self, store: Store, device: torch.device, cluster: Executor | None = None
    ) -> dict[str, Any]:
        """Train the unfinished windows, as many at once as the cores and the memory allow.

        The result does not depend on that number. A GPU trains one window at a time.

        Args:
            store: Preprocessed data of the run.
            device: Device to train on. The jobs of a cluster choose theirs by `config.device`.
            cluster: Cluster to train on instead of this machine.

        Returns:
            The statistics of the fit for the report.

        Raises:
            Interrupted: A stop signal was received. Every window in training is saved first.
            OmniError: A checkpoint cannot be written, or a job failed.
        """
        key, count = fit_key(store, self.config, self.imported), len(self.windows)
        steps = {index: self._read_step(key, index) for index in range(count)}
        pending = [(index, step) for index, step in steps.items() if step is not None]
        self._remove_other_windows()
        if cluster:
            cluster.connect(store.run, self.config.device)
            jobs, name = cluster.jobs, self.config.device
        else:
            jobs = self._count_jobs(store, len(pending)) if device.type == "cpu" else 1
            name = str(device)
        owner, threads = read_lock(self.checkpoint.parent), max(1, count_threads() // jobs)
        local = use_workers(jobs - 1, threads, _WORKER_MODULES)
        with (
            nullcontext(cluster) if cluster else local as executor,
            progress_bar("windows", count, count - len(pending), "windows", bool(cluster)) as bar,
        ):

            def train(task: tuple[int, int]) -> None:
                executor.call(self._train_window, store.run.absolute(), name, owner, *task)
                bar.update()

            list(run_tasks(train, pending, jobs))
        return self._summarize(key)

    def _read_step(self, key: str, index: int) -> int | None:
        """Return the step at which a window resumes, or None if it is finished."""
        state = read_window(window_path(self.checkpoint, index), key, index)
        return 0 if state is None else None if state["finished"] else state["step"]

    def _train_window(self, run: Path, device: str, owner: Any, index: int, step: int) -> None:
        """Train a window from `step` on, under the lock that `owner` holds on the fit's folder."""
        store, span = Store(run), self.windows[index]
        if len(self.windows) > 1:
            first, last = store.timeline.numbers[[span[0], span[-1]]]
            log.info("window %d of %d: frames %g to %g", index + 1, len(self.windows), first, last)
        with (
            borrow_lock(self.checkpoint.parent, owner),
            Summaries(self._get_log_folder(index), self.config, step) as summaries,
        ):
            trainer = self.make_trainer(store, choose_device(device), index)
            trainer.on_scalars, trainer.on_images = summaries.log_scalars, summaries.log_images
            trainer.run()

    def _get_log_folder(self, index: int) -> Path:
        """Return the folder of a window's event files, which TensorBoard shows as a run."""
        folder = RunPaths(self.checkpoint.parent).tensorboard
        return folder / f"window-{index + 1}" if index else folder

    def _remove_other_windows(self) -> None:
        """Delete the files that an earlier fit with more windows has left."""
        paths, indices = RunPaths(self.checkpoint.parent), range(len(self.windows))
        found = {*paths.windows.glob("*.pt"), *paths.tensorboard.glob("window-*")}
        found -= {window_path(self.checkpoint, index) for index in indices}
        for path in found - set(map(self._get_log_folder, indices)):
            remove(path)

    def _count_jobs(self, store: Store, pending: int) -> int:
        """Choose how many of the `pending` windows this machine's CPU trains at once."""
        cores = jobs = count_threads()
        if cores == worker_count(0):  # no limit was asked for
            # Three windows that share two cores finish sooner than two and then one.
            balanced = (n for n in range(cores, 2 * cores) if not 0 < pending % n < cores)
            jobs = next(balanced, cores)
        return max(1, min(jobs, pending, available_memory() // self._estimate_bytes(store)))

    def _estimate_bytes(self, store: Store) -> int:
        """Estimate the peak memory of a process that trains the longest window."""
        model, frames = self.config.model, max(map(len, self.windows))
        flow_pixels = PairMaps.layout(store.pairs, store.size)[-1] // store.num_frames
        points = 2 * model.samples * sum(count_rays(self.config.sampling, store.size))
        width = model.hidden * (model.layers + 1) if model.conditioner == "mlp" else 8
        pixel_bytes = WINDOW_BYTES_PER_PIXEL * math.prod(store.size) + 10 * flow_pixels
        return WINDOW_BASE_BYTES + frames * (pixel_bytes + 8 * points * model.couplings * width)

    def _summarize(self, key: str) -> dict[str, Any]:
        """Collect the statistics of the finished windows, and warn about those that diverged."""
        steps, rollbacks, diverged = 0, 0, False
        for index in range(len(self.windows)):
            state = read_window(window_path(self.checkpoint, index), key, index)
            if state is None:
                raise OmniError(
                    f"{window_path(self.checkpoint, index)} was not written: check that all nodes "
                    "share the run folder, then run the same command again"
                )
            count = state["rollbacks"] if is_count(state.get("rollbacks")) else 0
            steps, rollbacks = steps + state["step"], rollbacks + count
            if count > MAX_ROLLBACKS:
                diverged = True
                log.warning("the fit stopped at step %d: its loss kept diverging", state["step"])
        return {
            "steps": steps,
            "windows": [[span[0], span[-1]] for span in self.windows],
            "held_out": read_held_out_errors(self.checkpoint, key),
            "rollbacks": rollbacks,
            "diverged": diverged,
        }
