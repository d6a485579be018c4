"""The training loop of every phase of a fit, with checkpoints and recovery from failures.

A divergence returns to the last good state with half the learning rate. A lack of memory halves the
batch. On a CUDA device, each update runs as a graph.
"""

import copy
import logging
import math
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from tqdm import tqdm

from omni.config import OptimConfig
from omni.errors import DamagedError
from omni.field.checkpoint import (
    load_checkpoint,
    reject_inconsistent,
    restore_optimizer,
    save_checkpoint,
)
from omni.field.training.sampling import Sampler
from omni.field.training.schedules import learning_rate
from omni.field.training.update import CapturedUpdate, Update, UpdateResult
from omni.runtime.device import release_device_memory
from omni.runtime.memory import is_out_of_memory
from omni.runtime.progress import progress_bar
from omni.runtime.signals import Interrupted, handle_stop_signals
from omni.runtime.tasks import is_canceled, raise_if_canceled
from omni.storage.lock import require_lock

__all__ = ["MAX_ROLLBACKS", "CheckpointFile", "TrainingLoop"]

log = logging.getLogger(__name__)

MAX_ROLLBACKS = 3
"""Number of rollbacks after which another divergence ends the training."""

LOG_INTERVAL_STEPS = 10
"""Steps between scalar summaries."""


class CheckpointFile(NamedTuple):
    """Where a loop saves its state.

    Attributes:
        path: File to resume from and save to.
        header: Plain values that are saved with the state. A file is only resumed if its `key` and
            its `window` are the same.
        run: Folder whose lock this process must not have lost.
    """

    path: Path
    header: dict[str, Any]
    run: Path


class TrainingLoop[SamplerType: Sampler]:
    """Minimizes a loss over the batches of a sampler.

    Args:
        title: Name of the phase in progress bars and messages.
        steps: Number of steps.
        model: Module whose state is saved.
        sampler: Source of the batches, on the device of the model.
        update: Optimization step.
        schedule: Function that gives the scalar inputs of the loss at a fraction of the steps.
        optim: Intervals of the evaluations and the checkpoints, and whether to use graphs.
        checkpoint: File of the state. Without one, an interrupted loop starts again.

    Attributes:
        on_scalars: Called with the step and a dict of scalars every `LOG_INTERVAL_STEPS` steps.
        step: Number of completed steps.
        lr_scale: Factor on all learning rates, which each rollback halves.
        rollbacks: Number of times that the loss has diverged.
        history: Results of `evaluate`, each with its step.
    """

    def __init__(
        self,
        title: str,
        steps: int,
        model: nn.Module,
        sampler: SamplerType,
        update: Update,
        schedule: Callable[[float], Mapping[str, float]],
        optim: OptimConfig,
        checkpoint: CheckpointFile | None = None,
    ):
        self.title = title
        self.steps = steps
        self.model = model
        self.sampler = sampler
        self.schedule = schedule
        self.optim = optim
        self.checkpoint = checkpoint
        self.optimizer = update.optimizer
        self.device = sampler.generator.device
        self.on_scalars: Callable[[int, dict[str, float]], None] = lambda step, values: None

        self.step = 0
        self.lr_scale = 1.0
        self.rollbacks = 0
        self.history: list[dict[str, float]] = []

        self._eager_update = update
        self.update = self._make_update()
        self._skipped_updates = torch.zeros((), device=self.device)
        self._saved_at = time.monotonic()
        self._stop_signal: int | None = None

    def run(self) -> None:
        """Train until `finished`, resuming from a matching checkpoint if there is one.

        Raises:
            Interrupted: A stop signal was received. The checkpoint is saved first.
            CancelledError: Another thread or process received a stop signal. The checkpoint is
                saved first.
            OmniError: The checkpoint cannot be written, or another process has locked the run.
        """
        self._last_good_state = self._resume() or self.state()
        if self.finished:
            return

        if self.step == 0:
            self._show()
        with (
            handle_stop_signals(self._handle_signal),
            progress_bar(self.title, self.steps, self.step, "steps") as bar,
        ):
            while not self.finished and not self._is_stopped():
                self._advance(bar)
                if time.monotonic() - self._saved_at > self.optim.checkpoint_seconds:
                    self.save()
            self.save()

        if self._stop_signal is not None:
            raise Interrupted(self._stop_signal)
        raise_if_canceled()
        self._show()

    @property
    def finished(self) -> bool:
        """Whether all steps are complete, or the loss has diverged."""
        return self.step >= self.steps or self.diverged

    @property
    def diverged(self) -> bool:
        """Whether the loss diverged too often; the last good state is kept as the result."""
        return self.rollbacks > MAX_ROLLBACKS

    @property
    def _evaluation_interval(self) -> int:
        """Steps between evaluations. It takes two to tell whether the error still falls."""
        return min(self.optim.evaluate_every, (self.steps + 1) // 2)

    def evaluate(self) -> dict[str, float]:
        """Return metrics of the current model, which include `median` if there are any."""
        return {}

    def _show(self) -> None:
        """Present the model to the user, before the first step and after the last."""

    def _is_stopped(self) -> bool:
        return self._stop_signal is not None or is_canceled()

    def _handle_signal(self, number: int, frame: object) -> None:
        self._stop_signal = number

    def _advance(self, bar: tqdm) -> bool:
        """Run one step with any logging or evaluation that is due; return whether it was kept."""
        terms = self.train_step()
        if terms is None:
            bar.n = self.step
            return False

        self.step += 1
        bar.update()
        if self.step % LOG_INTERVAL_STEPS == 0:
            self._report_scalars(terms)

        if self.step % self._evaluation_interval == 0 or self.step == self.steps:
            metrics = self.evaluate()
            if not self._all_finite(metrics):
                self._roll_back()
                bar.n = self.step
                return False
            if metrics:
                self._record_metrics(metrics, bar)
            self._last_good_state = self.state()
        return True

    def _report_scalars(self, terms: dict[str, Tensor]) -> None:
        """Pass the loss terms and the learning rates to `on_scalars`."""
        scalars = {f"loss/{name}": float(value) for name, value in terms.items()}
        for group in self.optimizer.param_groups:
            scalars[f"lr/{group['name']}"] = float(group["lr"])
        self.on_scalars(self.step, scalars)

    def _record_metrics(self, metrics: dict[str, float], bar: tqdm) -> None:
        """Add an evaluation to the history, and show it in the summaries and the progress bar."""
        self.history.append({"step": self.step, **metrics})
        self._report_metrics(metrics)
        bar.set_postfix(held_out=f"{metrics['median']:.2f}px", refresh=False)

    def _report_metrics(self, metrics: dict[str, float]) -> None:
        self.on_scalars(self.step, {f"validation/{name}": value for name, value in metrics.items()})

    def train_step(self) -> dict[str, Tensor] | None:
        """Run one update and return its loss terms, or None after a rollback or memory error."""
        fraction = self.step / self.steps
        try:
            outcome = self._apply_batch(fraction)
        except Exception as error:
            if not is_out_of_memory(error) or max(self.sampler.counts) == 1:
                raise
            outcome = None
        if outcome is None:  # outside the handler, whose traceback keeps the batch alive
            self._halve_batch()
            return None

        batch, result = outcome
        self._skipped_updates += ~result.is_finite
        if self._should_synchronize() and self._skipped_updates > 0:
            self._roll_back()
            return None
        self.sampler.record_residuals(batch, result.residuals)
        return result.terms

    def _apply_batch(self, fraction: float) -> tuple[Any, UpdateResult]:
        """Draw a batch, and return it with the results of its update.

        This is a separate method so that its tensors are freed after an out-of-memory error.
        """
        batch = self.sampler.draw(fraction)
        rate = self.lr_scale * learning_rate(self.step, self.steps)
        return batch, self.update(batch, self.schedule(fraction), rate)

    def _should_synchronize(self) -> bool:
        """Return whether to check for skipped updates now, which would stall a GPU."""
        intervals = LOG_INTERVAL_STEPS, self._evaluation_interval, self.steps
        is_report_due = any((self.step + 1) % interval == 0 for interval in intervals)
        return self.device.type == "cpu" or is_report_due

    def _make_update(self) -> Update | CapturedUpdate:
        """Return the update function for the current optimizer state."""
        if self.device.type == "cuda" and self.optim.cuda_graphs:
            return CapturedUpdate(self._eager_update)
        return self._eager_update

    def _all_finite(self, metrics: dict[str, float]) -> bool:
        """Return whether the metrics and all parameters are finite."""
        finite = [torch.isfinite(parameter).all() for parameter in self.model.parameters()]
        return all(map(math.isfinite, metrics.values())) and bool(torch.stack(finite).all())

    def state(self) -> dict[str, Any]:
        """Return a copy of the complete training state, as tensors and plain values."""
        header = self.checkpoint.header if self.checkpoint else {}
        moments = self.optimizer.state_dict()["state"]
        return copy.deepcopy(
            {
                **header,
                "step": self.step,
                "rate": self.lr_scale,
                "rollbacks": self.rollbacks,
                "history": self.history,
                "field": self.model.state_dict(),
                "optimizer": {str(index): entry for index, entry in moments.items()},
                "sampler": self.sampler.state_dict(),
                "halvings": self.sampler.halvings,
                "finished": self.finished,
            },
        )

    def save(self) -> None:
        """Write the current state and the last good state to the checkpoint, if there is one.

        Raises:
            OmniError: The checkpoint cannot be written, or another process has locked the run.
        """
        if self.checkpoint is None:
            return

        require_lock(self.checkpoint.run)
        extra_entries = self._conclude() if self.finished else {"good": self._last_good_state}
        save_checkpoint(self.checkpoint.path, self.state() | extra_entries)
        self._saved_at = time.monotonic()

    def _conclude(self) -> dict[str, Any]:
        """Return the entries in which the checkpoint of a finished loop differs from its state."""
        # Without the optimizer and the last good state, the file takes a sixth of the space.
        return {"optimizer": {}}

    def _resume(self) -> dict[str, Any] | None:
        """Load the checkpoint and return its last good state, or None if it cannot be resumed."""
        if self.checkpoint is None or not self.checkpoint.path.is_file():
            return None
        path, header, _ = self.checkpoint
        try:
            state = load_checkpoint(path)
        except DamagedError:
            log.warning("%s is damaged; restarting the %s of its window", path, self.title)
            return None

        if state["key"] != header["key"]:
            log.warning("code, inputs or settings have changed; restarting the %s", self.title)
            return None
        if state["window"] != header["window"]:
            return None

        last_good = state.pop("good", state)  # a finished loop saves none
        with reject_inconsistent(path):
            for part in (last_good, state):  # validate both, so that a rollback cannot fail later
                self._restore(part)
        if not self.finished:
            log.info("resuming the %s at step %d of %d", self.title, self.step, self.steps)
        return last_good

    def _restore(self, state: dict[str, Any]) -> None:
        """Load a training state and validate its tensors, which may come from an untrusted file.

        A malformed state raises ValueError, KeyError, TypeError or RuntimeError.
        """
        state = copy.deepcopy(state)
        self.model.load_state_dict(state["field"])
        restore_optimizer(self.optimizer, state["optimizer"])
        self.update = self._make_update()
        self._skipped_updates.zero_()
        self.sampler.load_state_dict(state["sampler"])

        self.step = state["step"]
        self.history = state["history"]
        self.lr_scale = state["rate"]
        self.rollbacks = state["rollbacks"]
        self.sampler.halvings = max(self.sampler.halvings, state["halvings"])

    def _roll_back(self) -> None:
        """Return to the last good state with half the learning rate."""
        message = "the %s diverged at step %d: rolling back and halving the learning rate"
        log.warning(message, self.title, self.step)

        # Restoring resets these two values, but repeated rollbacks must accumulate.
        rollbacks = self.rollbacks + 1
        lr_scale = self.lr_scale / 2
        self._restore(self._last_good_state)
        self.rollbacks = rollbacks
        self.lr_scale = lr_scale
        self.sampler.reseed(rollbacks)  # otherwise the same batch would be drawn again

    def _halve_batch(self) -> None:
        """Continue with half as many rays per batch."""
        self.sampler.halvings += 1
        self.optimizer.zero_grad(set_to_none=True)
        release_device_memory(self.device)
        message = "out of memory at step %d of the %s: continuing with %d rays per frame"
        log.warning(message, self.step, self.title, sum(self.sampler.counts))
