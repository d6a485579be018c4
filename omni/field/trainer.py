"""The optimisation loop and nothing else. Progress is reported through two callbacks."""

import copy
import logging
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from tqdm import tqdm

from omni.config import Config
from omni.config.merging import to_dict
from omni.errors import DamagedError
from omni.field.checkpoint import is_count, load_checkpoint, restore_optimizer, save_checkpoint
from omni.field.held_out import LARGEST_IN_FRONT, MEASURES, evaluate_held_out, has_failed
from omni.field.model.field import Field
from omni.field.model.rendering import FAR, NEAR
from omni.field.motion_layers import find_layers
from omni.field.objective import Objective
from omni.field.optimizer import make_optimizer
from omni.field.sampling import Batch, CorrespondenceSampler, LongTracks
from omni.field.schedules import learning_rate
from omni.field.update import CapturedUpdate, Update, term_weights
from omni.preprocess.global_motion import estimate_global_motion
from omni.runtime.hashing import digest
from omni.runtime.memory import is_out_of_memory
from omni.runtime.progress import progress_bar
from omni.runtime.signals import Interrupted, handle_stop_signals
from omni.storage.lock import require_lock
from omni.storage.store import Store

__all__ = ["Trainer", "read_fit_progress", "has_same_frames", "is_same_fit"]

log = logging.getLogger(__name__)

NUM_HELD_OUT = 8192
"""Held-out correspondences that each evaluation measures."""

MAX_ROLLBACKS = 3
"""The fit ends when it would have to roll back once more."""

LOG_INTERVAL_STEPS, IMAGE_EVERY = 50, 1000
"""Steps between summaries of scalars, and of images."""

RESTART_AT = 0.2
"""Share of the steps after which a failed fit is started anew, once."""


_NOT_OF_THE_FIT = ("data", "flow", "descriptors", "tracking", "output", "device", "threads")
"""Settings that a fit does not depend on, but through what is in the store."""


def fit_key(store: Store, config: Config, imported: str = "") -> str:
    """Hash the inputs and settings that determine the result of a fit.

    Args:
        store: Finished preprocessing.
        config: Settings of the run.
        imported: Hash of imported tracks and pins that supervise the fit; empty if there are none.
    """
    settings = {k: v for k, v in to_dict(config).items() if k not in _NOT_OF_THE_FIT}
    del settings["optim"]["checkpoint_seconds"]
    stages = store.manifest["stages"]
    supervision = stages.get("chained", stages["evidence"])["key"]
    return digest(settings, config.flow.cycle_threshold, supervision, imported)


def is_same_fit(state: dict[str, Any], store: Store, config: Config, imported: str = "") -> bool:
    """Return whether an untrusted checkpoint belongs to the fit of these inputs and settings."""
    key = state.get("key")
    return isinstance(key, str) and key == fit_key(store, config, imported)


def has_same_frames(state: dict[str, Any], store: Store) -> bool:
    """Return False if an untrusted checkpoint names other frames than those of the store."""
    key = state.get("frames_key")
    return not isinstance(key, str) or key == store.manifest["stages"]["frames"]["key"]


def read_fit_progress(
    checkpoint: Path, store: Store, config: Config, imported: str = ""
) -> tuple[int, bool]:
    """Step that the fit of these inputs and settings has reached, and whether it is finished."""
    if not checkpoint.is_file():
        return 0, False
    try:
        state = load_checkpoint(checkpoint)
    except DamagedError:
        return 0, False
    step, finished = state.get("step"), state.get("finished")
    if is_count(step) and type(finished) is bool and is_same_fit(state, store, config, imported):
        return step, finished
    return 0, False


class Trainer:
    """Fits one `Field` to one store.

    Args:
        store: finished preprocessing.
        config: every setting.
        checkpoint: file to continue from and to save to.
        device: where the model and the correspondences live.
        tracks: supervision beyond the longest stored flow; None without.
        imported: hash of another tracker's tracks that supervise the fit; empty without.

    Attributes:
        on_scalars: called with (step, name to value) every LOG_EVERY steps.
        on_images: called with the trainer every IMAGE_EVERY steps and at the end.
    """

    def __init__(
        self,
        store: Store,
        config: Config,
        checkpoint: Path,
        device: torch.device,
        tracks: LongTracks | None = None,
        imported: str = "",
    ):
        self.store, self.config, self.device = store, config, device
        self.path, self.tracks = checkpoint, tracks
        self.on_scalars: Callable[[int, dict[str, float]], None] = lambda step, values: None
        self.on_images: Callable[[Trainer], None] = lambda trainer: None
        self.imported = imported
        self.generator = torch.Generator(device).manual_seed(config.seed)
        self.field = self._new_field(config.seed)
        # In a long video this takes minutes, and a checkpoint would replace all that it finds.
        if not read_fit_progress(checkpoint, store, config, imported)[0]:
            self._initialise()
        self.sampler = CorrespondenceSampler(
            store,
            config.sampling,
            config.flow.cycle_threshold,
            device,
            self.generator,
            tracks,
        )
        self.optimizer = make_optimizer(self.field, config.optim)
        self.step, self.rate, self.rollbacks, self.restarts = 0, 1.0, 0, 0
        self.history: list[dict[str, float]] = []
        self.objective = Objective(config, self.sampler, store.size, store.num_frames)
        self.update, self._left_out = self._new_update(), torch.zeros((), device=device)
        self.held_out = self.sampler.held_out(NUM_HELD_OUT, seed=config.seed)
        self._stop_signal: int | None = None

    def run(self) -> None:
        """Train to the end, continuing a checkpoint of the same fit if there is one.

        Raises:
            Interrupted: on a stop signal, after saving.
            OmniError: the checkpoint cannot be written, or another process has taken the run over.
        """
        self._last_good_state = self._resume() or self.state()
        if self.finished:
            return
        saved, last = time.monotonic(), self.config.optim.steps
        with (
            handle_stop_signals(self._note_signal),
            progress_bar("fit", last, self.step, "steps") as bar,
        ):
            while not self.finished and not self._is_stopped():
                self._advance(bar)
                if time.monotonic() - saved > self.config.optim.checkpoint_seconds:
                    self.save()
                    saved = time.monotonic()
            self.save()
        if self._stop_signal is not None:
            raise Interrupted(self._stop_signal)
        self.on_images(self)

    def _is_stopped(self) -> bool:
        return self._stop_signal is not None

    def _note_signal(self, number: int, frame: object) -> None:
        self._stop_signal = number

    @property
    def finished(self) -> bool:
        """Whether the fit is over: out of steps, no more progress, or too many roll-backs."""
        return self.step >= self.config.optim.steps or self.diverged or self._stalled()

    @property
    def diverged(self) -> bool:
        """Whether the loss diverged too often; the last good state is kept as the result."""
        return self.rollbacks > MAX_ROLLBACKS

    def _advance(self, bar: tqdm) -> None:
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
            self.history.append({"step": self.step, **result})
            self.on_scalars(self.step, {f"held_out/{k}": v for k, v in result.items()})
            bar.set_postfix(held_out=f"{result['median']:.2f}px", refresh=False)
            if self._needs_restart(result):
                self._restart(result)
                bar.n = self.step
            self._last_good_state = self.state()
        if self.step % IMAGE_EVERY == 0 and not self.finished:
            self.on_images(self)

    def train_step(self) -> dict[str, Tensor] | None:
        """One update; the loss terms by name, or None where it had to be rolled back."""
        fraction = self.step / self.config.optim.steps
        try:
            done = self._apply_batch(fraction)
        except Exception as error:
            if not is_out_of_memory(error) or self.sampler.batch_pairs == 1:
                raise
            done = None
        if done is None:  # outside the handler: the error would hold on to the memory
            self._halve()
            return None
        batch, residual, terms, finite = done
        self._left_out += ~finite
        if self._waits_for_the_device() and self._left_out > 0:
            self._roll_back()
            return None
        self.sampler.report(batch, residual)
        return terms

    def _apply_batch(self, fraction: float) -> tuple[Batch, Tensor, dict[str, Tensor], Tensor]:
        """Update by one batch; the batch, its residuals `(K, N)`, loss terms, and whether it was.

        On its own, so that nothing of a batch too large for the memory outlives the failure.
        """
        config, batch = self.config, self.sampler.draw(fraction)
        shape = *batch.visible.shape, config.render.samples
        jitter = torch.rand(shape, generator=self.generator, device=self.device).sub(0.5)
        weights = term_weights(config.loss, fraction)
        rate = self.rate * learning_rate(config.optim, self.step)
        terms, residual, finite = self.update(batch, jitter, weights, rate)
        return batch, residual, terms, finite

    def _waits_for_the_device(self) -> bool:
        """Whether the host looks at results after this step: always where that costs nothing."""
        optim, step = self.config.optim, self.step + 1
        cadences = LOG_INTERVAL_STEPS, optim.evaluate_every, optim.steps
        return self.device.type == "cpu" or any(step % cadence == 0 for cadence in cadences)

    def _new_update(self) -> Update | CapturedUpdate:
        """How batches are applied to the present field."""
        clip = self.config.optim.clip or float("inf")
        update = Update(self.field, self.optimizer, self.objective, clip)
        return CapturedUpdate(update) if self.device.type == "cuda" else update

    def evaluate(self) -> dict[str, float]:
        """See `evaluate_held_out`."""
        margin = self.config.render.occlusion_margin
        return evaluate_held_out(self.field, self.held_out, self.store.size, margin)

    def _needs_restart(self, result: dict[str, float]) -> bool:
        """Whether the fit, while it is early, shows that it needs another start."""
        optim = self.config.optim
        early = self.step <= RESTART_AT * optim.steps < self.step + optim.evaluate_every
        # Without layers, depth order and long gaps are learned later than this test is made.
        layered = self.field.surface is not None
        return layered and early and has_failed(result) and self.restarts == 0

    def _restart(self, result: dict[str, float]) -> None:
        """Start from other weights, and from the opposite depths if their order is inverted."""
        log.warning(
            "step %d: %.0f %% of the held-out points lie far off, %.0f %% of the hidden ones in "
            "front: starting the fit anew",
            self.step,
            100 * result["outliers"],
            100 * result["in_front"],
        )
        self.restarts, self.step, self.history = 1, 0, []
        self.field = self._new_field(self.config.seed + 1000003)
        self._initialise()
        if self.field.surface is not None and result["in_front"] > LARGEST_IN_FRONT:
            with torch.no_grad():
                self.field.surface.depth.neg_().add_(NEAR + FAR)
                if self.field.planes is not None:  # every layer keeps its motion
                    self.field.planes.values.copy_(self.field.planes.values.flip(1))
        self.optimizer = make_optimizer(self.field, self.config.optim)
        self.update = self._new_update()
        self.sampler.residual.fill_(1)

    def _all_finite(self, result: dict[str, float]) -> bool:
        """Whether an evaluation and every parameter are finite, as a result must be."""
        finite = [torch.isfinite(parameter).all() for parameter in self.field.parameters()]
        return math.isfinite(result["mean"]) and bool(torch.stack(finite).all())

    def state(self) -> dict[str, Any]:
        """Everything that determines the rest of the fit, as tensors and plain values.

        What is never fitted is not copied: the surface map of a long video has hundreds of MB.
        """
        field = self.field.state_dict()
        fixed = [name for name, value in self.field.named_parameters() if not value.requires_grad]
        return copy.deepcopy(
            {
                "key": fit_key(self.store, self.config, self.imported),
                "frames_key": self.store.manifest["stages"]["frames"]["key"],
                "config": to_dict(self.config),
                "num_frames": self.store.num_frames,
                "step": self.step,
                "rate": self.rate,
                "rollbacks": self.rollbacks,
                "restarts": self.restarts,
                "history": self.history,
                "field": field,
                "optimizer": self.optimizer.state_dict(),
                "sampler": self.sampler.state_dict(),
                "halvings": self.sampler.halvings,
                "finished": self.finished,
            },
            {id(field[name]): field[name] for name in fixed},
        )

    def save(self) -> None:
        """Write the checkpoint, with the state that a roll-back would return to.

        Raises:
            OmniError: it cannot be written, or another process has taken the run over.
        """
        require_lock(self.path.parent)
        save_checkpoint(self.path, {**self.state(), "good": self._last_good_state})

    def _resume(self) -> dict[str, Any] | None:
        """Continue a checkpoint of the same fit; returns the last good state stored with it."""
        if not self.path.is_file():
            return None
        try:
            state = load_checkpoint(self.path)
        except DamagedError as error:
            log.warning("%s; starting the fit anew", error)
            return None
        if not is_same_fit(state, self.store, self.config, self.imported):
            log.warning("inputs or settings of the fit changed: starting it anew")
            return None
        try:
            good = state.pop("good", state)
            for part in (good, state):  # both, so that a roll-back cannot fail later
                self._restore(part)
            return good
        except Exception as error:  # a crafted state can fail anywhere in its readers
            if is_out_of_memory(error):
                raise
            raise DamagedError(
                f"{self.path} does not fit itself: delete it and run again"
            ) from None

    def _restore(self, state: dict[str, Any]) -> None:
        """Return to a `state`, which may come from an untrusted file.

        Raises:
            ValueError, KeyError, TypeError, RuntimeError: its parts are not what they should be.
        """
        state = copy.deepcopy(state)
        counts = "step", "rollbacks", "restarts", "halvings"
        rate, history = state["rate"], state["history"]
        if not all(is_count(state[name]) for name in counts):
            raise ValueError("a count is none")
        if type(rate) is not float or not 0 < rate <= 1:
            raise ValueError("the rate is out of range")
        if type(history) is not list or any(
            type(entry[name]) not in (int, float)
            for entry in history
            for name in ("step", *MEASURES)
        ):
            raise ValueError("the history is none")
        self.field.load_state_dict(state["field"])
        restore_optimizer(self.optimizer, state["optimizer"])
        self.update = self._new_update()
        self._left_out.zero_()
        self.sampler.load_state_dict(state["sampler"])
        self.step, self.history = state["step"], history
        self.rate, self.rollbacks, self.restarts = rate, state["rollbacks"], state["restarts"]
        self.sampler.halvings = max(self.sampler.halvings, state["halvings"])

    def _roll_back(self) -> None:
        """Return to the last good state with half the learning rate."""
        rollbacks, rate = self.rollbacks + 1, self.rate / 2
        log.warning("not finite at step %d: back to the last good state", self.step)
        self._restore(self._last_good_state)
        self.rollbacks, self.rate = rollbacks, rate
        # Otherwise the same batch would be drawn again.
        self.generator.manual_seed(self.config.seed + 1000003 * rollbacks)

    def _halve(self) -> None:
        """Continue with half as many pairs per batch."""
        self.sampler.halvings += 1
        self.optimizer.zero_grad(set_to_none=True)
        if self.device.type == "cuda":
            torch.cuda.empty_cache()
        log.warning(
            "out of memory at step %d: continuing with batches of %d pairs",
            self.step,
            self.sampler.batch_pairs,
        )

    def _stalled(self) -> bool:
        """Return whether the last `optim.patience` evaluations improved by less than 1%."""
        means, count = [entry["mean"] for entry in self.history], self.config.optim.patience
        return 0 < count < len(means) and min(means[-count:]) > 0.99 * min(means[:-count])

    def _new_field(self, seed: int) -> Field:
        """Random weights."""
        config = self.config
        torch.manual_seed(seed)
        field = Field(self.store.num_frames, config.model, config.render, self.device)
        return field.to(self.device)

    @torch.no_grad()
    def _initialise(self) -> None:
        """Initialize the global motion and, if the field has a layer map, the motion layers."""
        config, store, field = self.config, self.store, self.field
        motion = estimate_global_motion(store, config.flow.cycle_threshold)
        field.motion.matrices.copy_(torch.from_numpy(motion))
        if field.surface is not None and field.planes is not None and self.tracks is not None:
            planes, cells = config.model.planes, config.model.surface
            maps, shown = find_layers(store, motion, self.tracks, planes, cells)
            field.planes.start_from(torch.from_numpy(maps))
            # In place: the maps of a minute of video take a fifth of a gigabyte.
            indices = field.surface.depth.copy_(torch.from_numpy(shown))
            indices.add_(0.5).mul_(FAR - NEAR).div_(planes)
