"""The fit stage: train one field per window on its stored long tracks; see `omni.field`."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.supervision import build_supervision
from omni.errors import OmniError, reject_options
from omni.field.progress import (
    fit_key,
    read_fit_progress,
    read_window,
    warm_start_path,
    window_path,
)
from omni.field.training.held_out import read_held_out_errors
from omni.field.training.loop import MAX_ROLLBACKS
from omni.field.training.trainer import Trainer
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import FIXED_SETTINGS_REASON, open_preprocessed
from omni.pipeline.run import Run
from omni.pipeline.stages.long_tracks import compute_long_tracks
from omni.pipeline.stages.preprocessing import finish_preprocessing
from omni.pipeline.stages.workers import run_windows, share_workers
from omni.pipeline.state.long_tracks import LongTrackFiles
from omni.pipeline.state.status import hash_supervision
from omni.runtime.arguments import validate_arguments
from omni.runtime.executor import Executor
from omni.runtime.files import make_folder, remove, remove_others
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.settings import keep_preprocessing_settings, resolve_settings
from omni.storage.store import Store
from omni.storage.window import select_window
from omni.tracking.edits.corrections import Edit
from omni.tracking.edits.log import EditLog
from omni.viz.summaries import Summaries

__all__ = ["Fit", "fit", "fit_field"]

log = logging.getLogger(__name__)


@validate_arguments
def fit(
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    refit: bool = False,
    cluster: Executor | None = None,
) -> Run:
    """Fit the motion field of a preprocessed run, resuming from its checkpoint if possible.

    The long tracks are computed first, unless they are up to date.

    Args:
        run: Open run or run folder. A fit that is up to date is not repeated.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings. It is not
            allowed with an open run and must not change the preprocessing.
        overrides: Settings of the form `section.key=value`, with the same restrictions.
        refit: Whether to fit a second field that is also supervised by manually pinned tracks. It
            is used instead of the first fit until one of those pins is undone.
        cluster: An `omni.Cluster` that tracks and fits the windows.

    Returns:
        The fitted run.

    Raises:
        OmniError: The settings are invalid, or the run is not preprocessed, damaged or locked.
    """
    if isinstance(run, Run):
        reject_options(FIXED_SETTINGS_REASON, config=config, set=overrides)
        opened = run
    else:
        settings = resolve_settings(Path(run), config, overrides)
        if RunPaths(Path(run)).config.is_file():
            settings = keep_preprocessing_settings(settings, resolve_settings(Path(run)), overrides)
        opened = open_preprocessed(Path(run), settings)
    finish_preprocessing(opened, cluster)
    with share_workers(opened):
        compute_long_tracks(opened, cluster)
        fit_field(opened, cluster, refit)
    if config or overrides:  # output settings can change without a new fit
        with lock_run(opened.folder):
            opened.state.write_settings()
    return opened


def fit_field(run: Run, cluster: Executor | None = None, refit: bool = False) -> None:
    """Complete the fit of a run that has long tracks, and record the stage in its report.

    See `fit` for the arguments and the errors.
    """
    store, device, matches = run.store, run.device, run.state.load_matches()
    folder = run.paths.refit if refit else run.folder
    pins = [edit for edit in run.edits.active if edit.kind == "pin"] if refit else []
    if refit and not pins:
        log.info("skipping the refit: no track has been corrected with a pin")
        return
    checkpoint = RunPaths(folder).checkpoint
    _, finished = read_fit_progress(checkpoint, store, run.config, hash_supervision(matches, pins))
    if finished:
        log.info("the fit is up to date")
    else:
        pinned = run.tracks(np.array([pin.query for pin in pins])) if pins else None
        with (
            lock_run(run.folder),
            lock_run(folder),
            record_stage(run.folder, "refit" if refit else "fit") as record,
        ):
            run.state.write_settings()
            remove(RunPaths(run.paths.refit).edit_log)  # Deactivate the previous refit.
            planned = Fit.plan(store, run.config, checkpoint, matches, pins, pinned)
            record.update(planned.run(store, device, cluster))
        run.state.reload()
    if refit:
        EditLog(folder).overwrite(pins)  # Recording the pins activates the refit.


@dataclass(frozen=True)
class Fit:
    """The inputs of a fit, from which any process can train any of its windows.

    Create it with `Fit.plan`.

    Attributes:
        config: Settings of the fit.
        checkpoint: File of the first window; see `window_path` for the others.
        long_tracks: Stored long tracks of the windows.
        imported: Hash of the imported tracks and of the pins.
        pinned: Corrected tracks that pass through the pins.
    """

    config: Config
    checkpoint: Path
    long_tracks: LongTrackFiles
    imported: str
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
        """Plan the fit of a preprocessed video. `matches` and `pins` are part of its identity."""
        long_tracks = LongTrackFiles.plan(store, config, hash_supervision(matches))
        if pinned is not None:  # the guard cannot be sent to other processes
            pinned = replace(pinned, output_guard=None)
        imported = hash_supervision(matches, pins)
        return cls(config, checkpoint.absolute(), long_tracks, imported, pinned)

    @property
    def windows(self) -> Sequence[range]:
        """Frames of each window."""
        return self.long_tracks.windows

    def make_trainer(self, store: Store, device: torch.device, index: int = 0) -> Trainer:
        """Read the long tracks of a window, and initialize its field unless it is saved.

        Raises:
            DamagedError: The long tracks are missing, damaged or out of date.
        """
        config, path = self.config, window_path(self.checkpoint, index)
        window = select_window(store, self.windows[index])
        supervision = build_supervision(self.long_tracks.read(index), window, config, self.pinned)
        if index:
            make_folder(path.parent)
        return Trainer(window, config, path, device, supervision, self.imported, self.windows)

    def run(
        self, store: Store, device: torch.device, cluster: Executor | None = None
    ) -> dict[str, Any]:
        """Train the unfinished windows; see `run_windows` for the arguments.

        Returns:
            The statistics of the fit for the report.

        Raises:
            Interrupted: A stop signal was received. Every window in training is saved first.
            OmniError: A checkpoint cannot be written, or a job failed.
        """
        config, folder = self.config, self.checkpoint.parent
        key = fit_key(store, config, self.imported)
        pending = [k for k in range(len(self.windows)) if self._read_step(key, k) is not None]
        self._remove_other_windows()
        run_windows(
            self._train_window, self.windows, pending, store, config, device, cluster, folder
        )
        return self._summarize(key)

    def _read_step(self, key: str, index: int) -> int | None:
        """Return the step at which a window resumes, or None if it is finished."""
        state = read_window(window_path(self.checkpoint, index), key, index)
        return 0 if state is None else None if state["finished"] else state["step"]

    def _train_window(self, store: Store, device: torch.device, index: int) -> None:
        """Train a window from its saved step on, with TensorBoard logs."""
        span = self.windows[index]
        if len(self.windows) > 1:
            first, last = store.timeline.numbers[[span[0], span[-1]]]
            log.info("window %d of %d: frames %g to %g", index + 1, len(self.windows), first, last)
        step = self._read_step(fit_key(store, self.config, self.imported), index)
        with Summaries(self._get_log_folder(index), self.config, step) as summaries:
            trainer = self.make_trainer(store, device, index)
            trainer.on_scalars, trainer.on_images = summaries.log_scalars, summaries.log_images
            trainer.run()

    def _get_log_folder(self, index: int) -> Path:
        """Return the folder of a window's event files, which TensorBoard shows as a run."""
        folder = RunPaths(self.checkpoint.parent).tensorboard
        return folder / f"window-{index + 1}" if index else folder

    def _remove_other_windows(self) -> None:
        """Delete the files that an earlier fit with more windows has left."""
        paths, indices = RunPaths(self.checkpoint.parent), range(len(self.windows))
        files = [window_path(self.checkpoint, index) for index in indices]
        remove_others(paths.windows, "*.pt", [*files, *map(warm_start_path, files)])
        remove_others(paths.tensorboard, "window-*", map(self._get_log_folder, indices))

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
            count = state["rollbacks"]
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
