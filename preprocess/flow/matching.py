"""The truncated color and gradient cost of matching two pixels, and the loops that evaluate it.

Images are the `(h, w, 4)` uint8 results of `matching_features`.
"""

import numpy as np

from omni.geometry.bilinear import split_position
from omni.runtime.kernels import as_input, kernel

__all__ = ["compute_warped_cost", "find_best_displacements"]

MAX_COLOR_COST_GRAY_LEVELS = 24
"""Limit on the cost of a color difference. Larger ones come from occlusions or highlights."""

MAX_GRADIENT_COST_GRAY_LEVELS = 8
"""Limit on the cost of a difference between image gradients."""

_COST_UNIT_GRAY_LEVELS = np.float32(0.25)
"""Unit of the integer costs of `_combine_differences`."""

_BLOCK_SIDE_PX = 7
"""Side of the blocks over which matching costs are summed."""


def compute_warped_cost(source: np.ndarray, target: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Compute the `(h, w)` float32 cost of each vector of an `(h, w, 2)` flow, in gray levels.

    The target is sampled bilinearly, with its border replicated.
    """
    height, width = source.shape[:2]
    assert target.shape == source.shape and flow.shape == (height, width, 2)
    cost = np.empty((height, width), np.float32)
    _fill_warped_cost(
        source.view(np.uint32).reshape(height, width),
        target.view(np.uint32).ravel(),
        as_input(flow, np.float32).reshape(height, -1),
        np.empty((4, width), np.uint32),
        np.empty((2, width), np.float32),
        cost,
    )
    return cost


def find_best_displacements(
    source: np.ndarray, target: np.ndarray, displacements: np.ndarray
) -> np.ndarray:
    """Find the displacement that minimizes the cost of the 7 x 7 block around each pixel.

    Args:
        source: Features of the source frame.
        target: Features of the target frame, whose border is replicated.
        displacements: `(D, 2)` integer candidates (dx, dy), fewer than 65536.

    Returns:
        `(h, w)` indices into `displacements`. Ties go to the lowest index.
    """
    height, width = source.shape[:2]
    radius = np.abs(displacements).max()
    # With rows of equal length in all images, a displacement is an offset in a flat array.
    margin = _BLOCK_SIDE_PX // 2
    stride = width + 2 * max(radius, margin)

    def flatten(image: np.ndarray, rows: tuple[int, int], columns: tuple[int, int]) -> np.ndarray:
        padded = np.pad(image.transpose(2, 0, 1), ((0, 0), rows, columns), "edge")
        return as_input(padded.reshape(4, -1))

    first = flatten(source, rows=(0, 0), columns=(0, stride - width))
    second = flatten(target, rows=(radius, radius + 1), columns=(radius, stride - width - radius))
    cost = np.zeros((height + 2 * margin + 1) * stride, np.uint8)
    cells = np.arange(len(cost), dtype=np.uint32).reshape(-1, stride)[:-1, : width + 2 * margin]
    mirrored = np.pad(cells[margin:-margin, margin:-margin], margin, "reflect")
    border = cells[cells != mirrored]
    originals = mirrored[cells != mirrored]
    min_cost, best = np.full((2, height * stride), 2**16 - 1, np.uint16)
    column_sums = np.empty(len(best) + _BLOCK_SIDE_PX, np.uint16)
    offsets = as_input((displacements + radius) @ (1, stride), np.int64)
    _try_offsets(
        first, second, offsets, stride, (originals, border), cost, column_sums, min_cost, best
    )
    return best.reshape(height, stride)[:, :width]


@kernel
def _try_offsets(
    source: np.ndarray,
    target: np.ndarray,
    offsets: np.ndarray,
    stride: int,
    mirror: tuple[np.ndarray, np.ndarray],
    cost: np.ndarray,
    column_sums: np.ndarray,
    min_cost: np.ndarray,
    best: np.ndarray,
) -> None:
    """Rate each offset in the flat arrays, whose border repeats the cells that `mirror` lists."""
    margin = _BLOCK_SIDE_PX // 2
    for index in range(len(offsets)):
        _fill_shifted_cost(source, target, offsets[index], cost[margin * stride + margin :])
        _copy_cells(cost, mirror[0], mirror[1])
        _keep_best_blocks(cost, stride, index, column_sums, min_cost, best)


@kernel
def _combine_differences(gray: np.uint8, chroma: np.uint8, dx: np.uint8, dy: np.uint8) -> np.uint8:
    """Combine the absolute differences of the four features into an integer cost.

    Color has half the weight of the gradient because it varies with illumination.
    """
    color = _add_truncated(gray, chroma, np.uint8(2 * MAX_COLOR_COST_GRAY_LEVELS))
    gradient = _add_truncated(dx, dy, np.uint8(2 * MAX_GRADIENT_COST_GRAY_LEVELS))
    return np.uint8(color + gradient + gradient)


@kernel
def _add_truncated(first: np.uint8, second: np.uint8, limit: np.uint8) -> np.uint8:
    """Return `min(first + second, limit)` without overflowing, for a limit below 128."""
    return np.minimum(np.uint8(np.minimum(first, limit) + np.minimum(second, limit)), limit)


@kernel
def _difference(first: np.uint8, second: np.uint8) -> np.uint8:
    return np.uint8(np.maximum(first, second) - np.minimum(first, second))


@kernel
def _fill_shifted_cost(
    source: np.ndarray, target: np.ndarray, offset: int, cost: np.ndarray
) -> None:
    """Write the cost between flat channels `source` (4, n) and `target[:, offset:]` to `cost`."""
    for i in range(source.shape[1]):
        j = np.uint64(i + offset)
        cost[i] = _combine_differences(
            _difference(source[0, i], target[0, j]),
            _difference(source[1, i], target[1, j]),
            _difference(source[2, i], target[2, j]),
            _difference(source[3, i], target[3, j]),
        )


@kernel
def _copy_cells(values: np.ndarray, sources: np.ndarray, targets: np.ndarray) -> None:
    for i in range(len(sources)):
        values[targets[i]] = values[sources[i]]


@kernel
def _keep_best_blocks(
    cost: np.ndarray,
    stride: int,
    index: int,
    column_sums: np.ndarray,
    min_cost: np.ndarray,
    best: np.ndarray,
) -> None:
    """Sum a flat cost image over blocks, and set `best` to `index` where that lowers `min_cost`."""
    for i in range(len(column_sums)):
        total = np.uint16(0)
        for k in range(_BLOCK_SIDE_PX):
            total = np.uint16(total + cost[np.uint64(i + k * stride)])
        column_sums[i] = total
    for i in range(len(best)):
        total = np.uint16(0)
        for k in range(_BLOCK_SIDE_PX):
            total = np.uint16(total + column_sums[np.uint64(i + k)])
        # Arithmetic instead of a conditional store, which would not be vectorized.
        best[i] += (total < min_cost[i]) * (index - best[i])
        min_cost[i] = np.minimum(total, min_cost[i])


@kernel
def _interpolate_difference(
    pixel: np.uint32, corners: tuple, right: np.float32, down: np.float32, channel: np.uint8
) -> np.float32:
    """Compare one channel of a packed pixel with the bilinear blend of four packed `corners`."""
    shift = np.uint32(8 * channel)
    a = np.float32(np.uint8(corners[0] >> shift))
    b = np.float32(np.uint8(corners[1] >> shift))
    c = np.float32(np.uint8(corners[2] >> shift))
    d = np.float32(np.uint8(corners[3] >> shift))
    upper = a + right * (b - a)
    lower = c + right * (d - c)
    value = np.rint(upper + down * (lower - upper))
    return abs(value - np.float32(np.uint8(pixel >> shift)))


@kernel
def _fill_warped_cost(
    source: np.ndarray,
    target: np.ndarray,
    flow: np.ndarray,
    corners: np.ndarray,
    fractions: np.ndarray,
    cost: np.ndarray,
) -> None:
    """Evaluate a flow (h, 2 w) between packed pixels `source` (h, w) and `target` (h w,).

    Each row takes three loops, of which only the lookup is not vectorized. They communicate through
    the buffers `corners` (4, w) and `fractions` (2, w).
    """
    height, width = source.shape
    max_color = np.float32(2 * MAX_COLOR_COST_GRAY_LEVELS)
    max_gradient = np.float32(2 * MAX_GRADIENT_COST_GRAY_LEVELS)
    next_x = np.uint32(width > 1)
    next_y = np.uint32(width * (height > 1))
    for y in range(height):
        for x in range(width):
            u = flow[y, np.uint64(2 * x)]
            v = flow[y, np.uint64(2 * x + 1)]
            column, fractions[0, x] = split_position(u + np.float32(np.int32(x)), width)
            row, fractions[1, x] = split_position(v + np.float32(y), height)
            corners[0, x] = row * width + column
        for x in range(width):
            i = corners[0, x]
            corners[0, x] = target[i]
            corners[1, x] = target[i + next_x]
            corners[2, x] = target[i + next_y]
            corners[3, x] = target[i + next_y + next_x]
        for x in range(width):
            around = corners[0, x], corners[1, x], corners[2, x], corners[3, x]
            pixel = source[y, x]
            right = fractions[0, x]
            down = fractions[1, x]
            color = _interpolate_difference(pixel, around, right, down, np.uint8(0))
            color += _interpolate_difference(pixel, around, right, down, np.uint8(1))
            gradient = _interpolate_difference(pixel, around, right, down, np.uint8(2))
            gradient += _interpolate_difference(pixel, around, right, down, np.uint8(3))
            # This is `_combine_differences`, without the conversion to bytes.
            color = color if color < max_color else max_color
            gradient = gradient if gradient < max_gradient else max_gradient
            cost[y, x] = _COST_UNIT_GRAY_LEVELS * (color + gradient + gradient)
