"""Sample flows and images bilinearly at scattered positions, replicating the border.

The center of the top-left pixel is at (0.5, 0.5).
"""

import math
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from scipy.ndimage import map_coordinates
from torch import Tensor

from omni.geometry.splines import locate_cells
from omni.runtime.kernels import as_input, inline_kernel, kernel

__all__ = [
    "bracket",
    "sample_color",
    "sample_colors",
    "sample_image",
    "sample_map",
    "sample_plane",
    "sample_vector",
    "sample_video",
    "split_position",
]


_BLOCK_POINTS = 256
"""Number of points that `_fill_video_samples` processes at once."""

_BLOCK = np.dtype(
    [
        ("index", "u4", _BLOCK_POINTS),
        ("fractions", "f4", (2, _BLOCK_POINTS)),
        ("corners", "u4", (4, _BLOCK_POINTS)),
    ]
)
"""Buffers of `_fill_video_samples`."""


@inline_kernel
def sample_vector(
    values: np.ndarray, start: int, height: int, width: int, spacing: int, x: float, y: float
) -> tuple[np.float32, np.float32]:
    """Sample a flow at one position, for use in other kernels.

    Args:
        values: (P, 2) concatenated flows.
        start: Index in `values` of the flow's first sample.
        height: Its number of rows.
        width: Its number of columns.
        spacing: Distance in pixels between its samples.
        x: Horizontal position in pixels.
        y: Vertical position.
    """
    half = np.float32(0.5)
    step = np.float32(spacing)
    x0, x1, right = bracket((np.float32(x) - half) / step, width)
    y0, y1, down = bracket((np.float32(y) - half) / step, height)
    top = np.uint64(start + y0 * width)
    bottom = np.uint64(start + y1 * width)
    a = top + x0
    b = top + x1
    c = bottom + x0
    d = bottom + x1
    return (
        _blend(values[a, 0], values[b, 0], values[c, 0], values[d, 0], right, down),
        _blend(values[a, 1], values[b, 1], values[c, 1], values[d, 1], right, down),
    )


@inline_kernel
def sample_color(image: np.ndarray, x: float, y: float) -> tuple[np.float32, ...]:
    """Return the three channels of an image (h, w, 3) at one position, for use in other kernels."""
    x0, x1, right = bracket(np.float32(x) - np.float32(0.5), image.shape[1])
    y0, y1, down = bracket(np.float32(y) - np.float32(0.5), image.shape[0])
    return (
        _blend(image[y0, x0, 0], image[y0, x1, 0], image[y1, x0, 0], image[y1, x1, 0], right, down),
        _blend(image[y0, x0, 1], image[y0, x1, 1], image[y1, x0, 1], image[y1, x1, 1], right, down),
        _blend(image[y0, x0, 2], image[y0, x1, 2], image[y1, x0, 2], image[y1, x1, 2], right, down),
    )


@inline_kernel
def sample_plane(
    values: np.ndarray, start: int, stride: int, size: tuple[int, int], x: float, y: float
) -> np.float32:
    """Sample one channel of an image in a flat array at pixel indices, for use in other kernels.

    The image has `size` (h, w), begins at `start`, and has `stride` values per pixel.
    """
    x0, x1, right = bracket(np.float32(x), size[1])
    y0, y1, down = bracket(np.float32(y), size[0])
    top = np.uint64(start + stride * y0 * size[1])
    bottom = np.uint64(start + stride * y1 * size[1])
    a = np.uint64(stride * x0)
    b = np.uint64(stride * x1)
    return _blend(
        values[top + a], values[top + b], values[bottom + a], values[bottom + b], right, down
    )


def sample_image(image: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the values (...) of a float image (h, w) at positions (..., 2), without a kernel."""
    indices = np.moveaxis(xy, -1, 0)[::-1] - 0.5
    return map_coordinates(image, indices, order=1, mode="nearest")


def sample_map(values: Tensor, uv: Tensor) -> Tensor:
    """Sample a map (C, r, c) bilinearly at positions (N, 2) from 0 to 1, giving float32 (N, C)."""
    grid = 2 * uv[None, None] - 1
    samples = F.grid_sample(values[None].float(), grid, padding_mode="border", align_corners=False)
    return samples[0, :, 0].T


def sample_colors(image: np.ndarray, xy: np.ndarray, offsets: np.ndarray) -> np.ndarray:
    """Sample patches bilinearly, replicating the image border.

    Args:
        image: (h, w, 3) uint8 image.
        xy: (..., 2) patch centers.
        offsets: (P, 2) sample offsets.

    Returns:
        (..., P, 3) uint8 colors.
    """
    assert image.shape[2] == 3
    centers = as_input(xy, np.float32).reshape(-1, 2)
    colors = np.empty((len(centers), len(offsets), 3), np.uint8)
    _fill_colors(as_input(image), centers, as_input(offsets, np.float32), colors)
    return colors.reshape(*xy.shape[:-1], len(offsets), 3)


@kernel
def _fill_colors(
    image: np.ndarray, xy: np.ndarray, offsets: np.ndarray, colors: np.ndarray
) -> None:
    for n in range(len(xy)):
        for p in range(len(offsets)):
            color = sample_color(image, xy[n, 0] + offsets[p, 0], xy[n, 1] + offsets[p, 1])
            for c in range(3):
                colors[n, p, c] = np.rint(color[c])


def sample_video(video: Tensor, xy: Tensor, frames: Tensor) -> Tensor:
    """Sample a video bilinearly on its device, differentiably in the positions.

    Args:
        video: (T, h, w, 3) uint8 frames.
        xy: (..., 2) float32 positions.
        frames: (...) valid frame indices, which are broadcast against the positions.

    Returns:
        (..., 3) float32 colors in gray levels, which need not be contiguous.
    """
    shape = np.broadcast_shapes(xy.shape[:-1], frames.shape)
    if video.device.type == "cpu" and not xy.requires_grad and min(video.shape[1:3]) > 1:
        # Operations on whole channels are several times as fast as those along a short last axis.
        colors = torch.empty(3, *shape, dtype=torch.float32)
        _fill_video_samples(
            as_input(video.numpy()),
            as_input(xy.expand(*shape, 2).reshape(-1).numpy(), np.float32),
            as_input(frames.int().expand(shape).reshape(-1).numpy()),
            np.empty(1, _BLOCK),
            colors.view(3, math.prod(shape)).numpy(),
        )
        return colors.movedim(0, -1)
    height, width = video.shape[1:3]
    pixels = video.flatten(0, 2)
    column, a = locate_cells(xy[..., 0] - 0.5, max(width, 2))
    row, b = locate_cells(xy[..., 1] - 0.5, max(height, 2))
    first = (frames * height + row) * width + column
    right = min(width - 1, 1)
    down = min(height - 1, 1) * width
    index = torch.stack([first, first + right, first + down, first + down + right])
    corners = pixels.index_select(0, index.flatten())
    start, end = corners.view(2, 2, *shape, 3).float().unbind(1)
    upper, lower = torch.lerp(start, end, a[..., None])
    return torch.lerp(upper, lower, b[..., None])


@kernel
def _fill_video_samples(
    video: np.ndarray, xy: np.ndarray, frames: np.ndarray, buffers: np.ndarray, colors: np.ndarray
) -> None:
    """Fill colors (3, N) at flat positions (2 N,), in loops of which only the lookup is scalar."""
    _, height, width, _ = video.shape
    flat = video.reshape(-1)
    block = buffers[0]
    half = np.float32(0.5)
    corners = block.corners
    for first in range(0, len(frames), _BLOCK_POINTS):
        count = min(_BLOCK_POINTS, len(frames) - first)
        for k in range(count):
            x = xy[np.uint64(2 * (first + k))]
            y = xy[np.uint64(2 * (first + k) + 1)]
            column, block.fractions[0, k] = split_position(x - half, width)
            row, block.fractions[1, k] = split_position(y - half, height)
            block.index[k] = row * np.int32(width) + column
        for k in range(count):
            t = min(max(frames[np.uint64(first + k)], 0), len(video) - 1)
            above = 3 * (t * height * width + block.index[k])
            below = above + 3 * width
            # The word of a right pixel starts a byte early, so that it ends within the video.
            corners[0, k] = _read_word(flat, above)
            corners[1, k] = _read_word(flat, above + 2)
            corners[2, k] = _read_word(flat, below)
            corners[3, k] = _read_word(flat, below + 2)
        for k in range(count):
            for channel in range(3):
                left = np.uint32(8 * channel)
                right = np.uint32(8 * channel + 8)
                colors[channel, np.uint64(first + k)] = _blend(
                    np.uint8(corners[0, k] >> left),
                    np.uint8(corners[1, k] >> right),
                    np.uint8(corners[2, k] >> left),
                    np.uint8(corners[3, k] >> right),
                    block.fractions[0, k],
                    block.fractions[1, k],
                )


@inline_kernel
def _read_word(values: np.ndarray, start: int) -> np.uint32:
    """Join four bytes, which the compiler reads at once."""
    low = values[np.uint64(start)] | values[np.uint64(start + 1)] << 8
    return np.uint32(low | values[np.uint64(start + 2)] << 16 | values[np.uint64(start + 3)] << 24)


@inline_kernel
def split_position(position: np.float32, size: int) -> tuple[np.int32, np.float32]:
    """Return the first of two adjacent indices below `size`, and the weight of the second."""
    last = np.float32(size - 1)
    last_start = np.float32(size - 2 if size > 1 else 0)
    position = position if position > np.float32(0) else np.float32(0)  # also replaces NaN
    position = position if position < last else last
    index = np.int32(position if position < last_start else last_start)
    return index, position - np.float32(index)


@kernel
def _blend(a: Any, b: Any, c: Any, d: Any, right: np.float32, down: np.float32) -> np.float32:
    """Interpolate between the corners of a cell, which are given row by row."""
    upper = np.float32(a) + right * (np.float32(b) - np.float32(a))
    lower = np.float32(c) + right * (np.float32(d) - np.float32(c))
    return upper + down * (lower - upper)


@kernel
def bracket(position: np.float32, size: int) -> tuple[np.uint32, np.uint32, np.float32]:
    """Return the indices below `size` on both sides of a position, and the weight of the second."""
    last = np.float32(size - 1)
    position = position if position > np.float32(0) else np.float32(0)  # also replaces NaN
    position = position if position < last else last
    index = np.uint32(position)
    return index, np.uint32(index + (position < last)), position - np.floor(position)
