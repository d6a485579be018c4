"""Create the optimizer of a field."""

import torch

from omni.config import OptimConfig
from omni.field.model.field import Field

__all__ = ["make_optimizer"]


def make_optimizer(field: Field, optim: OptimConfig) -> torch.optim.Optimizer:
    """Create an Adam optimizer with one parameter group per component of the field.

    Args:
        field: Field to optimize, already on its device.
        optim: Learning rates and Adam coefficients.

    Returns:
        The optimizer. Each group has a `name` and an unscheduled learning rate `base`.
    """
    groups = [
        {"params": parameters, "name": name, "base": getattr(optim, f"lr_{name}")}
        for name, parameters in field.group_parameters().items()
    ]
    on_gpu = next(field.parameters()).is_cuda
    return torch.optim.Adam(groups, betas=optim.betas, eps=optim.eps, fused=True, capturable=on_gpu)
