"""CPU kernels for the grid operations of the field, with their derivatives.

Each has a counterpart in PyTorch, which defines the operation and runs on every device: see
`grid_coupling`, `plane_coupling` and `volume` in `omni.field.model`.

Shapes: N points, T frames, K depth knots, G nodes per side of a grid, V voxels.
"""

from functools import partial

import numpy as np
from torch import Tensor

from omni.runtime.kernels import kernel, run_kernel

__all__ = [
    "couple",
    "couple_backward",
    "limit_slopes",
    "map_planes",
    "sample_voxels",
    "sample_voxels_backward",
    "smoothness_gradient",
    "to_array",
]

_ZERO, _ONE = np.float32(0), np.float32(1)


def to_array(tensor: Tensor) -> np.ndarray:
    """Return a tensor on the CPU as a contiguous array."""
    return tensor.detach().contiguous().numpy()


@kernel
def _locate(position: np.float32, count: int) -> tuple[int, np.float32, np.float32]:
    """Return the cell, the fraction within it, and 1 if the position is inside the grid, else 0."""
    clamped = min(position, np.float32(count - 1)) if position > _ZERO else _ZERO  # also for NaN
    cell = min(int(clamped), count - 2)
    return cell, clamped - np.float32(cell), _ONE if clamped == position else _ZERO


@kernel
def _bilinear(
    values: np.ndarray, index: int, step_b: int, step_c: int, b: np.float32, c: np.float32
) -> np.float32:
    low = values[np.uint64(index)]
    low_end = values[np.uint64(index + step_b)]
    high = values[np.uint64(index + step_c)]
    high_end = values[np.uint64(index + step_b + step_c)]
    low = low + b * (low_end - low)
    high = high + b * (high_end - high)
    return low + c * (high - low)


@kernel
def _describe_axis(shifts: np.ndarray, axis: int) -> tuple[int, int, np.float32]:
    """Return the nodes, the stride and the cells per unit length of a table along x, y or z."""
    _, knots, nodes, _ = shifts.shape
    if axis == 2:
        return knots, nodes * nodes, _ONE
    return nodes, nodes if axis else 1, np.float32(nodes - 1)


def couple(
    shifts: np.ndarray, axis: int, frames: np.ndarray, points: np.ndarray, inverse: bool
) -> np.ndarray:
    """Apply the coupling `shifts` (T, K, G, G), or its inverse, to points (N, 3) of frames (N,)."""
    result = points.copy()
    run_kernel(
        partial(_couple, shifts, axis, frames, points, inverse, result), len(points), len(points)
    )
    return result


@kernel
def _couple(
    shifts: np.ndarray,
    axis: int,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    result: np.ndarray,
    start: int,
    stop: int,
) -> None:
    axis_b = (axis + 1) % 3
    axis_c = (axis + 2) % 3
    count, step, scale = _describe_axis(shifts, axis)
    count_b, step_b, scale_b = _describe_axis(shifts, axis_b)
    count_c, step_c, scale_c = _describe_axis(shifts, axis_c)
    values = shifts.ravel()
    frame_size = count * count_b * count_c
    for n in range(np.uint64(start), np.uint64(stop)):
        position = points[n, axis] * scale
        i, a, _ = _locate(position, count)
        j, b, _ = _locate(points[n, axis_b] * scale_b, count_b)
        k, c, _ = _locate(points[n, axis_c] * scale_c, count_c)
        line = min(max(frames[n], 0), len(shifts) - 1) * frame_size + j * step_b + k * step_c
        before = _bilinear(values, line + i * step, step_b, step_c, b, c)
        after = _bilinear(values, line + (i + 1) * step, step_b, step_c, b, c)
        if inverse:  # walk to the segment whose image contains the position
            while i > 0 and position < np.float32(i) + before:
                i -= 1
                before, after = _bilinear(values, line + i * step, step_b, step_c, b, c), before
            while i < count - 2 and position > np.float32(i + 1) + after:
                i += 1
                before = after
                after = _bilinear(values, line + (i + 1) * step, step_b, step_c, b, c)
            a = min(max((position - np.float32(i) - before) / (_ONE + after - before), _ZERO), _ONE)
            result[n, axis] -= (before + a * (after - before)) / scale
        else:
            result[n, axis] += (before + a * (after - before)) / scale


def couple_backward(
    shifts: np.ndarray,
    axis: int,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    grad: np.ndarray,
    grad_shifts: np.ndarray,
) -> np.ndarray:
    """Write the gradient of `couple` to `grad_shifts`, and return that of its points (N, 3).

    `points` are the input of the forward map, which is the output of the inverse.
    """
    result = grad.copy()
    arrays = shifts, axis, frames, points, inverse, grad, grad_shifts, result
    run_kernel(partial(_couple_backward, *arrays), len(shifts), len(points) + shifts.size // 128)
    return result


@kernel
def _couple_backward(
    shifts: np.ndarray,
    axis: int,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    grad: np.ndarray,
    grad_shifts: np.ndarray,
    result: np.ndarray,
    start: int,
    stop: int,
) -> None:
    """Do the frames from `start` to `stop`, so that each sum has one thread and a fixed order."""
    axis_b = (axis + 1) % 3
    axis_c = (axis + 2) % 3
    count, step, scale = _describe_axis(shifts, axis)
    count_b, step_b, scale_b = _describe_axis(shifts, axis_b)
    count_c, step_c, scale_c = _describe_axis(shifts, axis_c)
    values = shifts.ravel()
    grad_values = grad_shifts.ravel()
    frame_size = count * count_b * count_c
    for node in range(np.uint64(start * frame_size), np.uint64(stop * frame_size)):
        grad_values[node] = 0
    for n in range(len(points)):
        g = grad[n, axis] / scale
        t = min(max(frames[n], 0), len(shifts) - 1)
        if g == 0 or not start <= t < stop:
            continue
        i, a, inside_a = _locate(points[n, axis] * scale, count)
        j, b, inside_b = _locate(points[n, axis_b] * scale_b, count_b)
        k, c, inside_c = _locate(points[n, axis_c] * scale_c, count_c)
        first = t * frame_size + i * step + j * step_b + k * step_c
        slope = _bilinear(values, first + step, step_b, step_c, b, c)
        slope = inside_a * (slope - _bilinear(values, first, step_b, step_c, b, c))
        if inverse:  # by the implicit function theorem
            g = -g / (_ONE + slope)
        slope_b = slope_c = _ZERO
        for far_c in range(2):
            weight_c = c if far_c else _ONE - c
            for far_b in range(2):
                weight_b = b if far_b else _ONE - b
                index = first + far_b * step_b + far_c * step_c
                before = np.uint64(index)
                after = np.uint64(index + step)
                value = values[before] + a * (values[after] - values[before])
                slope_b += weight_c * (value if far_b else -value)
                slope_c += weight_b * (value if far_c else -value)
                grad_values[before] += g * weight_b * weight_c * (_ONE - a)
                grad_values[after] += g * weight_b * weight_c * a
        result[n, axis] += g * slope * scale
        result[n, axis_b] += g * slope_b * scale_b * inside_b
        result[n, axis_c] += g * slope_c * scale_c * inside_c


@kernel
def map_planes(
    motion: np.ndarray,
    boxes: np.ndarray,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    limit: np.float32,
) -> np.ndarray:
    """Apply `PlaneCoupling` or its inverse to points (N, 3) of frames (N,), without derivatives."""
    result = points.copy()
    for n in range(len(points)):
        x = points[n, 0]
        y = points[n, 1]
        z = points[n, 2]
        t = np.uint64(min(max(frames[n], 0), len(motion) - 1))
        k = np.uint64(np.rint(min(z, np.float32(len(boxes) - 1))) if z > _ZERO else _ZERO)
        a = motion[t, k, 0]
        b = motion[t, k, 1]
        c = motion[t, k, 3]
        d = motion[t, k, 4]
        shift_x = motion[t, k, 2]
        shift_y = motion[t, k, 5]
        g = motion[t, k, 6]
        h = motion[t, k, 7]
        if inverse:
            x = boxes[k, 0] + boxes[k, 2] * x
            y = boxes[k, 1] + boxes[k, 3] * y
            divisor = min(max(_ONE + g * x + h * y, _ONE / limit), limit)
            x, y = x / divisor, y / divisor
            result[n, 0] = a * x + b * y + shift_x
            result[n, 1] = c * x + d * y + shift_y
        else:
            x = x - shift_x
            y = y - shift_y
            determinant = a * d - b * c
            x, y = (d * x - b * y) / determinant, (a * y - c * x) / determinant
            divisor = min(max(_ONE - g * x - h * y, _ONE / limit), limit)
            result[n, 0] = (x / divisor - boxes[k, 0]) / boxes[k, 2]
            result[n, 1] = (y / divisor - boxes[k, 1]) / boxes[k, 3]
    return result


def limit_slopes(lines: np.ndarray, drop: np.float32) -> None:
    """Let values (A, G, B) fall by at most `drop` per node along their middle axis, in place."""
    run_kernel(
        lambda start, stop: _limit_slopes(lines[start:stop], drop), len(lines), lines.size // 64
    )


@kernel
def _limit_slopes(lines: np.ndarray, drop: np.float32) -> None:
    flat = lines.ravel()
    step = lines.shape[2]
    size = lines.shape[1] * lines.shape[2]
    for block in range(len(lines)):
        first = np.uint64(block * size)
        folds = 0
        for k in range(np.uint64(size - step)):  # a view of each block would take far longer
            folds += flat[first + k] - flat[first + k + np.uint64(step)] > drop
        if folds:
            values = lines[block].ravel()
            upper = values.copy()
            lower = values.copy()
            last = len(values) - 1
            for k in range(size - step):
                upper[k + step] = max(upper[k + step], upper[k] - drop)
                lower[last - k - step] = min(lower[last - k - step], lower[last - k] + drop)
            for k in range(len(values)):
                values[k] = (upper[k] + lower[k]) * np.float32(0.5)


def smoothness_gradient(shifts: np.ndarray, weights: np.ndarray, grad: np.ndarray) -> None:
    """Write to `grad` the gradient of the weighted squared differences of `shifts` (T, K, G, G).

    `weights` (4, K) holds the weight of each knot's differences along the four axes.
    """
    nodes = shifts.shape[-1]
    y, x = np.divmod(np.arange(nodes**2), nodes)
    has_next = (np.array([y, x]) < nodes - 1).astype(np.float32)
    work = partial(_smoothness_gradient, shifts, 2 * weights, has_next, grad.ravel())
    run_kernel(work, len(shifts), shifts.size // 16)


@kernel
def _smoothness_gradient(
    shifts: np.ndarray,
    weights: np.ndarray,
    has_next: np.ndarray,
    grad: np.ndarray,
    start: int,
    stop: int,
) -> None:
    """Fill the frames from `start` to `stop`. A grid is its own neighbor where it has none."""
    num_frames, knots, nodes, _ = shifts.shape
    values = shifts.ravel()
    area = nodes * nodes
    for grid in range(start * knots, stop * knots):
        t = grid // knots
        k = grid % knots
        own = np.uint64(grid * area)
        earlier = np.uint64((grid - knots * (t > 0)) * area)
        later = np.uint64((grid + knots * (t + 1 < num_frames)) * area)
        near = np.uint64((grid - (k > 0)) * area)
        far = np.uint64((grid + (k + 1 < knots)) * area)
        by_time = weights[0, k]
        by_near = weights[1, k - 1]
        by_far = weights[1, k]
        for i in range(np.uint64(area)):
            value = values[own + i]
            in_time = (value - values[earlier + i]) + (value - values[later + i])
            in_depth = by_near * (value - values[near + i]) + by_far * (value - values[far + i])
            grad[own + i] = by_time * in_time + in_depth
        for axis in range(2):
            step = 1 if axis else nodes
            weight = weights[2 + axis, k]
            for here, there in ((own, own + np.uint64(step)), (own + np.uint64(step), own)):
                for i in range(np.uint64(area - step)):
                    grad[here + i] += (
                        weight * has_next[axis, i] * (values[here + i] - values[there + i])
                    )


@kernel
def _locate_voxel(
    boxes: np.ndarray, layout: np.ndarray, knot: int, x: np.float32, y: np.float32
) -> tuple[int, np.float32, np.float32, np.float32, np.float32]:
    """Return a position's first voxel in a slice, its fractions, and their slopes in x and y."""
    column, a, inside_x = _locate((x - boxes[knot, 0]) * boxes[knot, 2], layout[knot, 2])
    row, b, inside_y = _locate((y - boxes[knot, 1]) * boxes[knot, 3], layout[knot, 1])
    first = layout[knot, 0] + row * layout[knot, 2] + column
    return first, a, b, inside_x * boxes[knot, 2], inside_y * boxes[knot, 3]


def sample_voxels(
    voxels: np.ndarray, boxes: np.ndarray, layout: np.ndarray, points: np.ndarray
) -> np.ndarray:
    """Interpolate voxels (V, 4) at points (N, 3); see `VoxelGrid` for `boxes` and `layout`."""
    result = np.zeros((len(points), 4), np.float32)
    run_kernel(
        partial(_sample_voxels, voxels.ravel(), boxes, layout, points, result),
        len(points),
        len(points),
    )
    return result


@kernel
def _sample_voxels(
    values: np.ndarray,
    boxes: np.ndarray,
    layout: np.ndarray,
    points: np.ndarray,
    result: np.ndarray,
    start: int,
    stop: int,
) -> None:
    for n in range(np.uint64(start), np.uint64(stop)):
        near, c, _ = _locate(points[n, 2], len(boxes))
        for knot in range(near, near + 2):
            weight = _ONE - c if knot == near else c
            if weight == 0:
                continue
            first, a, b, _, _ = _locate_voxel(boxes, layout, knot, points[n, 0], points[n, 1])
            for channel in range(4):
                value = _bilinear(values, 4 * first + channel, 4, 4 * layout[knot, 2], a, b)
                result[n, channel] += weight * value


@kernel
def sample_voxels_backward(
    voxels: np.ndarray,
    boxes: np.ndarray,
    layout: np.ndarray,
    points: np.ndarray,
    grad: np.ndarray,
    grad_voxels: np.ndarray,
) -> np.ndarray:
    """Accumulate the gradient of `sample_voxels` in `grad_voxels`; return that of the points."""
    values = voxels.ravel()
    grad_values = grad_voxels.ravel()
    result = np.zeros_like(points)
    for n in range(len(points)):
        if grad[n, 0] == 0 and grad[n, 1] == 0 and grad[n, 2] == 0 and grad[n, 3] == 0:
            continue
        near, c, _ = _locate(points[n, 2], len(boxes))
        # On a knot, the derivative in depth is undefined, and the other slice need not be read.
        between = _ONE if 0 < c < 1 else _ZERO
        for knot in range(near, near + 2):
            weight, sign = (_ONE - c, -between) if knot == near else (c, between)
            if weight == 0:
                continue
            first, a, b, scale_x, scale_y = _locate_voxel(
                boxes, layout, knot, points[n, 0], points[n, 1]
            )
            for channel in range(4):
                g = grad[n, channel]
                index = 4 * first + channel
                step = 4 * layout[knot, 2]
                top = np.uint64(index)
                top_end = np.uint64(index + 4)
                low = np.uint64(index + step)
                low_end = np.uint64(index + step + 4)
                slope_top = values[top_end] - values[top]
                slope_low = values[low_end] - values[low]
                upper = values[top] + a * slope_top
                lower = values[low] + a * slope_low
                result[n, 2] += g * sign * (upper + b * (lower - upper))
                g *= weight
                result[n, 0] += g * scale_x * (slope_top + b * (slope_low - slope_top))
                result[n, 1] += g * scale_y * (lower - upper)
                grad_values[top] += g * (_ONE - a) * (_ONE - b)
                grad_values[top_end] += g * a * (_ONE - b)
                grad_values[low] += g * (_ONE - a) * b
                grad_values[low_end] += g * a * b
    return result
