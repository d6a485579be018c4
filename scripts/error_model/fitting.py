"""Fit the error model to examples.

Shapes: K positions, C features. Errors and sigma are in pixels at a 256 px short side.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import CONFIDENCE_RADIUS_PX
from omni.evaluation.metrics import SIGMA_COVERAGE
from omni.tracking.errors.distribution import compute_confidence
from omni.tracking.errors.model import ErrorModel
from scripts.error_model.examples import Examples

__all__ = ["Schedule", "fit_model"]


@dataclass(frozen=True)
class Schedule:
    """The settings of the fit.

    Attributes:
        steps: Number of steps of AdamW for the perceptron.
        batch_size: Positions in each.
        learning_rate: Their peak.
        guess_steps: Number of steps for the rates at which texture removes a guess.
        guess_rate: Their peak learning rate.
        weight_decay: The weight decay.
        noise: Added to the features, relative to their ranges, so that the model stays smooth.
        error_floor_px: Added to errors and to their bounds in the loss.
        hidden_weight: Weight of the error of an occluded position, relative to a visible one.
        outside_weight: That of a position outside the frame.
    """

    steps: int = 4000
    batch_size: int = 1024
    learning_rate: float = 5e-3
    guess_steps: int = 400
    guess_rate: float = 0.05
    weight_decay: float = 0.1
    noise: float = 0.07
    error_floor_px: float = 0.05
    hidden_weight: float = 0.3
    outside_weight: float = 0.1


def fit_model(names: Sequence[str], examples: Examples, schedule: Schedule) -> ErrorModel:
    """Fit a model to examples whose arrays are (K, ...), reproducibly."""
    torch.manual_seed(0)
    model = ErrorModel(names)
    sample = examples.features[torch.randint(len(examples), (100_000,))]
    model.low, high = sample.quantile(torch.tensor([0.001, 0.999]), 0)
    model.high = high.maximum(model.low + 1)

    def minimize(
        parameters: Iterable[Tensor], steps: int, rate: float, loss: Callable[[Examples], Tensor]
    ) -> None:
        optimizer = torch.optim.AdamW(parameters, weight_decay=schedule.weight_decay)
        rates = torch.optim.lr_scheduler.OneCycleLR(optimizer, rate, steps)
        for _ in range(steps):
            optimizer.zero_grad()
            loss(examples.subset(torch.randint(len(examples), (schedule.batch_size,)))).backward()
            optimizer.step()
            rates.step()

    def compute_guess_loss(batch: Examples) -> Tensor:
        provisional_sigma = model.select(batch.features, "provisional_sigma").exp()
        sigma = provisional_sigma.hypot(model.predict_guess_sigma(batch.features))
        return (batch.is_visible * _compute_quantile_loss(sigma, batch, schedule)).mean()

    def compute_loss(batch: Examples) -> Tensor:
        prediction = model(batch.features, schedule.noise * torch.randn_like(batch.features))
        weight = torch.where(batch.is_inside, schedule.hidden_weight, schedule.outside_weight)
        weight = weight.masked_fill(batch.is_visible, 1)
        quantile_loss = weight * _compute_quantile_loss(prediction.total_sigma, batch, schedule)
        is_right = batch.is_visible & (batch.error < CONFIDENCE_RADIUS_PX)
        confidence = compute_confidence(prediction.visibility, prediction.total_sigma)
        cross_entropy = F.binary_cross_entropy(confidence, is_right.float())
        return 2 * quantile_loss.mean() + cross_entropy

    # The guess comes first, or the perceptron would take its place in the training clips.
    minimize([model.log_rates], schedule.guess_steps, schedule.guess_rate, compute_guess_loss)
    minimize(model.layers.parameters(), schedule.steps, schedule.learning_rate, compute_loss)
    return model.requires_grad_(False)


def _compute_quantile_loss(sigma: Tensor, batch: Examples, schedule: Schedule) -> Tensor:
    """Return the loss (K,) whose mean is least if 2 sigma (K,) holds the promised errors."""
    floor = schedule.error_floor_px
    excess = (batch.error + floor).log() - (2 * sigma + floor).log()
    return torch.maximum(SIGMA_COVERAGE * excess, (SIGMA_COVERAGE - 1) * excess)
