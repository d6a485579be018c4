"""Fit the error model to examples.

Shapes: K positions, C features. Errors and sigma are in pixels at a 256 px short side.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import CONFIDENCE_RADIUS_PX
from omni.evaluation.metrics import SIGMA_COVERAGE
from omni.tracking.errors.model import ErrorModel
from scripts.error_model.examples import Examples

__all__ = ["Schedule", "fit_model"]


@dataclass(frozen=True)
class Schedule:
    """The settings of the fit.

    Attributes:
        steps: Number of steps of AdamW.
        batch_size: Positions in each.
        learning_rate: Its peak.
        weight_decay: Its weight decay.
        noise: Added to the features, relative to their ranges, so that the model stays smooth.
        error_floor_px: Added to errors and to their bounds in the loss.
        hidden_weight: Weight of the error of an occluded position, relative to a visible one.
        outside_weight: That of a position outside the frame.
    """

    steps: int = 4000
    batch_size: int = 1024
    learning_rate: float = 5e-3
    weight_decay: float = 0.1
    noise: float = 0.05
    error_floor_px: float = 0.1
    hidden_weight: float = 0.3
    outside_weight: float = 0.1


def fit_model(names: Sequence[str], examples: Examples, schedule: Schedule) -> ErrorModel:
    """Fit a model to examples whose arrays are (K, ...), reproducibly."""
    torch.manual_seed(0)
    model = ErrorModel(names)
    sample = examples.features[torch.randint(len(examples), (100_000,))]
    model.low, high = sample.quantile(torch.tensor([0.001, 0.999]), 0)
    model.high = high.maximum(model.low + 1)

    optimizer = torch.optim.AdamW(model.parameters(), weight_decay=schedule.weight_decay)
    rates = torch.optim.lr_scheduler.OneCycleLR(optimizer, schedule.learning_rate, schedule.steps)
    for _ in range(schedule.steps):
        batch = examples.subset(torch.randint(len(examples), (schedule.batch_size,)))
        noise = schedule.noise * (model.high - model.low) * torch.randn_like(batch.features)
        log_sigma, logit = model(batch.features + noise)
        loss = _compute_loss(log_sigma - noise[:, 0], logit, batch, schedule)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        rates.step()
    return model.requires_grad_(False)


def _compute_loss(log_sigma: Tensor, logit: Tensor, batch: Examples, schedule: Schedule) -> Tensor:
    """Add the quantile loss of sigma (K,) and the cross-entropy of the confidence."""
    floor = schedule.error_floor_px
    excess = (batch.error + floor).log() - (2 * log_sigma.exp() + floor).log()
    quantile_loss = torch.maximum(SIGMA_COVERAGE * excess, (SIGMA_COVERAGE - 1) * excess)
    weight = torch.where(batch.is_inside, schedule.hidden_weight, schedule.outside_weight)
    weight = weight.masked_fill(batch.is_visible, 1)
    is_right = batch.is_visible & (batch.error < CONFIDENCE_RADIUS_PX)
    cross_entropy = F.binary_cross_entropy_with_logits(logit, is_right.float())
    return 2 * (weight * quantile_loss).mean() + cross_entropy
