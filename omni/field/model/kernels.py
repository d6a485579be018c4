"""CPU kernels for the grid operations of the field, with their derivatives.

Each has a counterpart in PyTorch, which defines the operation and runs on every device: see
`grid_coupling`, `plane_coupling` and `volume` in `omni.field.model`.

In a coupling, the transformed axis is called a, and the other two b and c. A point lies in the cell
(i, j, k) along these axes, at the fractions (a, b, c) within it. A step is the distance between two
adjacent nodes in a flattened array. Indices are unsigned where possible, which saves Numba's test
for negative indices.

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

_ZERO = np.float32(0)
"""Zero in single precision. With a Python number, Numba would compute in double precision."""

_ONE = np.float32(1)
"""One in single precision."""

Grids = tuple[np.ndarray, ...]


def to_array(tensor: Tensor) -> np.ndarray:
    """Return a tensor on the CPU as a contiguous array."""
    return np.asarray(tensor.numpy(force=True), order="C")  # this never lets go of the GIL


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
    """Interpolate flat `values` at the fractions b and c of the cell that starts at `index`."""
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
    grids: Grids,
    axes: tuple[int, ...],
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    inputs: np.ndarray,
) -> np.ndarray:
    """Apply L couplings in turn, or their inverses, to points (N, 3) of frames (N,).

    Args:
        grids: The shifts (T, K, G, G) of each coupling.
        axes: The axis that each transforms.
        frames: Frames of the points.
        points: The points.
        inverse: Whether to apply the inverses.
        inputs: (L, N, 3) output for the input of each forward map, which is the output of its
            inverse; or (0, N, 3).
    """
    result = points.copy()
    work = partial(_couple_all, grids, axes, frames, inverse, result, inputs)
    run_kernel(work, len(points), operations=len(grids) * len(points))
    return result


@kernel
def _couple_all(
    grids: Grids,
    axes: tuple[int, ...],
    frames: np.ndarray,
    inverse: bool,
    points: np.ndarray,
    inputs: np.ndarray,
    start: int,
    stop: int,
) -> None:
    flat = points.ravel()
    for k in range(len(grids)):
        if inverse:
            _couple(grids[k], axes[k], frames, inverse, points, start, stop)
        if len(inputs):
            saved = inputs[k].ravel()
            for i in range(np.uint64(3 * start), np.uint64(3 * stop)):
                saved[i] = flat[i]
        if not inverse:
            _couple(grids[k], axes[k], frames, inverse, points, start, stop)


@kernel
def _couple(
    shifts: np.ndarray,
    axis: int,
    frames: np.ndarray,
    inverse: bool,
    points: np.ndarray,
    start: int,
    stop: int,
) -> None:
    """Add the shifts to the points from `start` to `stop`, or subtract them."""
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
        t = min(max(frames[n], 0), len(shifts) - 1)
        line = t * frame_size + j * step_b + k * step_c
        before = _bilinear(values, line + i * step, step_b, step_c, b, c)
        after = _bilinear(values, line + (i + 1) * step, step_b, step_c, b, c)

        if inverse:  # walk to the segment whose image contains the position
            while i > 0 and position < np.float32(i) + before:
                i -= 1
                after = before
                before = _bilinear(values, line + i * step, step_b, step_c, b, c)
            while i < count - 2 and position > np.float32(i + 1) + after:
                i += 1
                before = after
                after = _bilinear(values, line + (i + 1) * step, step_b, step_c, b, c)
            a = min(max((position - np.float32(i) - before) / (_ONE + after - before), _ZERO), _ONE)
            points[n, axis] -= (before + a * (after - before)) / scale
        else:
            points[n, axis] += (before + a * (after - before)) / scale


def couple_backward(
    grids: Grids,
    axes: tuple[int, ...],
    frames: np.ndarray,
    inputs: np.ndarray,
    inverse: bool,
    grad: np.ndarray,
    grad_grids: Grids,
) -> np.ndarray:
    """Write the gradients of `couple` to `grad_grids`, and return the points' gradient (N, 3)."""
    result = grad.copy()
    work = partial(_couple_all_backward, grids, axes, frames, inputs, inverse, grad_grids, result)
    operations = sum(len(grad) + shifts.size // 128 for shifts in grids)
    run_kernel(work, len(grids[0]), operations)
    return result


@kernel
def _couple_all_backward(
    grids: Grids,
    axes: tuple[int, ...],
    frames: np.ndarray,
    inputs: np.ndarray,
    inverse: bool,
    grad_grids: Grids,
    grad: np.ndarray,
    start: int,
    stop: int,
) -> None:
    for k in range(len(grids) - 1, -1, -1):
        _couple_backward(
            grids[k], axes[k], frames, inputs[k], inverse, grad_grids[k], grad, start, stop
        )


@kernel
def _couple_backward(
    shifts: np.ndarray,
    axis: int,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    grad_shifts: np.ndarray,
    grad: np.ndarray,
    start: int,
    stop: int,
) -> None:
    """Compute the gradients in the frames from `start` to `stop`, and pass `grad` (N, 3) back.

    The work is divided by frames, not by points, so that each sum has one thread and a fixed order.
    """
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
        t = min(max(frames[n], 0), len(shifts) - 1)
        if not start <= t < stop or grad[n, axis] == 0:
            continue

        grad_shift = grad[n, axis] / scale
        i, a, inside_a = _locate(points[n, axis] * scale, count)
        j, b, inside_b = _locate(points[n, axis_b] * scale_b, count_b)
        k, c, inside_c = _locate(points[n, axis_c] * scale_c, count_c)
        first = t * frame_size + i * step + j * step_b + k * step_c
        shift_after = _bilinear(values, first + step, step_b, step_c, b, c)
        shift_before = _bilinear(values, first, step_b, step_c, b, c)
        slope = inside_a * (shift_after - shift_before)
        if inverse:  # by the implicit function theorem
            grad_shift = -grad_shift / (_ONE + slope)

        slope_b = _ZERO
        slope_c = _ZERO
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
                grad_values[before] += grad_shift * weight_b * weight_c * (_ONE - a)
                grad_values[after] += grad_shift * weight_b * weight_c * a

        grad[n, axis] += grad_shift * slope * scale
        grad[n, axis_b] += grad_shift * slope_b * scale_b * inside_b
        grad[n, axis_c] += grad_shift * slope_c * scale_c * inside_c


@kernel
def map_planes(
    motion: np.ndarray,
    boxes: np.ndarray,
    frames: np.ndarray,
    points: np.ndarray,
    inverse: bool,
    limit: np.float32,
) -> np.ndarray:
    """Apply `PlaneCoupling` or its inverse to points (N, 3) of frames (N,), without derivatives.

    See that class for `motion` and `boxes`. `limit` is the largest foreshortening.
    """
    result = points.copy()
    for n in range(len(points)):
        x = points[n, 0]
        y = points[n, 1]
        z = points[n, 2]
        t = np.uint64(min(max(frames[n], 0), len(motion) - 1))
        k = np.uint64(np.rint(min(z, np.float32(len(boxes) - 1))) if z > _ZERO else _ZERO)

        a11 = motion[t, k, 0]
        a12 = motion[t, k, 1]
        a21 = motion[t, k, 3]
        a22 = motion[t, k, 4]
        b1 = motion[t, k, 2]
        b2 = motion[t, k, 5]
        g1 = motion[t, k, 6]
        g2 = motion[t, k, 7]
        left, top = boxes[k, 0], boxes[k, 1]
        width, height = boxes[k, 2], boxes[k, 3]

        if inverse:
            x = left + width * x
            y = top + height * y
            divisor = min(max(_ONE + g1 * x + g2 * y, _ONE / limit), limit)
            x, y = x / divisor, y / divisor
            result[n, 0] = a11 * x + a12 * y + b1
            result[n, 1] = a21 * x + a22 * y + b2
        else:
            x = x - b1
            y = y - b2
            determinant = a11 * a22 - a12 * a21
            x, y = (a22 * x - a12 * y) / determinant, (a11 * y - a21 * x) / determinant
            divisor = min(max(_ONE - g1 * x - g2 * y, _ONE / limit), limit)
            result[n, 0] = (x / divisor - left) / width
            result[n, 1] = (y / divisor - top) / height
    return result


def limit_slopes(lines: np.ndarray, drop: np.float32) -> None:
    """Let values (A, G, B) fall by at most `drop` per node along their middle axis, in place."""

    def work(start: int, stop: int) -> None:
        _limit_slopes(lines[start:stop], drop)

    run_kernel(work, len(lines), operations=lines.size // 64)


@kernel
def _limit_slopes(lines: np.ndarray, drop: np.float32) -> None:
    """Replace each block (G, B) that falls too steeply by the mean of its two envelopes."""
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
    run_kernel(work, len(shifts), operations=shifts.size // 16)


@kernel
def _smoothness_gradient(
    shifts: np.ndarray,
    weights: np.ndarray,
    has_next: np.ndarray,
    grad: np.ndarray,
    start: int,
    stop: int,
) -> None:
    """Write the gradient of the frames from `start` to `stop`.

    `has_next` (2, G * G) is 1 at the nodes that have a successor in y and in x, and 0 elsewhere.
    """
    num_frames, knots, nodes, _ = shifts.shape
    values = shifts.ravel()
    area = nodes * nodes
    for grid in range(start * knots, stop * knots):
        t = grid // knots
        k = grid % knots

        # A grid stands in for its missing neighbors in time and depth, which gives no difference.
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

        for axis in range(2):  # y and x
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
    """Locate a position in the slice of a knot.

    Returns:
        The index of the top left voxel of its cell, its fractions a in x and b in y within the
        cell, and the derivatives da/dx and db/dy.
    """
    left, top = boxes[knot, 0], boxes[knot, 1]
    scale_x, scale_y = boxes[knot, 2], boxes[knot, 3]
    first = layout[knot, 0]
    rows, columns = layout[knot, 1], layout[knot, 2]

    column, a, inside_x = _locate((x - left) * scale_x, columns)
    row, b, inside_y = _locate((y - top) * scale_y, rows)
    return first + row * columns + column, a, b, inside_x * scale_x, inside_y * scale_y


def sample_voxels(
    voxels: np.ndarray, boxes: np.ndarray, layout: np.ndarray, points: np.ndarray
) -> np.ndarray:
    """Interpolate voxels (V, 4) at points (N, 3); see `VoxelGrid` for `boxes` and `layout`."""
    result = np.zeros((len(points), 4), np.float32)
    work = partial(_sample_voxels, voxels.ravel(), boxes, layout, points, result)
    run_kernel(work, len(points), operations=len(points))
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
    """Interpolate the flat voxels (4 V,) at the points from `start` to `stop`, into `result`."""
    for n in range(np.uint64(start), np.uint64(stop)):
        near, c, _ = _locate(points[n, 2], len(boxes))
        for knot in range(near, near + 2):
            weight = _ONE - c if knot == near else c
            if weight == 0:
                continue
            first, a, b, _, _ = _locate_voxel(boxes, layout, knot, points[n, 0], points[n, 1])
            columns = layout[knot, 2]
            for channel in range(4):
                value = _bilinear(values, 4 * first + channel, 4, 4 * columns, a, b)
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
    """Add the gradient of `sample_voxels` to `grad_voxels`; return the points' gradient (N, 3)."""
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
            weight = _ONE - c if knot == near else c
            sign = -between if knot == near else between
            if weight == 0:
                continue
            first, a, b, scale_x, scale_y = _locate_voxel(
                boxes, layout, knot, points[n, 0], points[n, 1]
            )
            columns = layout[knot, 2]
            for channel in range(4):
                grad_value = grad[n, channel]
                index = 4 * first + channel
                step = 4 * columns
                top_left = np.uint64(index)
                top_right = np.uint64(index + 4)
                bottom_left = np.uint64(index + step)
                bottom_right = np.uint64(index + step + 4)

                slope_top = values[top_right] - values[top_left]
                slope_bottom = values[bottom_right] - values[bottom_left]
                upper = values[top_left] + a * slope_top
                lower = values[bottom_left] + a * slope_bottom
                result[n, 2] += grad_value * sign * (upper + b * (lower - upper))
                grad_value *= weight
                result[n, 0] += grad_value * scale_x * (slope_top + b * (slope_bottom - slope_top))
                result[n, 1] += grad_value * scale_y * (lower - upper)

                grad_values[top_left] += grad_value * (_ONE - a) * (_ONE - b)
                grad_values[top_right] += grad_value * a * (_ONE - b)
                grad_values[bottom_left] += grad_value * (_ONE - a) * b
                grad_values[bottom_right] += grad_value * a * b
    return result
