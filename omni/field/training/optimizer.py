"""Create the optimizers of the warm start and of rendering."""

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch import nn

from omni.config import OptimConfig
from omni.field.model.bijection import COARSE_FACTOR, Bijection
from omni.field.model.field import Field

__all__ = ["group_couplings", "make_adam", "make_optimizer"]

ParameterGroup = tuple[Iterable[nn.Parameter], float]
"""Parameters and their learning rate."""

BETAS = (0.9, 0.99)
"""Decay rates of Adam's first and second moment estimates."""

EPSILON = 1e-4
"""Adam's epsilon. It is large, so that grid nodes that few rays reach move slowly."""

VOLUME_EPSILON = 1e-5
"""Adam's epsilon for the canonical volume."""

GAIN_RATE = 3e-3
"""Learning rate of the exposure of each frame."""


def make_optimizer(field: Field, optim: OptimConfig) -> torch.optim.Optimizer:
    """Create the optimizer of a field that is already on its device; see `make_adam`."""
    groups = {
        "volume": (field.volume.parameters(), optim.lr_volume),
        **group_couplings(field.bijection, optim.lr_bijection),
        "gain": ([field.gain], GAIN_RATE),
    }
    optimizer = make_adam(groups)
    volume_group = optimizer.param_groups[0]
    volume_group["eps"] = VOLUME_EPSILON
    return optimizer


def group_couplings(bijection: Bijection, rate: float) -> dict[str, ParameterGroup]:
    """Give the coarse grids a lower learning rate, so that all grids step equally far in pixels."""
    coarse = bijection.couplings[: bijection.num_coarse]
    fine = bijection.couplings[bijection.num_coarse :]
    groups: dict[str, ParameterGroup] = {"bijection": (fine.parameters(), rate)}
    if len(coarse):
        groups["coarse bijection"] = coarse.parameters(), rate / COARSE_FACTOR
    return groups


def make_adam(groups: Mapping[str, ParameterGroup]) -> torch.optim.Optimizer:
    """Create a fused Adam optimizer from parameters and their learning rate, by name.

    Each parameter group has its `name` and its unscheduled learning rate `base`.
    """
    param_groups: list[dict[str, Any]] = [
        {"params": list(parameters), "name": name, "base": rate}
        for name, (parameters, rate) in groups.items()
    ]
    first_parameter = param_groups[0]["params"][0]
    return torch.optim.Adam(
        param_groups, betas=BETAS, eps=EPSILON, fused=True, capturable=first_parameter.is_cuda
    )
