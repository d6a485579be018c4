"""The quasi-3D field of one window of frames: a canonical volume and a bijection to every frame.

Rays are orthographic. Positions are in processing pixels, times in frames from the start of the
window, and depths in knots; see `omni.field.model.bands`.

Shapes: T frames, K depth knots, S samples per ray.

Source: Wang et al., Tracking Everything Everywhere All at Once (OmniMotion), section 4.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple, Self

import torch
from torch import Tensor, nn

from omni.config import ModelConfig
from omni.field.model import rendering
from omni.field.model.bijection import Bijection
from omni.field.model.volume import HashVolume, VoxelGrid, activate
from omni.geometry.coords import locate_pixels

__all__ = ["MIN_TRAINED_WEIGHT", "OCCUPANCY_CELL_PX", "Field", "Rays"]

OCCUPANCY_CELL_PX = 4
"""Side length of a cell of the occupancy grid."""

MIN_TRAINED_WEIGHT = 0.002
"""Rendering weight below which a sample receives no gradient in training."""


class Rays(NamedTuple):
    """Samples along pixel rays, from front to back.

    Attributes:
        weight: (S, ...) rendering weights, which sum to 1.
        depth: (S, ...) depths in the frame.
        canonical: (S, ..., 3) canonical positions.
        color: (S, ..., 3) colors, nominally in [0, 1].
    """

    weight: Tensor
    depth: Tensor
    canonical: Tensor
    color: Tensor


class Field(nn.Module):
    """Density and color in canonical space, and the motion of that space over time.

    Args:
        size: Processing size (h, w).
        samples: Maximum number of samples per ray.
        bijection: Map between the frames and canonical space.
        volume: Density and color in canonical space.

    Attributes:
        occupancy: (S, T, rows, columns) uint8 knots at which the rays through each cell of each
            frame are sampled, from front to back. It only skips empty space.
        gain: (T, 3) relative change of each frame's exposure.
    """

    occupancy: Tensor

    def __init__(
        self,
        size: tuple[int, int],
        samples: int,
        bijection: Bijection,
        volume: VoxelGrid | HashVolume,
    ):
        super().__init__()
        self.num_frames = len(bijection.planes.motion)
        self.size = size
        self.bijection = bijection
        self.volume = volume
        self.gain = nn.Parameter(torch.zeros(self.num_frames, 3))

        height, width = size
        rows = math.ceil(height / OCCUPANCY_CELL_PX)
        columns = math.ceil(width / OCCUPANCY_CELL_PX)
        shape = (min(samples, len(bijection.bands)), self.num_frames, rows, columns)
        self.register_buffer("occupancy", torch.zeros(shape, dtype=torch.uint8))

    @classmethod
    def like(
        cls,
        state: Mapping[str, Tensor],
        num_frames: int,
        size: tuple[int, int],
        model: ModelConfig,
        device: torch.device | str = "cpu",
    ) -> Self:
        """Create an empty field for the state dict `state`, to be moved to `device` afterward."""
        num_knots = len(state["bijection.bands.limits"])
        volume = (
            VoxelGrid(num_knots, len(state["volume.voxels"]))
            if model.volume == "voxels"
            else HashVolume(num_knots, model, device)
        )
        return cls(size, model.samples, Bijection(num_frames, num_knots, model), volume)

    def validate(self) -> None:
        """Raise `ValueError` unless the buffers, which may be untrusted, are consistent."""
        bands = self.bijection.bands
        checks = [
            len(bands) > 1 and self.num_frames > 1,
            all(torch.isfinite(buffer.float()).all() for buffer in self.buffers()),
            int(self.occupancy.max()) < len(bands),
            bands.is_partition(),
            self.bijection.planes.is_invertible(),
        ]
        if isinstance(self.volume, VoxelGrid):  # the kernels do not check bounds
            checks.append(self.volume.has_valid_layout())
        if not all(checks):
            raise ValueError("invalid geometry of the field")

    def cast(self, xy: Tensor, times: Tensor, jitter: Tensor | None = None) -> Rays:
        """Sample pixel rays, and evaluate the canonical volume along them.

        Args:
            xy: (..., 2) pixel positions.
            times: (...) times, which may be fractional and are broadcast against the positions.
            jitter: (...) offsets of the samples from their knots in [-0.5, 0.5], for training.
        """
        frames = self.find_frames(times)
        depth = self._find_occupied(xy, frames).float()
        if jitter is not None:
            depth = self.bijection.bands.shift(depth, jitter)

        local = torch.cat([xy.expand(*depth.shape, 2), depth[..., None]], -1)
        canonical = self.bijection(local, times)
        values = self.volume(canonical)
        density, color = activate(values)
        weight = rendering.weights(density)

        if jitter is not None and values.requires_grad:
            # Most samples are empty or occluded, and the CPU kernels skip gradients that are zero.
            contributes = weight.detach()[..., None] > MIN_TRAINED_WEIGHT
            values.register_hook(lambda grad: grad * contributes)

        gain = self.gain.index_select(0, frames.flatten()).view(*frames.shape, 3)
        return Rays(weight, depth, canonical, color * (1 + gain))

    def find_frames(self, times: Tensor) -> Tensor:
        """Return the index (...) of the frame nearest to each time (...)."""
        frames = times.round().long() if times.is_floating_point() else times
        return frames.clamp(0, self.num_frames - 1)

    def _find_occupied(self, xy: Tensor, frames: Tensor) -> Tensor:
        """Look up the knots (S, ...) that may be occupied at positions (..., 2) of frames (...)."""
        samples, _, rows, columns = self.occupancy.shape
        row, column = locate_pixels(xy.detach() / OCCUPANCY_CELL_PX, (rows, columns))
        cell = (frames * rows + row) * columns + column
        knots = self.occupancy.flatten(1).gather(1, cell.flatten().expand(samples, -1))
        return knots.view(samples, *cell.shape)
