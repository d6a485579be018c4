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
    code = list(field.bijection.code.parameters())
    code_ids = {id(p) for p in code}
    motion = field.motion if field.planes is None else field.planes
    groups = {
        "mapping": [p for p in field.bijection.parameters() if id(p) not in code_ids],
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
