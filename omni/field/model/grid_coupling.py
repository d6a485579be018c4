"""A coupling layer whose conditioner is a grid.

The layer adds a displacement to one coordinate. It is interpolated trilinearly in a grid of each
frame, so for fixed values of the other two coordinates the layer is an increasing, piecewise linear
function with a closed-form inverse (Mueller et al., Neural Importance Sampling, section 4.1).

Shapes: T frames, K depth knots, G nodes per side. Points have x and y in the unit square and depth
in knots. Outside the grid, the displacement is that of its border.
"""

from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from omni.field.model import kernels
from omni.field.model.bands import DepthBands
from omni.field.model.kernels import to_array
from omni.geometry.splines import clamp_inclusive, interpolate_rows, locate_cells

__all__ = ["GridCoupling", "couple", "limit_slopes", "smoothness_gradient"]

MIN_SLOPE = 0.2
"""Lower bound on the derivative of a coupling, which keeps it invertible."""

DEPTH_SMOOTHNESS = 0.5
"""Weight of the differences between the knots of a band, relative to those in x and y."""

TEMPORAL_SMOOTHNESS = 0.5
"""Weight of the differences between frames, relative to those in x and y."""


class GridCoupling(nn.Module):
    """Coupling layer that transforms one axis: x (0), y (1) or depth (2).

    Attributes:
        shifts: (T, K, G, G) displacement at each node, in cells. The last two axes are y and x.
    """

    def __init__(self, axis: int, num_frames: int, num_knots: int, nodes: int):
        super().__init__()
        self.axis = axis
        self.shifts = nn.Parameter(torch.zeros(num_frames, num_knots, nodes, nodes))

    def forward(self, points: Tensor, times: Tensor, bands: DepthBands, inverse: bool) -> Tensor:
        """Transform points (..., 3) at times (...), which may be fractional, or undo that."""
        if points.device.type == "cpu" and not times.is_floating_point():
            frames = times.expand(points.shape[:-1]).reshape(-1)
            flat = _Couple.apply(self.shifts, points.reshape(-1, 3), frames, self.axis, inverse)
            return flat.view(points.shape)
        return couple(self.shifts, self.axis, times, points, inverse)

    def resample(self, times: Tensor) -> None:
        """Replace the frames by frozen ones at fractional times (M,)."""
        self.shifts = nn.Parameter(interpolate_rows(self.shifts, times), requires_grad=False)

    @torch.no_grad()
    def project(self, bands: DepthBands) -> None:
        """Restore invertibility after an update, and keep every point in its band."""
        shifts = self.shifts
        if self.axis == 2:
            interior = torch.logical_and(*bands.get_sides())[:, None, None]
            shifts.clamp_(-(1 - MIN_SLOPE) / 2, (1 - MIN_SLOPE) / 2).mul_(interior)
        elif shifts.device.type == "cpu":
            shape = (-1, *shifts.shape[2:]) if self.axis else (-1, shifts.shape[3], 1)
            kernels.limit_slopes(shifts.detach().view(shape).numpy(), np.float32(1 - MIN_SLOPE))
        else:
            shifts.copy_(limit_slopes(shifts, 3 - self.axis, 1 - MIN_SLOPE))

    def measure_roughness(self, bands: DepthBands) -> Tensor:
        """Return the squared differences between adjacent nodes, per frame and cell of a knot."""
        shifts = self.shifts.detach()
        continues = bands.get_sides()[1]
        unit = torch.ones_like(bands.stiffness)
        weights = torch.stack(
            [TEMPORAL_SMOOTHNESS * unit, DEPTH_SMOOTHNESS * continues, unit, unit]
        )
        weights = weights * bands.stiffness / (len(shifts) * (shifts.shape[-1] - 1) ** 2)
        if shifts.device.type == "cpu":
            gradient = torch.empty_like(shifts)
            kernels.smoothness_gradient(shifts.numpy(), weights.numpy(), gradient.numpy())
        else:
            gradient = smoothness_gradient(shifts, weights)
        # A quadratic form is half of its gradient times its argument. Differentiating it in this
        # form takes far fewer passes over the grid.
        doubled = torch.dot(gradient.flatten(), self.shifts.flatten())
        return doubled - doubled.detach() / 2


def couple(shifts: Tensor, axis: int, times: Tensor, points: Tensor, inverse: bool) -> Tensor:
    """Apply the coupling `shifts` (T, K, G, G) or its inverse to points (..., 3) at `times`."""
    num_frames, num_knots, nodes, _ = shifts.shape
    counts = (nodes, nodes, num_knots, num_frames)
    scales = (nodes - 1, nodes - 1, 1, 1)
    strides = 1, nodes, nodes * nodes, num_knots * nodes * nodes
    values = [*points.unbind(-1), times.expand(points.shape[:-1])]
    table = shifts.flatten()
    # The corners are a leading axis, because each operation costs a GPU a kernel launch.
    lines = torch.zeros_like(values[3], dtype=torch.long)[None]
    weights = points.new_ones((1, *points.shape[:-1]))
    for other in (k for k in (3, 0, 1, 2) if k != axis):
        if not values[other].is_floating_point():
            lines = lines.add(values[other].clamp(0, num_frames - 1), alpha=strides[other])
            continue
        cell, fraction = locate_cells(values[other] * scales[other], counts[other])
        lines = lines.add(cell, alpha=strides[other])
        lines = torch.cat([lines, lines + strides[other]])
        far = weights * fraction
        weights = torch.cat([weights - far, far])

    def read(node: Tensor) -> Tensor:
        index = lines.add(node, alpha=strides[axis])
        return (table.index_select(0, index.flatten()).view(lines.shape) * weights).sum(0)

    position = values[axis] * scales[axis]
    last = counts[axis] - 2
    if inverse:
        with torch.no_grad():  # bisect for the segment whose image contains the position
            cell = torch.zeros_like(lines[0])
            for bit in reversed(range(last.bit_length())):
                node = (cell + 2**bit).clamp(max=last)
                cell = torch.where(node + read(node) <= position, node, cell)
    else:
        cell, fraction = locate_cells(position, counts[axis])
    before = read(cell)
    after = read(cell + 1)
    if inverse:
        fraction = clamp_inclusive((position - cell - before) / (1 + after - before), 1)
    shift = torch.lerp(before, after, fraction)
    values[axis] = values[axis].add(shift, alpha=(-1 if inverse else 1) / scales[axis])
    return torch.stack(values[:3], -1)


def limit_slopes(shifts: Tensor, dim: int, drop: float) -> Tensor:
    """Return the mean of the upper and lower envelope that fall by at most `drop` along `dim`.

    >>> limit_slopes(torch.tensor([0.0, 3.0, 0.0]), 0, 1.0).tolist()
    [0.0, 2.0, 1.0]
    """
    shifts = shifts.movedim(dim, -1)
    rising = shifts + drop * torch.arange(shifts.shape[-1], device=shifts.device)
    upper = rising.cummax(-1).values
    lower = rising.flip(-1).cummin(-1).values.flip(-1)
    return (shifts + ((upper - rising) + (lower - rising)) / 2).movedim(-1, dim)


def smoothness_gradient(shifts: Tensor, weights: Tensor) -> Tensor:
    """Differentiate the sum of the squared differences of `shifts` (T, K, G, G) along each axis.

    `weights` (4, K) holds the weight of each knot's differences along the four axes.
    """
    gradient = torch.zeros_like(shifts)
    for dim, weight in enumerate(weights):
        difference = shifts.diff(dim=dim)
        difference *= 2 * weight[: difference.shape[1], None, None]
        gradient.narrow(dim, 1, difference.shape[dim]).add_(difference)
        gradient.narrow(dim, 0, difference.shape[dim]).sub_(difference)
    return gradient


class _Couple(torch.autograd.Function):
    """`couple` for points (N, 3) in whole frames (N,) on a CPU."""

    @staticmethod
    def forward(
        ctx: Any, shifts: Tensor, points: Tensor, frames: Tensor, axis: int, inverse: bool
    ) -> Tensor:
        arrays = to_array(shifts), axis, to_array(frames), to_array(points), inverse
        result = torch.from_numpy(kernels.couple(*arrays))
        ctx.save_for_backward(shifts, frames, result if inverse else points)
        ctx.axis = axis
        ctx.inverse = inverse
        return result

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        shifts, frames, points = map(to_array, ctx.saved_tensors)
        grad_shifts = torch.empty(shifts.shape, dtype=grad.dtype)
        grad_points = kernels.couple_backward(
            shifts, ctx.axis, frames, points, ctx.inverse, to_array(grad), grad_shifts.numpy()
        )
        return grad_shifts, torch.from_numpy(grad_points), None, None, None
