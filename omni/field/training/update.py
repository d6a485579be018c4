"""One optimization step, run eagerly or as a CUDA graph.

A step consists of thousands of small operations, so kernel launches dominate its time on a GPU.
Capturing them in a CUDA graph removes that overhead.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from typing import Any, NamedTuple

import torch
from torch import Tensor

from omni.errors import short_reason
from omni.runtime.memory import is_out_of_memory
from omni.runtime.threads import count_cores, torch_threads

__all__ = ["CapturedUpdate", "Loss", "Update", "UpdateResult"]

log = logging.getLogger(__name__)

WARMUP_STEPS = 3
"""Updates before a capture, during which libraries allocate their buffers."""

LOSS_RTOL = 1e-3
"""Allowed relative difference between eager and captured losses. GPU sums are nondeterministic."""

PARAMETER_RTOL = 0.1
"""Allowed relative difference between eager and captured parameter changes.

It is large because Adam amplifies rounding errors in gradients that are close to zero.
"""

Loss = Callable[[Any, Mapping[str, Any]], tuple[Tensor, dict[str, Tensor], Any]]
"""Function of a batch and of scheduled scalars, which are floats or tensors. It returns the loss to
minimize, the terms to log, and the residuals for hard mining. A batch is a dataclass of tensors."""


class UpdateResult(NamedTuple):
    """The outputs of one optimization step.

    Attributes:
        terms: Scalar loss terms by name, including their weighted sum `total`.
        residuals: Errors of the batch, for hard mining.
        is_finite: Boolean scalar; false if the loss or a gradient is not finite. The step then
            changes no parameter.
    """

    terms: dict[str, Tensor]
    residuals: Any
    is_finite: Tensor


class _SavedParameter(NamedTuple):
    """Copies of a parameter's value and of its optimizer state."""

    value: Tensor
    moments: dict[str, Tensor]


Snapshot = dict[Tensor, _SavedParameter]
"""The saved state of each parameter."""


class Update:
    """An optimization step in eager mode.

    Args:
        loss: Loss of a batch.
        optimizer: Fused Adam optimizer; see `make_adam`.
        project: Function that returns the parameters to their valid range after each step.
    """

    def __init__(
        self,
        loss: Loss,
        optimizer: torch.optim.Optimizer,
        project: Callable[[], None] | None = None,
    ):
        self.loss = loss
        self.optimizer = optimizer
        self.project = project
        self.parameters = [p for group in optimizer.param_groups for p in group["params"]]

    def __call__(self, batch: Any, scalars: Mapping[str, float], rate: float) -> UpdateResult:
        """Update the parameters, unless the loss or a gradient is not finite.

        Args:
            batch: Rays of every frame.
            scalars: Scheduled inputs of the loss, such as the weights of its terms.
            rate: Learning rate multiplier.
        """
        result = self.compute_gradients(batch, scalars)
        self.set_rate(rate)
        self.apply(result.is_finite)
        return result

    @torch.enable_grad()
    def compute_gradients(self, batch: Any, scalars: Mapping[str, float | Tensor]) -> UpdateResult:
        """Run the forward and backward pass, without changing the parameters."""
        self.optimizer.zero_grad(set_to_none=True)
        loss, terms, residuals = self.loss(batch, scalars)
        loss.backward()

        # A single element that is not finite shows in the sum of its gradient.
        sums = [p.grad.sum() for p in self.parameters if p.grad is not None]
        is_finite = torch.stack([loss.detach(), *sums]).isfinite().all()
        detached_terms = {name: value.detach() for name, value in terms.items()}
        return UpdateResult(detached_terms, residuals, is_finite)

    def set_rate(self, rate: float) -> None:
        """Set each learning rate to `rate` times its base value, in place if it is a tensor."""
        for group in self.optimizer.param_groups:
            if isinstance(group["lr"], Tensor):
                group["lr"].fill_(group["base"] * rate)
            else:
                group["lr"] = group["base"] * rate

    def apply(self, is_finite: Tensor) -> None:
        """Step the optimizer, unless the boolean tensor `is_finite` is false."""
        # Skip the step without synchronizing, as `torch.amp.GradScaler` does.
        vars(self.optimizer)["found_inf"] = (~is_finite).float()
        # An Adam step has no sums, so its rounding does not depend on the threads.
        with torch_threads(count_cores()):
            self.optimizer.step()
        if self.project:
            self.project()


class CapturedUpdate:
    """An `Update` that runs as a CUDA graph, recaptured whenever the batch shape changes.

    If the capture fails or the graph gives different results, it logs this and falls back to eager
    mode.

    Args:
        update: Eager update with a capturable optimizer.
    """

    def __init__(self, update: Update):
        self.update = update
        self._device = update.parameters[0].device
        self._graph: torch.cuda.CUDAGraph | None = None
        self.capture_failed = False

    def __call__(self, batch: Any, scalars: Mapping[str, float], rate: float) -> UpdateResult:
        """Update the parameters like `Update`. The next call overwrites the returned tensors."""
        with torch.cuda.device(self._device):  # streams and graphs use the current device
            if self.capture_failed:
                return self.update(batch, scalars, rate)
            if self._graph is None or _list_shapes(self._batch) != _list_shapes(batch):
                self._graph = None  # free its memory before capturing again
                if not self._capture_and_verify(batch, scalars):
                    self._graph = None
                    self.capture_failed = True
                    return self.update(batch, scalars, rate)
            return self._replay(batch, scalars, rate)

    def _replay(self, batch: Any, scalars: Mapping[str, float], rate: float) -> UpdateResult:
        """Copy the inputs into the graph's static tensors and replay it."""
        assert self._graph is not None
        for name, value in vars(batch).items():
            getattr(self._batch, name).copy_(value)
        for name, scalar in scalars.items():
            self._scalars[name].fill_(scalar)
        self.update.set_rate(rate)
        self._graph.replay()
        return self._result

    def _capture_and_verify(self, batch: Any, scalars: Mapping[str, float]) -> bool:
        """Capture the graph, and return whether two replays match two eager updates.

        The parameters and the optimizer are restored afterward. The check uses the full learning
        rate, because steps during the warm-up are too small to reveal a broken graph.
        """
        before = self._take_snapshot()
        try:
            # A graph keeps its memory, so eager updates after it would need twice as much.
            eager_loss, eager_deltas = self._update_twice(self.update, before, batch, scalars)
            self._capture(batch, scalars)
            graph_loss, graph_deltas = self._update_twice(self._replay, before, batch, scalars)
        except RuntimeError as error:  # some operation does not support capture
            torch.cuda.synchronize()
            if is_out_of_memory(error):  # the loop retries with a smaller batch
                raise
            log.warning(
                "CUDA graph capture failed (%s); using eager mode. If CUDA errors follow, repeat "
                "the command with --set optim.cuda_graphs=false",
                short_reason(error),
            )
            return False
        finally:
            self._restore_snapshot(before)

        losses_match = abs(graph_loss - eager_loss) <= LOSS_RTOL * abs(eager_loss)
        parameters_match = all(
            bool((eager - graph).norm() <= PARAMETER_RTOL * eager.norm())
            for eager, graph in zip(eager_deltas, graph_deltas, strict=True)
        )
        if losses_match and parameters_match:
            return True

        verdict = "match" if parameters_match else "differ"
        message = "CUDA graph is inaccurate (loss %g vs. %g, parameters %s); using eager mode"
        log.warning(message, eager_loss, graph_loss, verdict)
        return False

    def _update_twice(
        self,
        update: Callable[..., UpdateResult],
        start: Snapshot,
        batch: Any,
        scalars: Mapping[str, float],
    ) -> tuple[float, list[Tensor]]:
        """Run two updates from a snapshot, and return the second loss and the parameter changes."""
        self._restore_snapshot(start)
        update(batch, scalars, rate=1.0)
        loss = float(update(batch, scalars, rate=1.0).terms["total"])
        return loss, self._compute_deltas(start)

    def _capture(self, batch: Any, scalars: Mapping[str, float]) -> None:
        """Allocate static inputs, warm up on a side stream, and capture one update."""
        optimizer = self.update.optimizer
        device = self._device
        self._batch = replace(batch, **{name: value.clone() for name, value in vars(batch).items()})
        self._scalars = {name: torch.tensor(float(v), device=device) for name, v in scalars.items()}
        for group in optimizer.param_groups:
            group["lr"] = torch.tensor(float(group["base"]), device=device)

        stream = _get_capture_stream(device)
        stream.wait_stream(torch.cuda.current_stream())
        # This block also restores the current stream, which a failed capture may not.
        with torch.cuda.stream(stream):
            for _ in range(WARMUP_STEPS):
                is_finite = self.update.compute_gradients(self._batch, self._scalars).is_finite
                self.update.apply(is_finite)
            optimizer.zero_grad(set_to_none=True)

            graph = torch.cuda.CUDAGraph()
            with torch.cuda.graph(graph, stream=stream):
                self._result = self.update.compute_gradients(self._batch, self._scalars)
                self.update.apply(self._result.is_finite)
        torch.cuda.current_stream().wait_stream(stream)
        self._graph = graph

    def _take_snapshot(self) -> Snapshot:
        """Copy all parameters and their optimizer state, which is empty before the first update."""
        state = self.update.optimizer.state
        snapshot: Snapshot = {}
        for parameter in self.update.parameters:
            # `state[parameter]` would create entries for parameters without gradients.
            moments = {name: moment.clone() for name, moment in state.get(parameter, {}).items()}
            snapshot[parameter] = _SavedParameter(parameter.detach().clone(), moments)
        return snapshot

    @torch.no_grad()
    def _compute_deltas(self, snapshot: Snapshot) -> list[Tensor]:
        """Return the change of each parameter group since the snapshot, as a flat vector."""
        groups = [group["params"] for group in self.update.optimizer.param_groups]
        return [torch.cat([(p - snapshot[p].value).flatten() for p in group]) for group in groups]

    @torch.no_grad()
    def _restore_snapshot(self, snapshot: Snapshot) -> None:
        """Restore a snapshot in place, because the graph refers to fixed memory addresses."""
        state = self.update.optimizer.state
        for parameter, (value, moments) in snapshot.items():
            parameter.copy_(value)
            for name, moment in state.get(parameter, {}).items():
                if name in moments:
                    moment.copy_(moments[name])
                else:  # the optimizer created it after the snapshot
                    moment.zero_()


@cache
def _get_capture_stream(device: torch.device) -> torch.cuda.Stream:
    """Return the one stream of a device on which all updates are warmed up and captured.

    tiny-cuda-nn keeps a memory arena for each stream for good. Growing one synchronizes the device,
    which would invalidate a capture.
    """
    return torch.cuda.Stream(device)


def _list_shapes(batch: Any) -> list[torch.Size]:
    return [value.shape for value in vars(batch).values()]
