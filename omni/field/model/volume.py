"""The canonical volume: the density and color of every canonical point.

Both representations return raw values (..., 4): the logit of the opacity of one depth knot, and a
color nominally in [0, 1]. Activating after interpolation gives edges sharper than a voxel (Sun et
al., Direct Voxel Grid Optimization).

Shapes: K depth knots, V voxels. Points have x and y in the unit square and depth in knots.
"""

from itertools import product
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable
from torch.nn.functional import softplus

from omni.config import ModelConfig
from omni.field.model import kernels
from omni.field.model.encodings import make_grid_encoding
from omni.field.model.kernels import to_array
from omni.geometry.splines import locate_cells

__all__ = ["DENSITY_GAIN", "HashVolume", "VoxelGrid", "activate", "sample_voxels"]

DENSITY_GAIN = 30.0
"""Logit of the opacity per unit of the first raw value. One learning rate then suits all four."""


def activate(values: Tensor) -> tuple[Tensor, Tensor]:
    """Convert raw values (..., 4) to the density (...) per knot and the color (..., 3)."""
    raw_density, color = values.split([1, 3], -1)
    return softplus(DENSITY_GAIN * raw_density.squeeze(-1)), color


class VoxelGrid(nn.Module):
    """A voxel grid with one slice per depth knot. Each slice covers only the content of its band.

    Attributes:
        voxels: (V, 4) raw values of all slices, row by row.
        boxes: (K, 4) x and y of each slice's first voxel, and its voxels per unit in x and y.
        layout: (K, 3) index of each slice's first voxel, its rows and its columns.
    """

    boxes: Tensor
    layout: Tensor

    def __init__(self, num_knots: int, num_voxels: int):
        super().__init__()
        self.voxels = nn.Parameter(torch.zeros(num_voxels, 4))
        self.register_buffer("boxes", torch.zeros(num_knots, 4))
        self.register_buffer("layout", torch.zeros(num_knots, 3, dtype=torch.long))

    def forward(self, points: Tensor) -> Tensor:
        """Interpolate the raw values (..., 4) at points (..., 3), replicating the borders."""
        sample = _SampleVoxels.apply if points.device.type == "cpu" else sample_voxels
        values = sample(self.voxels, self.boxes, self.layout, points.reshape(-1, 3))
        return values.view(*points.shape[:-1], 4)

    def has_valid_layout(self) -> bool:
        """Return whether every slice has at least 2 x 2 voxels, all of which are in `voxels`."""
        return all(
            first >= 0 and min(rows, columns) > 1 and first + rows * columns <= len(self.voxels)
            for first, rows, columns in self.layout.tolist()
        )


def sample_voxels(voxels: Tensor, boxes: Tensor, layout: Tensor, points: Tensor) -> Tensor:
    """Interpolate voxels (V, 4) at points (N, 3); see `VoxelGrid` for `boxes` and `layout`."""
    x, y, z = points.unbind(-1)
    near, fraction_z = locate_cells(z, len(boxes))
    # On a knot, the derivative in depth is undefined.
    between_knots = (fraction_z > 0) & (fraction_z < 1)
    fraction_z = torch.where(between_knots, fraction_z, fraction_z.detach())

    # The slices in front of and behind a point have different grids, so it is located in both.
    knot = torch.stack([near, near + 1])
    left, top, scale_x, scale_y = boxes[knot].unbind(-1)
    first, rows, columns = layout[knot].unbind(-1)
    column, fraction_x = locate_cells((x - left) * scale_x, columns)
    row, fraction_y = locate_cells((y - top) * scale_y, rows)
    top_left = first + row * columns + column
    bottom_left = top_left + columns

    weights_z = torch.stack([1 - fraction_z, fraction_z])
    weights_x = (1 - fraction_x, fraction_x)
    weights_y = (1 - fraction_y, fraction_y)
    index = torch.cat([top_left, bottom_left, top_left + 1, bottom_left + 1])
    weight = torch.cat([weights_z * in_x * in_y for in_x, in_y in product(weights_x, weights_y)])
    return (weight[..., None] * voxels.index_select(0, index.flatten()).view(8, -1, 4)).sum(0)


class _SampleVoxels(torch.autograd.Function):
    """`sample_voxels` on a CPU."""

    @staticmethod
    def forward(ctx: Any, voxels: Tensor, boxes: Tensor, layout: Tensor, points: Tensor) -> Tensor:
        ctx.save_for_backward(voxels, boxes, layout, points)
        values = kernels.sample_voxels(
            to_array(voxels), to_array(boxes), to_array(layout), to_array(points)
        )
        return torch.from_numpy(values)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        voxels, boxes, layout, points = map(to_array, ctx.saved_tensors)
        grad_voxels = torch.zeros(voxels.shape, dtype=grad.dtype)
        grad_points = kernels.sample_voxels_backward(
            voxels, boxes, layout, points, to_array(grad), grad_voxels.numpy()
        )
        return grad_voxels, None, None, torch.from_numpy(grad_points)


class HashVolume(nn.Module):
    """A multi-resolution hash grid with a small MLP (Mueller et al., Instant NGP).

    Args:
        num_knots: Number of depth knots.
        model: Sizes of the grid and the MLP.
        device: Target device. On a GPU, tiny-cuda-nn computes the grid if it is available.
    """

    def __init__(self, num_knots: int, model: ModelConfig, device: torch.device | str = "cpu"):
        super().__init__()
        self.num_knots = num_knots
        self.encoding = make_grid_encoding(model.hash_levels, model.hash_log2_size, device)
        self.network = nn.Sequential(
            nn.Linear(self.encoding.width, model.hash_hidden),
            nn.ReLU(),
            nn.Linear(model.hash_hidden, 4),
        )

    def forward(self, points: Tensor) -> Tensor:
        """Predict the raw values (..., 4) of points (..., 3), replicating the borders."""
        x, y, z = points.reshape(-1, 3).unbind(-1)
        cube = torch.stack([x, y, (z + 0.5) / self.num_knots], -1).nan_to_num().clamp(0, 1)
        return self.network(self.encoding(cube)).view(*points.shape[:-1], 4)
