"""A field and a batch with the shapes of a real fit, which need no video."""

import math

import torch
from torch import Tensor

from omni.config import Config
from omni.field.model.bijection import Bijection
from omni.field.model.field import Field
from omni.field.model.volume import HashVolume, VoxelGrid
from omni.field.training.sampling import RayBatch, count_rays

__all__ = ["make_batch", "make_field"]

TYPICAL_KNOTS = 14
"""Assumed number of knots of a field, which is not known before its initialization."""
TYPICAL_VOXELS_PER_PIXEL = 10
"""Assumed size of a field's volume, which is not known before its initialization."""


def make_field(
    config: Config, num_frames: int, size: tuple[int, int], device: torch.device
) -> Field:
    """Create a valid field without motion on a device, for frames of `size` (h, w)."""
    model = config.model
    height, width = size
    bijection = Bijection(num_frames, TYPICAL_KNOTS, model)
    bijection.bands.limits[:, 1] = TYPICAL_KNOTS - 1
    bijection.planes.motion[:] = torch.eye(3).flatten()[:8]
    bijection.planes.boxes[:] = torch.tensor([0, 0, width, height])
    volume: HashVolume | VoxelGrid
    if model.volume == "hash":
        volume = HashVolume(TYPICAL_KNOTS, model, device)
    else:
        volume = VoxelGrid(TYPICAL_KNOTS, TYPICAL_VOXELS_PER_PIXEL * math.prod(size))
        volume.boxes[:] = bijection.planes.boxes
        volume.layout[:] = torch.tensor([0, *size])
    return Field(size, model.samples, bijection, volume).to(device)


def make_batch(config: Config, field: Field) -> RayBatch:
    """Create a batch of random rays on the device of a field."""
    *matched, pixels = count_rays(config.sampling, field.size)
    count = sum(matched)
    frames = field.num_frames
    side = min(field.size)

    def draw(*shape: int) -> Tensor:
        return torch.rand(frames, *shape).to(field.bijection.device)

    return RayBatch(
        index=draw(count + pixels).long(),
        xy=side * draw(count + pixels, 2),
        jitter=draw(count + pixels) - 0.5,
        target=((frames - 1) * draw(count)).long(),
        target_xy=side * draw(count, 2),
        weight=draw(count),
        depth=draw(pixels),
        color=draw(pixels, 3),
        probe=((frames - 1) * draw(count)).long(),
    )
