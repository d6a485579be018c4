"""The field of one video and its fit: what is optimised, from what, by which losses.

`model/` holds bijections, canonical volume and rendering; the modules beside it sample
correspondences, compare them with the model and run the optimisation. May import `omni.maths`,
`omni.config`, `omni.store` and `omni.system`; does not depend on `omni.tracking`.
"""

from omni.field.checkpoint import (
    is_count,
    load_checkpoint,
    load_field,
    restore_optimizer,
    save_checkpoint,
)
from omni.field.cost import estimate_fit_cost
from omni.field.initialisation import global_motion
from omni.field.model import Field, Rays, RealNVP
from omni.field.sampling import LongTracks
from omni.field.trainer import Trainer, fit_progress, has_same_frames, is_same_fit
from omni.field.update import CapturedUpdate

__all__ = [
    "CapturedUpdate",
    "Field",
    "LongTracks",
    "Rays",
    "RealNVP",
    "Trainer",
    "estimate_fit_cost",
    "fit_progress",
    "global_motion",
    "has_same_frames",
    "is_count",
    "is_same_fit",
    "load_checkpoint",
    "load_field",
    "restore_optimizer",
    "save_checkpoint",
]
