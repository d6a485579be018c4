"""Distill the initial voxel grid into a hash grid, by training it to reproduce the voxels.

Shapes: T frames, N rays per frame, S samples per ray.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from omni.config import Config
from omni.field.model.field import Field
from omni.field.model.volume import HashVolume
from omni.field.training.loop import TrainingLoop
from omni.field.training.optimizer import make_adam
from omni.field.training.sampling import Sampler, count_rays
from omni.field.training.update import Update
from omni.runtime.seeding import PrivateGenerator

__all__ = ["distill_volume"]

DISTILLATION_STEPS = 200
"""Number of training steps of the hash grid."""

DISTILLATION_RATE = 0.02
"""Learning rate of the hash grid."""

DISTILLATION_PIXELS_PER_RAY = 256
"""Area of a frame per ray of a distillation step."""

MAX_DISTILLATION_RAYS_FACTOR = 4
"""Limit on the rays of a step, relative to `sampling.color_rays`. Distillation has no gradient in
the bijection, so within this limit it needs less memory than a rendering step."""


@dataclass
class _VoxelBatch:
    """Canonical points (S, T, N, 3), and the values (S, T, N, 4) of the voxels there."""

    canonical: Tensor
    target: Tensor


class _VolumeSampler(Sampler):
    """Sampler of the volume of a field along random rays."""

    def __init__(self, field: Field, config: Config):
        self._field = field
        height, width = field.size
        max_rays = MAX_DISTILLATION_RAYS_FACTOR * count_rays(config.sampling, field.size).color
        count = min(1 + height * width // DISTILLATION_PIXELS_PER_RAY, max_rays)
        super().__init__([count], config.seed, field.gain.device)

    @torch.no_grad()
    def draw(self, fraction: float = 1.0) -> _VoxelBatch:
        field = self._field
        height, width = field.size
        (count,) = self.counts
        x, y, jitter = self._draw_uniform(3, field.num_frames, count)
        xy = torch.stack([x * width, y * height], -1)
        frames = torch.arange(field.num_frames, device=x.device)[:, None]
        rays = field.cast(xy, frames, jitter - 0.5)
        return _VoxelBatch(rays.canonical, field.volume(rays.canonical))

    def record_residuals(self, batch: _VoxelBatch, residuals: None) -> None:
        """Do nothing, because all rays are drawn uniformly."""


def distill_volume(field: Field, config: Config) -> HashVolume:
    """Train a new hash grid to reproduce the volume of a field along random rays.

    This takes too few steps to need a checkpoint.
    """
    device = field.gain.device
    with PrivateGenerator(config.seed):
        volume = HashVolume(len(field.bijection.bands), config.model, device).to(device)

    def compute_loss(batch: _VoxelBatch, scalars: object) -> tuple[Tensor, dict[str, Tensor], None]:
        total = (volume(batch.canonical) - batch.target).abs().sum()
        return total, {"total": total}, None

    optimizer = make_adam({"volume": (volume.parameters(), DISTILLATION_RATE)})
    loop = TrainingLoop(
        title="hash grid",
        steps=DISTILLATION_STEPS,
        model=volume,
        sampler=_VolumeSampler(field, config),
        update=Update(compute_loss, optimizer),
        schedule=lambda fraction: {},
        optim=config.optim,
    )
    loop.run()
    return volume
