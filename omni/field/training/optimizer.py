"""Create the optimizers of the warm start and of rendering."""

from collections.abc import Iterable, Mapping

import torch
from torch import nn

from omni.config import OptimConfig
from omni.field.model.bijection import COARSE_FACTOR, Bijection
from omni.field.model.field import Field

__all__ = ["group_couplings", "make_adam", "make_optimizer"]

ParameterGroup = tuple[Iterable[nn.Parameter], float]
"""Parameters and their learning rate."""

BETAS = (0.9, 0.99)

EPSILON = 1e-4
"""Adam's epsilon. It is large, so that grid nodes that few rays reach move slowly."""

VOLUME_EPSILON = 1e-5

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
    optimizer.param_groups[0]["eps"] = VOLUME_EPSILON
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
    parameters = {name: list(group[0]) for name, group in groups.items()}
    return torch.optim.Adam(
        [{"params": parameters[name], "name": name, "base": groups[name][1]} for name in groups],
        betas=BETAS,
        eps=EPSILON,
        fused=True,
        capturable=next(iter(parameters.values()))[0].is_cuda,
    )
