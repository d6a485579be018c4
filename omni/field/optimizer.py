"""The optimizer of a field: one group of parameters, with a learning rate of its own, per part."""

import torch

from omni.config import OptimConfig
from omni.field.model.field import Field

__all__ = ["make_optimizer"]


def make_optimizer(field: Field, optim: OptimConfig) -> torch.optim.Optimizer:
    """Adam over every parameter of `field`.

    Args:
        field: on the device where it is fitted.
        optim: learning rates `lr_NAME` and betas.

    Returns:
        Groups by `name`, whose unscheduled learning rate is `base`.
    """
    code = list(field.bijection.code.parameters())
    known = {id(p) for p in code}
    motion = field.motion if field.planes is None else field.planes
    groups = {
        "mapping": [p for p in field.bijection.parameters() if id(p) not in known],
        "code": code,
        "canonical": list(field.volume.parameters()),
        "motion": list(motion.parameters()),
    }
    rates = {
        "mapping": optim.lr_mapping,
        "code": optim.lr_code,
        "canonical": optim.lr_canonical,
        "motion": optim.lr_motion,
    }
    return torch.optim.Adam(
        [
            {"params": parameters, "name": name, "base": rates[name]}
            for name, parameters in groups.items()
        ],
        betas=optim.betas,
        fused=True,
        capturable=code[0].is_cuda,
    )
