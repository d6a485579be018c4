"""The training loop, with checkpointing and recovery from divergence and memory errors.

A pin is a position that the user has set manually for one track in one frame.
"""

import copy
import logging
import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from tqdm import tqdm

from omni.config import Config
from omni.config.merging import to_dict
from omni.correspondences.long_tracks import Supervision
from omni.errors import DamagedError
from omni.field.checkpoint import (
    load_checkpoint,
    load_field,
    reject_inconsistent,
    restore_optimizer,
    save_checkpoint,
)
from omni.field.model.field import Field
from omni.field.progress import fit_key, read_window
from omni.field.reader import FieldReader
from omni.field.training.held_out import evaluate_held_out
from omni.field.training.initialization.initial_field import initialize_field
from omni.field.training.optimizer import make_optimizer
from omni.field.training.sampling import Batch, RaySampler, Residuals
from omni.field.training.schedules import learning_rate
from omni.field.training.update import CapturedUpdate, Update, term_weights
from omni.runtime.device import release_device_memory
from omni.runtime.memory import is_out_of_memory
from omni.runtime.progress import progress_bar
from omni.runtime.signals import Interrupted, handle_stop_signals
from omni.runtime.threads import is_canceled, raise_if_canceled
from omni.storage.lock import require_lock
from omni.storage.store import Store

__all__ = ["MAX_ROLLBACKS", "Trainer"]

log = logging.getLogger(__name__)

MAX_ROLLBACKS = 3
"""Number of rollbacks after which another divergence ends the fit."""

LOG_INTERVAL_STEPS = 10
"""Steps between scalar summaries."""
IMAGE_INTERVAL_STEPS = 1000
"""Largest number of steps between image summaries. Short fits get one halfway through."""


class Trainer:
    """Trainer that fits a `Field` to a preprocessed video.

    Args:
        store: Preprocessed video, or one window of it.
        config: Settings of the run.
        checkpoint: File to resume from and save to.
        device: Device of the model and the training data.
        supervision: Long tracks through the store's frames.
        imported: Hash of imported tracks and pins that supervise the fit; empty if there are none.
        windows: Frames of all windows of the fit, if the store is one of several.

    Attributes:
        on_scalars: Called with the step and a dict of scalars every `LOG_INTERVAL_STEPS` steps.
        on_images: Called with the trainer at the start, at intervals, and at the end.
    """

    def __init__(
        self,
        store: Store,
        config: Config,
        checkpoint: Path,
        device: torch.device,
        supervision: Supervision,
        imported: str = "",
        windows: Sequence[range] = (),
    ):
        self.store, self.config, self.device = store, config, device
        self.path, self.supervision, self._created_at = checkpoint, supervision, time.monotonic()
        self.on_scalars: Callable[[int, dict[str, float]], None] = lambda step, values: None
        self.on_images: Callable[[Trainer], None] = lambda trainer: None
        self.key, self.windows = fit_key(store, config, imported), windows or [store.span]
        self.window = self.windows.index(store.span)
        self.generator = torch.Generator(device).manual_seed(config.seed)
        self.sampler = RaySampler(store, config, supervision.training, self.generator)
        self.field = self._make_field()
        self.optimizer = make_optimizer(self.field, config.optim)
        self.step, self.lr_scale, self.rollbacks = 0, 1.0, 0
        self.history: list[dict[str, float]] = []
        self.update, self._skipped_updates = self._make_update(), torch.zeros((), device=device)
        self._stop_signal: int | None = None

    def run(self) -> None:
        """Train until the fit is finished, resuming from a matching checkpoint if there is one.

        Raises:
            Interrupted: A stop signal was received. The checkpoint is saved first.
            CancelledError: The same, if another thread or process received the signal.
            OmniError: The checkpoint cannot be written, or another process has locked the run.
        """
        self._last_good_state = self._resume() or self.state()
        if self.finished:
            return
        if self.step == 0:
            self.on_images(self)
        # Counting from before the initialization saves a long one after the first step.
        saved_at, steps = self._created_at, self.config.optim.steps
        with (
            handle_stop_signals(self._handle_signal),
            progress_bar("fit", steps, self.step, "steps") as bar,
        ):
            while not self.finished and not self._is_stopped():
                self._advance(bar)
                if time.monotonic() - saved_at > self.config.optim.checkpoint_seconds:
                    self.save()
                    saved_at = time.monotonic()
            self.save()
        if self._stop_signal is not None:
            raise Interrupted(self._stop_signal)
        raise_if_canceled()
        self.on_images(self)

    def _is_stopped(self) -> bool:
        return self._stop_signal is not None or is_canceled()

    def _handle_signal(self, number: int, frame: object) -> None:
        self._stop_signal = number

    @property
    def finished(self) -> bool:
        """Whether the fit has completed all steps, stopped improving, or diverged."""
        return self.step >= self.config.optim.steps or self.diverged or self._has_stalled()

    @property
    def diverged(self) -> bool:
        """Whether the loss diverged too often; the last good state is kept as the result."""
        return self.rollbacks > MAX_ROLLBACKS

    def _advance(self, bar: tqdm) -> None:
        """Run one training step, followed by any logging or evaluation that is due."""
        optim = self.config.optim
        terms = self.train_step()
        if terms is None:
            bar.n = self.step
            return
        self.step += 1
        bar.update()
        if self.step % LOG_INTERVAL_STEPS == 0:
            values = {f"loss/{name}": float(value.detach()) for name, value in terms.items()}
            for group in self.optimizer.param_groups:
                values[f"lr/{group['name']}"] = float(group["lr"])
            self.on_scalars(self.step, values)
        if self.step % optim.evaluate_every == 0 or self.step == optim.steps:
            result = self.evaluate()
            if not self._all_finite(result):
                self._roll_back()
                bar.n = self.step
                return
            if result:
                self.history.append({"step": self.step, **result})
                self.on_scalars(self.step, {f"held_out/{k}": v for k, v in result.items()})
                bar.set_postfix(held_out=f"{result['median']:.2f}px", refresh=False)
            self._last_good_state = self.state()
        interval = min(IMAGE_INTERVAL_STEPS, -(-optim.steps // 2))
        if self.step % interval == 0 and not self.finished:
            self.on_images(self)

    def train_step(self) -> dict[str, Tensor] | None:
        """Run one update and return its loss terms, or None after a rollback or memory error."""
        fraction = self.step / self.config.optim.steps
        try:
            result = self._apply_batch(fraction)
        except Exception as error:
            if not is_out_of_memory(error) or max(self.sampler.counts) == 1:
                raise
            result = None
        if result is None:  # outside the handler, whose traceback keeps the batch alive
            self._halve_batch()
            return None
        batch, residual, terms, finite = result
        self._skipped_updates += ~finite
        if self._should_synchronize() and self._skipped_updates > 0:
            self._roll_back()
            return None
        self.sampler.record_residuals(batch, residual)
        return terms

    def _apply_batch(self, fraction: float) -> tuple[Batch, Residuals, dict[str, Tensor], Tensor]:
        """Sample a batch and update the field, at the given fraction of the fit.

        This is a separate method so that its tensors are freed after an out-of-memory error.

        Returns:
            The batch, its residuals, the loss terms, and whether the update was applied.
        """
        batch, weights = self.sampler.draw(), term_weights(self.config.loss, fraction)
        rate = self.lr_scale * learning_rate(self.step, self.config.optim.steps)
        terms, residual, finite = self.update(batch, weights, rate)
        return batch, residual, terms, finite

    def _should_synchronize(self) -> bool:
        """Return whether to check for skipped updates now, which would stall a GPU."""
        optim, step = self.config.optim, self.step + 1
        intervals = LOG_INTERVAL_STEPS, optim.evaluate_every, optim.steps
        return self.device.type == "cpu" or any(step % interval == 0 for interval in intervals)

    def _make_update(self) -> Update | CapturedUpdate:
        """Create the update function for the current field, as a graph on a CUDA device."""
        update = Update(self.field, self.optimizer)
        return CapturedUpdate(update) if self.device.type == "cuda" else update

    def evaluate(self) -> dict[str, float]:
        """Compute the held-out metrics of the current field; see `evaluate_held_out`."""
        reader = FieldReader(self.field, self.store.frames)
        return evaluate_held_out(reader, self.supervision.held_out)

    def _all_finite(self, result: dict[str, float]) -> bool:
        """Return whether the held-out error and all parameters are finite."""
        finite = [torch.isfinite(parameter).all() for parameter in self.field.parameters()]
        return all(map(math.isfinite, result.values())) and bool(torch.stack(finite).all())

    def state(self) -> dict[str, Any]:
        """Return a copy of the complete training state, as tensors and plain values."""
        return copy.deepcopy(
            {
                "key": self.key,
                "frames_key": self.store.manifest["stages"]["frames"]["key"],
                "config": to_dict(self.config),
                "num_frames": self.store.num_frames,
                "windows": [[span.start, span.stop] for span in self.windows],
                "window": self.window,
                "step": self.step,
                "rate": self.lr_scale,
                "rollbacks": self.rollbacks,
                "history": self.history,
                "field": self.field.state_dict(),
                "optimizer": self.optimizer.state_dict(),
                "sampler": self.sampler.state_dict(),
                "halvings": self.sampler.halvings,
                "finished": self.finished,
            },
        )

    def save(self) -> None:
        """Write the current state and the last good state to the checkpoint.

        Raises:
            OmniError: The checkpoint cannot be written, or another process has locked the run.
        """
        require_lock(self.path.parents[bool(self.window)])  # see `window_path`
        # Without what only resuming needs, a finished fit takes a sixth of the space.
        resuming = (
            {"optimizer": {"state": {}}} if self.finished else {"good": self._last_good_state}
        )
        save_checkpoint(self.path, self.state() | resuming)

    def _resume(self) -> dict[str, Any] | None:
        """Load the checkpoint and return its last good state, or None if it cannot be resumed."""
        if not self.path.is_file():
            return None
        try:
            state = load_checkpoint(self.path)
        except DamagedError:
            log.warning("%s is damaged; restarting the fit", self.path)
            return None
        if state["key"] != self.key:
            log.warning("inputs or settings have changed; restarting the fit")
            return None
        if state["window"] != self.window:
            return None
        good = state.pop("good", state)
        with reject_inconsistent(self.path):
            for part in (good, state):  # validate both, so that a rollback cannot fail later
                self._restore(part)
        return good

    def _restore(self, state: dict[str, Any]) -> None:
        """Load a training state and validate its tensors, which may come from an untrusted file.

        A malformed state raises ValueError, KeyError, TypeError or RuntimeError.
        """
        state = copy.deepcopy(state)
        self.field.load_state_dict(state["field"])
        self.field.validate()
        restore_optimizer(self.optimizer, state["optimizer"])
        self.update = self._make_update()
        self._skipped_updates.zero_()
        self.sampler.load_state_dict(state["sampler"])
        self.step, self.history = state["step"], state["history"]
        self.lr_scale, self.rollbacks = state["rate"], state["rollbacks"]
        self.sampler.halvings = max(self.sampler.halvings, state["halvings"])

    def _roll_back(self) -> None:
        """Return to the last good state with half the learning rate."""
        rollbacks, rate = self.rollbacks + 1, self.lr_scale / 2
        log.warning(
            "the fit diverged at step %d: rolling back and halving the learning rate", self.step
        )
        self._restore(self._last_good_state)
        self.rollbacks, self.lr_scale = rollbacks, rate
        # Otherwise the same batch would be drawn again.
        self.generator.manual_seed(self.config.seed + 1000003 * rollbacks)

    def _halve_batch(self) -> None:
        """Continue with half as many rays per batch."""
        self.sampler.halvings += 1
        self.optimizer.zero_grad(set_to_none=True)
        release_device_memory(self.device)
        log.warning(
            "out of memory at step %d: continuing with %d rays per frame",
            self.step,
            sum(self.sampler.counts),
        )

    def _has_stalled(self) -> bool:
        """Return whether the last `optim.patience` evaluations improved by less than 1%.

        Only evaluations at which every loss had its final weight count, so that each loss and hard
        mining train the bijections before the fit can stop.
        """
        means, count = [entry["mean"] for entry in self.history], self.config.optim.patience
        if not 0 < count < len(means):
            return False
        loss, fraction = self.config.loss, self.history[-count]["step"] / self.config.optim.steps
        is_ramped = term_weights(loss, fraction) == term_weights(loss, 1.0)
        return is_ramped and min(means[-count:]) > 0.99 * min(means[:-count])

    def _make_field(self) -> Field:
        """Initialize the field, or load that of the checkpoint, which defines its shape."""
        config, store, device = self.config, self.store, self.device
        if state := read_window(self.path, self.key, self.window):
            field = load_field(self.path, store.num_frames, store.size, device, state)[0]
            return field.requires_grad_()
        objects, tracks = (
            store.objects if config.objects.cutouts else None,
            self.supervision.training,
        )
        field, self.sampler.depth_maps = initialize_field(
            store.frames, objects, tracks, config, device
        )
        return field
