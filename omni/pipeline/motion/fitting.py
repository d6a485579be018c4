"""The fit stage: train one field per window on its stored long tracks; see `omni.field`."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.supervision import build_supervision
from omni.errors import OmniError
from omni.field.filling import FILLED_BUFFERS, fill_field
from omni.field.loading import (
    is_fit_finished,
    read_window,
    read_windows,
    warm_start_path,
    window_path,
)
from omni.field.reader import FieldReader
from omni.field.training.held_out import evaluate_held_out, read_held_out_errors
from omni.field.training.loop import MAX_ROLLBACKS
from omni.field.training.trainer import Trainer
from omni.pipeline.motion.correspondences import LongTrackFiles, locate_long_tracks
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.motion.workers import run_windows
from omni.preprocess.windows import count_in_key_frames, plan_windows
from omni.runtime.device import choose_device
from omni.runtime.files import make_folder, remove_others
from omni.storage.key_frames import select_key_frames
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage, reset_timing
from omni.storage.stage import FIT, QUALITY
from omni.storage.store import Store
from omni.storage.window import select_window
from omni.viz.summaries import Summaries
from omni.viz.tensorboard_log import remove_event_files

__all__ = ["Fit", "fit_field", "plan_fit"]

log = logging.getLogger(__name__)


def fit_field(
    store: Store, config: Config, cluster: Cluster | None = None, logs_images: bool = True
) -> None:
    """Complete the fit of a run unless it is up to date, and record the stage in its report.

    Args:
        store: Preprocessed video, whose long tracks are complete.
        config: Settings of the run.
        cluster: Cluster to use instead of this machine.
        logs_images: Whether TensorBoard gets images of the field, besides its curves.

    Raises:
        Interrupted: A stop signal was received. Every window in training is saved first.
        OmniError: The run is locked or not writable, the device is unavailable, or a job failed.
    """
    fit = plan_fit(store, config)
    if is_fit_finished(fit.checkpoint, fit.key):
        log.info("the fit is up to date")
        return
    device = choose_device(config.device)
    with lock_run(store.run), record_stage(store.run, FIT.name, fit.key) as record:
        reset_timing(store.run, QUALITY.name)  # It describes the previous fit.
        fit._remove_other_windows()
        for video in store.iter_beginnings():
            plan_fit(video, config, logs_images).run(video, device, cluster)
        record.update(fit.conclude())


def plan_fit(store: Store, config: Config, logs_images: bool = True) -> Fit:
    """Return the fit of a run, without reading or training any of it."""
    checkpoint = RunPaths(store.run.absolute()).checkpoint
    count = len(store.spans)
    follows = hash_fit(store.shorten(count - 1), config) if count > 1 else ""
    windows, tracks = plan_windows(store, config), locate_long_tracks(store, config)
    return Fit(config, checkpoint, windows, tracks, hash_fit(store, config), logs_images, follows)


@dataclass(frozen=True)
class Fit:
    """The inputs of a fit, from which any process can train any of its windows.

    Attributes:
        config: Settings of the fit.
        checkpoint: Absolute path of the first window's file; see `window_path` for the others.
        windows: Frames of each window.
        long_tracks: Stored long tracks of the video.
        key: Key of the fit.
        logs_images: Whether TensorBoard gets images of the field.
        follows: Key of the fit without the last span of a long video.
    """

    config: Config
    checkpoint: Path
    windows: Sequence[range]
    long_tracks: LongTrackFiles
    key: str
    logs_images: bool = True
    follows: str = ""

    def make_trainer(self, store: Store, device: torch.device, index: int = 0) -> Trainer:
        """Read the long tracks of a window, and initialize its field unless it is saved.

        Raises:
            DamagedError: The long tracks are missing, damaged or out of date.
        """
        config = self.config
        path = window_path(self.checkpoint, index)
        span = self.windows[index]
        counted = count_in_key_frames(store, self.windows)[index]
        window = select_window(select_key_frames(store), counted)
        keys = store.key_frames[counted]
        supervision = build_supervision(self.long_tracks.read_key_frames(counted), config)
        if index:
            make_folder(path.parent)
        trainer = Trainer(
            window,
            config,
            path,
            device,
            supervision,
            self.key,
            self.windows,
            keys.tolist(),
            self.follows,
        )
        if len(keys) < len(span):
            trainer.fill = partial(self._fill_window, store, keys, supervision.held_out.ids)
        return trainer

    def list_pending(self, store: Store) -> list[int]:
        """List the unfinished windows of the last span."""
        start = store.list_spans()[-1].start
        own = (k for k, window in enumerate(self.windows) if window[-1] > start)
        return [k for k in own if self._read_step(k) is not None]

    def run(self, store: Store, device: torch.device, cluster: Cluster | None = None) -> None:
        """Train those windows concurrently; see `run_windows` for the arguments and the errors."""
        counted = count_in_key_frames(store, self.windows)
        if pending := self.list_pending(store):
            run_windows(self.train_window, counted, pending, store, self.config, device, cluster)

    def _fill_window(
        self, store: Store, keys: np.ndarray, held_out_ids: torch.Tensor, reader: FieldReader
    ) -> dict[str, Any]:
        """Add the frames between the key frames `keys` to a field, and validate it in all."""
        span = range(keys[0], keys[-1] + 1)
        tracks = self.long_tracks.read(span)
        is_held_out = torch.isin(tracks.ids, held_out_ids)
        field = fill_field(reader, keys, tracks.subset(~is_held_out), FlowGraph(store))
        filled_reader = FieldReader(field, store.frames[span.start : span.stop])
        return {
            "filling": {name: field.get_buffer(name).cpu() for name in FILLED_BUFFERS},
            "held_out": evaluate_held_out(filled_reader, tracks.subset(is_held_out)),
        }

    def _read_step(self, index: int) -> int | None:
        """Return the step at which a window resumes, or None if it is finished."""
        state = read_window(window_path(self.checkpoint, index), self.key, index)
        return 0 if state is None else None if state["finished"] else state["step"]

    def train_window(self, store: Store, device: torch.device, index: int) -> None:
        """Train a window from its saved step on, with TensorBoard logs."""
        span = self.windows[index]
        if len(self.windows) > 1:
            first, last = store.timeline.numbers[[span[0], span[-1]]]
            log.info("window %d of %d: frames %g to %g", index + 1, len(self.windows), first, last)
        step = self._read_step(index)
        if not step:
            remove_event_files(self._get_log_folder(index))
        with Summaries(self._get_log_folder(index), self.config, step) as summaries:
            trainer = self.make_trainer(store, device, index)
            trainer.on_scalars = summaries.log_scalars
            if self.logs_images:
                trainer.on_images = summaries.log_images
            trainer.run()

    def _get_log_folder(self, index: int) -> Path:
        """Return the folder of a window's event files, which TensorBoard shows as a run."""
        folder = RunPaths(self.checkpoint.parent).tensorboard
        return folder / f"window-{index + 1}" if index else folder

    def _remove_other_windows(self) -> None:
        """Delete the files that an earlier fit with more windows has left."""
        paths = RunPaths(self.checkpoint.parent)
        indices = range(len(self.windows))
        files = [window_path(self.checkpoint, index) for index in indices]
        remove_others(paths.windows, "*.safetensors", [*files, *map(warm_start_path, files)])
        remove_others(paths.tensorboard, "window-*", map(self._get_log_folder, indices))

    def conclude(self) -> dict[str, Any]:
        """Collect the statistics of the finished windows, and warn about those that diverged."""
        self._remove_other_windows()
        steps = 0
        rollbacks = 0
        diverged = False
        states = chain(read_windows(self.checkpoint), [None])
        for index, state in zip(range(len(self.windows)), states, strict=False):
            if state is None or (index == len(self.windows) - 1 and state["key"] != self.key):
                raise OmniError(
                    f"{window_path(self.checkpoint, index)} was not written: check that all nodes "
                    "share the run folder, then run the same command again"
                )
            count = state["rollbacks"]
            steps += state["step"]
            rollbacks += count
            if count > MAX_ROLLBACKS:
                diverged = True
                log.warning("the fit stopped at step %d: its loss kept diverging", state["step"])
        return {
            "steps": steps,
            "windows": [[span[0], span[-1]] for span in self.windows],
            "held_out": read_held_out_errors(self.checkpoint),
            "rollbacks": rollbacks,
            "diverged": diverged,
        }
