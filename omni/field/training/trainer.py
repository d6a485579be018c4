"""The fit of one window: its initialization, and then the training loop with rendering."""

import math
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from tqdm import tqdm

from omni.config import Config
from omni.config.merging import to_dict
from omni.correspondences.long_tracks import Supervision
from omni.field.checkpoint import load_field
from omni.field.loading import read_window, warm_start_path
from omni.field.model.field import Field
from omni.field.reader import FieldReader
from omni.field.training.held_out import evaluate_held_out
from omni.field.training.initialization.initial_field import initialize_field
from omni.field.training.loop import CheckpointFile, TrainingLoop
from omni.field.training.objective import make_update, term_weights
from omni.field.training.sampling import RaySampler
from omni.runtime.files import remove
from omni.storage.store import Store

__all__ = ["Trainer"]

VALIDATION_PLOT_STEPS = 10
"""Steps between the points of the validation curves, up to the second regular evaluation."""

IMAGE_INTERVAL_STEPS = 1000
"""Largest number of steps between image summaries. Short fits get one halfway through."""

STALLED_ERROR_RATIO = 0.99
"""Ratio of the best recent held-out error to the best earlier one, above which a fit stops."""


class Trainer(TrainingLoop[RaySampler]):
    """Trainer that fits a `Field` to a preprocessed video.

    Creating it initializes the field, unless the checkpoint has one. That includes the warm start,
    which resumes from a file of its own and raises the same errors as `run`.

    Args:
        store: Preprocessed video, or one window of it.
        config: Settings of the run.
        path: Checkpoint to resume from and save to.
        device: Device of the model and the training data.
        supervision: Long tracks through the store's frames.
        key: Key of the fit. A checkpoint with another key is not resumed.
        windows: Frames of all windows of the fit, if the store is one of several.
        key_frames: Indices in the video of the store's frames, if it is one of several or has gaps.

    Attributes:
        on_images: Called with the trainer at the start, at intervals, and at the end.
        fill: Called with the finished field, if it lacks the frames between its key frames. Returns
            the checkpoint's entries `filling` and `held_out`, which cover those too.
    """

    def __init__(
        self,
        store: Store,
        config: Config,
        path: Path,
        device: torch.device,
        supervision: Supervision,
        key: str,
        windows: Sequence[range] = (),
        key_frames: Sequence[int] = (),
        follows: str = "",
    ):
        self.store = store
        self.config = config
        self.path = path
        self.supervision = supervision
        self.on_images: Callable[[Trainer], None] = lambda trainer: None
        self.fill: Callable[[FieldReader], dict[str, Any]] | None = None
        started_at = time.monotonic()

        windows = windows or [range(store.num_frames)]
        key_frames = key_frames or store.span
        window = windows.index(range(key_frames[0], key_frames[-1] + 1))
        header = {
            "key": key,
            "frames_key": store.keys["frames"],
            "config": to_dict(config),
            "num_frames": store.num_frames,
            "windows": [[span.start, span.stop] for span in windows],
            "window": window,
            "key_frames": list(key_frames),
            **({"follows": follows} if follows else {}),
        }
        run_folder = path.parent if window == 0 else path.parents[1]  # see `window_path`
        checkpoint = CheckpointFile(path, header, run_folder)

        self.field, depth_maps = self._make_field(checkpoint, device)
        super().__init__(
            title="fit",
            steps=config.optim.steps,
            model=self.field,
            sampler=RaySampler(store, config, supervision.training, device, depth_maps),
            update=make_update(self.field, config.optim),
            schedule=partial(term_weights, config.loss),
            optim=config.optim,
            checkpoint=checkpoint,
        )
        self._saved_at = started_at  # saves a long initialization after the first step

    @property
    def finished(self) -> bool:
        """Whether the fit has completed all steps, stopped improving, or diverged."""
        return super().finished or self._has_stalled()

    def evaluate(self) -> dict[str, float]:
        """Compute the held-out metrics of the current field; see `evaluate_held_out`."""
        reader = FieldReader(self.field, self.store.frames)
        return evaluate_held_out(reader, self.supervision.held_out)

    def save(self) -> None:
        """Write the checkpoint, and remove the file of the warm start, which it supersedes."""
        super().save()
        remove(warm_start_path(self.path))

    def _conclude(self) -> dict[str, Any]:
        entries = self.fill(FieldReader(self.field, self.store.frames)) if self.fill else {}
        return super()._conclude() | entries

    def _show(self) -> None:
        self.on_images(self)
        if self.step == 0 and not self.finished:
            self._plot_validation()

    def _plot_validation(self) -> None:
        """Add a point to the validation curves, which does not count for early stopping."""
        self._report_metrics(self.evaluate())

    def _advance(self, bar: tqdm) -> bool:
        is_kept = super()._advance(bar)
        interval = min(IMAGE_INTERVAL_STEPS, math.ceil(self.steps / 2))
        if is_kept and self.step % interval == 0 and not self.finished:
            self._show()
        # A short fit has only two regular evaluations, which make no curve.
        is_due = self.step % VALIDATION_PLOT_STEPS == 0 and len(self.history) < 2
        is_evaluated = self.step % self._evaluation_interval == 0 or self.finished
        if is_kept and is_due and not is_evaluated:
            self._plot_validation()
        return is_kept

    def _restore(self, state: dict[str, Any]) -> None:
        super()._restore(state)
        self.field.validate()

    def _has_stalled(self) -> bool:
        """Return whether the last `optim.patience` evaluations improved by less than 1%.

        Only evaluations at which every loss had its final weight count, so that each loss and hard
        mining train the bijections before the fit can stop.
        """
        errors = [entry["mean"] for entry in self.history]
        patience = self.optim.patience
        if not 0 < patience < len(errors):
            return False

        first_recent_step = self.history[-patience]["step"]
        has_final_weights = self.schedule(first_recent_step / self.steps) == self.schedule(1.0)
        best_recent = min(errors[-patience:])
        best_earlier = min(errors[:-patience])
        return has_final_weights and best_recent > STALLED_ERROR_RATIO * best_earlier

    def _make_field(
        self, checkpoint: CheckpointFile, device: torch.device
    ) -> tuple[Field, Tensor | None]:
        """Load the saved field or initialize a new one, and return it with its depth maps.

        The depth maps of a saved field are None, because the sampler restores them on resuming.
        """
        config = self.config
        store = self.store
        header = checkpoint.header
        if state := read_window(self.path, header["key"], header["window"]):
            field = load_field(self.path, store.num_frames, store.size, device, state)
            return field.requires_grad_(), None

        objects = store.tracked_objects
        warm_start_file = checkpoint._replace(path=warm_start_path(self.path))
        tracks = self.supervision.training
        return initialize_field(store.frames, objects, tracks, config, device, warm_start_file)
