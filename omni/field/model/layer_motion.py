"""Bijections between the frames and the canonical plane of each layer.

A point is mapped by a homography and then by two coupling layers (Dinh et al., Real NVP): the first
transforms x conditioned on y, and the second y conditioned on x. The conditioner of each is a small
grid, which yields the knots of an increasing, piecewise affine function (Mueller et al., Neural
Importance Sampling, section 4.1). Together they are as expressive as a deformation grid, but their
inverse has a closed form.

Shapes: T frames, K times, L layers, G grid nodes per side, N points. Frame positions are in
processing pixels, and canonical positions in texels from the corner of the layer's texture.
"""

from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn.functional import grid_sample

from omni.geometry.splines import interpolate_frames, linear_basis

__all__ = ["GRID_NODES", "MIN_HOMOGENEOUS_SCALE", "LayerBijections", "LayerMotion"]

GRID_NODES = 16
"""Nodes per side of a conditioner grid."""

COARSE_NODES = 4
"""Nodes per side of a second grid, which is added so that large regions converge quickly."""

MIN_SLOPE = 0.2
"""Lower bound on the derivative of a coupling, which keeps it invertible."""

MIN_HOMOGENEOUS_SCALE = 0.02
"""Lower bound on the divisor of a homography. Points beyond a plane's horizon are not mirrored."""


@dataclass(frozen=True)
class LayerBijections:
    """The bijections of all layers at K times.

    Attributes:
        homographies: (K, L, 3, 3) transforms from the canonical planes to the frame.
        shifts: (K, 2, L, G, G) displacement of each coupling's knots, in texels. The last axis is
            the transformed coordinate, and the one before it the conditioning coordinate.
        cell_size: (L, 2) width and height of a grid cell in texels.
    """

    homographies: Tensor
    shifts: Tensor
    cell_size: Tensor

    def at(self, times: Tensor) -> "LayerBijections":
        """Select or interpolate the bijections at indices (K,), which may be fractional."""
        tables = (interpolate_frames(table, times) for table in (self.homographies, self.shifts))
        return LayerBijections(next(tables), next(tables), self.cell_size)

    def to_canonical(self, layer: Tensor, xy: Tensor) -> Tensor:
        """Map frame positions (K, N, 2) to the canonical planes of their layers (K, N)."""
        x, y = _project(_invert(self.homographies.to(xy.dtype)), layer, *xy.unbind(-1))
        width, height = (side.take(layer) for side in self.cell_size.T.contiguous())
        shift_x, shift_y = self.shifts.to(xy.dtype).unbind(1)
        x = x + _sample_shift(shift_x, layer, x / width, y / height)
        y = y + _sample_shift(shift_y, layer, y / height, x / width)
        return torch.stack([x, y]).movedim(0, -1)

    def from_canonical(self, layer: Tensor, uv: Tensor) -> Tensor:
        """Map canonical positions (K, N, 2) to the frames; the exact inverse of `to_canonical`.

        Inputs of shape (1, N) and (1, N, 2) are mapped to all K times.
        """
        layer = layer.expand(len(self.shifts), -1)
        x, y = uv.expand(*layer.shape, 2).unbind(-1)
        width, height = (side.take(layer) for side in self.cell_size.T.contiguous())
        shift_x, shift_y = self.shifts.to(uv.dtype).unbind(1)
        y = y - _solve_shift(shift_y, layer, y, x / width, height)
        x = x - _solve_shift(shift_x, layer, x, y / height, width)
        return torch.stack(_project(self.homographies.to(uv.dtype), layer, x, y), -1)


class LayerMotion(nn.Module):
    """Parameters of the bijections. The couplings are trained, and the homographies are fixed."""

    homographies: Tensor
    cell_size: Tensor

    def __init__(self, num_frames: int, num_layers: int):
        super().__init__()
        # On the meta device, which `load_field` uses, `torch.eye` would import the compiler.
        identity = torch.empty(num_frames, num_layers, 3, 3).copy_(torch.eye(3, device="cpu"))
        self.register_buffer("homographies", identity)
        self.register_buffer("cell_size", torch.ones(num_layers, 2))
        self.fine = nn.Parameter(torch.zeros(num_frames, 2, num_layers, GRID_NODES, GRID_NODES))
        self.coarse = nn.Parameter(
            torch.zeros(num_frames, 2, num_layers, COARSE_NODES, COARSE_NODES)
        )

    def forward(self) -> LayerBijections:
        """Compute the bijections of all T frames."""
        basis = linear_basis(GRID_NODES, COARSE_NODES, self.fine.device)
        shifts = self.fine + basis @ self.coarse @ basis.T
        # A running maximum moves only the knots that would otherwise fold the plane.
        nodes = torch.arange(GRID_NODES, device=shifts.device)
        slack = (1 - MIN_SLOPE) * self.cell_size.T[..., None, None] * nodes
        shifts = (shifts + slack).cummax(-1).values - slack
        return LayerBijections(self.homographies, shifts, self.cell_size)


def _invert(matrices: Tensor) -> Tensor:
    """Invert matrices (..., 3, 3) by cofactors, which needs no synchronization with a GPU."""
    cofactors = torch.linalg.cross(matrices.roll(-1, -2), matrices.roll(-2, -2))
    return cofactors.mT / (cofactors * matrices)[..., :1, :].sum(-1, keepdim=True)


def _project(matrices: Tensor, layer: Tensor, x: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
    """Apply to each point (K, N) the homography of its layer, from `matrices` (K, L, 3, 3)."""
    entries = matrices.flatten(2).permute(2, 0, 1).gather(2, layer.expand(9, -1, -1))
    u, v, scale = (c.addcmul(a, x).addcmul(b, y) for a, b, c in entries.unflatten(0, (3, 3)))
    scale = scale.clamp(min=MIN_HOMOGENEOUS_SCALE)
    return u / scale, v / scale


def _sample_shift(shifts: Tensor, layer: Tensor, value: Tensor, condition: Tensor) -> Tensor:
    """Interpolate grids (K, L, G, G) at coordinates (K, N) in cells, replicating their borders."""
    stacked, last = shifts.flatten(1, 2)[:, None], GRID_NODES - 1
    row = condition.clamp(0, last) + GRID_NODES * layer
    grid = torch.stack([value * (2 / last) - 1, row * (2 / (stacked.shape[2] - 1)) - 1], -1)
    # NaN coordinates of a diverged fit would make the backward pass write out of bounds.
    grid = grid.nan_to_num()[:, None]
    return grid_sample(stacked, grid, padding_mode="border", align_corners=True).flatten(1)


def _solve_shift(
    shifts: Tensor, layer: Tensor, output: Tensor, condition: Tensor, spacing: Tensor
) -> Tensor:
    """Return the shift (K, N) that a coupling has applied to arrive at `output`.

    Args:
        shifts: (K, L, G, G) conditioner grids.
        layer: (K, N) layer indices.
        output: (K, N) transformed coordinates in texels.
        condition: (K, N) conditioning coordinates in cells.
        spacing: (K, N) distance between the knots in texels.
    """
    last, device = GRID_NODES - 1, shifts.device
    condition = condition.nan_to_num().clamp(0, last)
    row = condition.long().clamp(max=last - 1)
    grid = torch.arange(len(shifts), device=device)[:, None] * shifts.shape[1] + layer
    table, index = shifts.reshape(-1, GRID_NODES), (grid * GRID_NODES + row).flatten()
    above, below = (table.index_select(0, index + k).view(*row.shape, GRID_NODES) for k in (0, 1))
    knot_shifts = torch.lerp(above, below, (condition - row)[..., None])
    spacing, nodes = spacing.to(output.dtype), torch.arange(GRID_NODES, device=device)
    knots = knot_shifts.detach().addcmul(spacing[..., None], nodes.to(output.dtype))
    end = torch.searchsorted(knots, output.detach()[..., None].contiguous()).clamp(1, last)
    before, after = knot_shifts.gather(-1, torch.cat([end - 1, end], -1)).unbind(-1)
    fraction = (output - (end[..., 0] - 1) * spacing - before) / (spacing + after - before)
    return torch.lerp(before, after, fraction.clamp(0, 1))
