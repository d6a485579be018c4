"""A coupling layer whose conditioner is a grid.

The layer adds a displacement to one coordinate. It is interpolated trilinearly in a grid of each
frame, so for fixed values of the other two coordinates the layer is an increasing, piecewise linear
function with a closed-form inverse (Mueller et al., Neural Importance Sampling, section 4.1).

Shapes: T frames, K depth knots, G nodes per side. Points have x and y in the unit square and depth
in knots. Outside the grid, the displacement is that of its border.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from omni.field.model import kernels
from omni.field.model.axes import DEPTH_AXIS, TIME_AXIS, X_AXIS, Y_AXIS
from omni.field.model.bands import DepthBands
from omni.field.model.kernels import to_array
from omni.geometry.splines import clamp_inclusive, interpolate_rows, locate_cells

__all__ = ["GridCoupling", "apply_grids", "couple", "limit_slopes", "smoothness_gradient"]

MIN_SLOPE = 0.2
"""Lower bound on the derivative of a coupling, which keeps it invertible."""

DEPTH_SMOOTHNESS = 0.5
"""Weight of the differences between the knots of a band, relative to differences in x and y."""

TEMPORAL_SMOOTHNESS = 0.5
"""Weight of the differences between frames, relative to differences in x and y."""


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
        return apply_grids([self], points, times, inverse)

    def resample(self, times: Tensor) -> None:
        """Interpolate the grids at times (M,), which become the layer's frames, and freeze them."""
        self.shifts = nn.Parameter(interpolate_rows(self.shifts, times), requires_grad=False)

    @torch.no_grad()
    def project(self, bands: DepthBands) -> None:
        """Restore invertibility after an update, and keep every point in its band."""
        shifts = self.shifts
        max_drop = 1 - MIN_SLOPE  # from the shift of one node to the shift of the next
        if self.axis == DEPTH_AXIS:
            # The first and the last knot of a band stay in place, so no point can pass them.
            continues_in_front, continues_behind = bands.get_sides()
            interior = continues_in_front & continues_behind
            shifts.clamp_(-max_drop / 2, max_drop / 2).mul_(interior[:, None, None])
        elif shifts.device.type == "cpu":
            # The kernel works along the middle one of three axes.
            rows, columns = shifts.shape[2:]
            shape = (-1, columns, 1) if self.axis == X_AXIS else (-1, rows, columns)
            kernels.limit_slopes(shifts.detach().view(shape).numpy(), np.float32(max_drop))
        else:
            dim = 3 if self.axis == X_AXIS else 2
            shifts.copy_(limit_slopes(shifts, dim, max_drop))

    def measure_roughness(self, bands: DepthBands) -> Tensor:
        """Return the squared differences between adjacent nodes, per frame and cell of a knot."""
        shifts = self.shifts.detach()
        num_frames, _, _, nodes = shifts.shape

        _, continues_behind = bands.get_sides()
        in_space = torch.ones_like(bands.stiffness)
        in_time = TEMPORAL_SMOOTHNESS * in_space
        in_depth = DEPTH_SMOOTHNESS * continues_behind  # different bands move independently
        weights = torch.stack([in_time, in_depth, in_space, in_space])
        weights = weights * bands.stiffness / (num_frames * (nodes - 1) ** 2)

        if shifts.device.type == "cpu":
            gradient = torch.empty_like(shifts)
            kernels.smoothness_gradient(shifts.numpy(), weights.numpy(), gradient.numpy())
        else:
            gradient = smoothness_gradient(shifts, weights)

        # A quadratic form is half of its gradient times its argument. Differentiating it in this
        # form takes far fewer passes over the grid.
        doubled = torch.dot(gradient.flatten(), self.shifts.flatten())
        return doubled - doubled.detach() / 2


def apply_grids(
    layers: Sequence[GridCoupling], points: Tensor, times: Tensor, inverse: bool
) -> Tensor:
    """Apply layers, or their inverses, in the given order; see `GridCoupling.forward`."""
    if points.device.type == "cpu" and not times.is_floating_point():
        frames = times.expand(points.shape[:-1]).reshape(-1)
        axes = tuple(layer.axis for layer in layers)
        grids = [layer.shifts for layer in layers]
        has_grad = torch.is_grad_enabled() and any(x.requires_grad for x in (points, *grids))
        flat = _Couple.apply(points.reshape(-1, 3), frames, axes, inverse, has_grad, *grids)
        return flat.view(points.shape)
    for layer in layers:
        points = couple(layer.shifts, layer.axis, times, points, inverse)
    return points


def couple(shifts: Tensor, axis: int, times: Tensor, points: Tensor, inverse: bool) -> Tensor:
    """Apply the coupling `shifts` (T, K, G, G) or its inverse to points (..., 3) at `times`."""
    num_frames, num_knots, nodes, _ = shifts.shape
    table = shifts.flatten()

    # These four are indexed by axis: x, y, depth and time.
    coordinates = [*points.unbind(-1), times.expand(points.shape[:-1])]
    counts = (nodes, nodes, num_knots, num_frames)
    scales = (nodes - 1, nodes - 1, 1, 1)
    strides = (1, nodes, nodes * nodes, num_knots * nodes * nodes)

    # A point lies between up to eight grid lines along `axis`. `lines` holds their starts in the
    # table. They are a leading axis, because each operation costs a GPU a kernel launch.
    lines = torch.zeros_like(coordinates[TIME_AXIS], dtype=torch.long)[None]
    weights = points.new_ones((1, *points.shape[:-1]))
    for other in (TIME_AXIS, X_AXIS, Y_AXIS, DEPTH_AXIS):
        if other == axis:
            continue
        if not coordinates[other].is_floating_point():  # whole frames need no interpolation
            lines = lines.add(coordinates[other].clamp(0, num_frames - 1), alpha=strides[other])
            continue
        cell, fraction = locate_cells(coordinates[other] * scales[other], counts[other])
        lines = lines.add(cell, alpha=strides[other])
        lines = torch.cat([lines, lines + strides[other]])
        far_weights = weights * fraction
        weights = torch.cat([weights - far_weights, far_weights])

    def read_shift(node: Tensor) -> Tensor:
        """Interpolate the shifts (...) between the lines, at one node (...) along `axis`."""
        index = lines.add(node, alpha=strides[axis])
        return (table.index_select(0, index.flatten()).view(lines.shape) * weights).sum(0)

    position = coordinates[axis] * scales[axis]
    if inverse:
        with torch.no_grad():  # bisect for the segment whose image contains the position
            last_cell = counts[axis] - 2
            cell = torch.zeros_like(lines[0])
            for bit in reversed(range(last_cell.bit_length())):
                node = (cell + 2**bit).clamp(max=last_cell)
                cell = torch.where(node + read_shift(node) <= position, node, cell)
    else:
        cell, fraction = locate_cells(position, counts[axis])

    before = read_shift(cell)
    after = read_shift(cell + 1)
    if inverse:  # solve position = cell + fraction + lerp(before, after, fraction)
        fraction = clamp_inclusive((position - cell - before) / (1 + after - before), 1)
    shift = torch.lerp(before, after, fraction)

    sign = -1 if inverse else 1
    coordinates[axis] = coordinates[axis].add(shift, alpha=sign / scales[axis])
    return torch.stack(coordinates[:TIME_AXIS], -1)


def limit_slopes(shifts: Tensor, dim: int, drop: float) -> Tensor:
    """Return the mean of the upper and lower envelope that fall by at most `drop` along `dim`.

    >>> limit_slopes(torch.tensor([0.0, 3.0, 0.0]), 0, 1.0).tolist()
    [0.0, 2.0, 1.0]
    """
    shifts = shifts.movedim(dim, -1)
    # With this ramp added, valid shifts never fall, so the envelopes are running extremes.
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
    """`couple` with several grids in turn, for points (N, 3) in whole frames (N,) on a CPU."""

    @staticmethod
    def forward(
        ctx: Any,
        points: Tensor,
        frames: Tensor,
        axes: tuple[int, ...],
        inverse: bool,
        has_grad: bool,
        *grids: Tensor,
    ) -> Tensor:
        flat = to_array(points)
        inputs = np.empty((has_grad * len(grids), *flat.shape), flat.dtype)
        moved = kernels.couple(
            tuple(map(to_array, grids)), axes, to_array(frames), flat, inverse, inputs
        )
        ctx.save_for_backward(frames, *grids)
        ctx.arguments = axes, inputs, inverse
        return torch.from_numpy(moved)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        frames, *grids = map(to_array, ctx.saved_tensors)
        axes, inputs, inverse = ctx.arguments
        grad_grids = [torch.empty(shifts.shape, dtype=grad.dtype) for shifts in grids]
        outputs = tuple(values.numpy() for values in grad_grids)
        grad_points = kernels.couple_backward(
            tuple(grids), axes, frames, inputs, inverse, to_array(grad), outputs
        )
        return torch.from_numpy(grad_points), None, None, None, None, *grad_grids
