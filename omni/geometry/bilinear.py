"""Sample flows and images bilinearly at scattered positions, replicating the border.

The center of the top-left pixel is at (0.5, 0.5).
"""

import numpy as np
import torch
from torch import Tensor

from omni.geometry.splines import locate_cells
from omni.runtime.kernels import as_input, kernel

__all__ = ["sample_colors", "sample_flows", "sample_video"]


def sample_flows(
    values: np.ndarray, unit: float, layout: np.ndarray, xy: np.ndarray, offsets: np.ndarray
) -> np.ndarray:
    """Sample K flows at S offsets from N positions each, and return (S, K, N, 2) displacements.

    Args:
        values: (P, 2) concatenated flows.
        unit: Pixels per unit of `values`.
        layout: (K, 4) start in `values`, height, width and spacing of each flow.
        xy: (K, N, 2) positions.
        offsets: (S, 2) float32 offsets.
    """
    start, height, width, _ = layout.T
    assert len(layout) == len(xy) and (start + height * width <= len(values)).all()
    samples = np.empty((len(offsets), *xy.shape), np.float32)
    _fill_samples(
        as_input(values),
        np.float32(unit),
        as_input(layout),
        as_input(xy, np.float32),
        offsets,
        samples,
    )
    return samples


@kernel
def _fill_samples(
    values: np.ndarray,
    unit: np.float32,
    layout: np.ndarray,
    xy: np.ndarray,
    offsets: np.ndarray,
    samples: np.ndarray,
) -> None:
    half, one = np.float32(0.5), np.float32(1)
    for k in range(xy.shape[0]):
        start, height, width, spacing = (
            layout[k, 0],
            layout[k, 1],
            layout[k, 2],
            np.float32(layout[k, 3]),
        )
        for n in range(xy.shape[1]):
            for s in range(len(offsets)):
                x0, x1, right = _bracket((xy[k, n, 0] + offsets[s, 0] - half) / spacing, width)
                y0, y1, down = _bracket((xy[k, n, 1] + offsets[s, 1] - half) / spacing, height)
                top, bottom = np.uint64(start + y0 * width), np.uint64(start + y1 * width)
                for c in range(2):
                    upper = values[top + x0, c] * (one - right) + values[top + x1, c] * right
                    lower = values[bottom + x0, c] * (one - right) + values[bottom + x1, c] * right
                    samples[s, k, n, c] = (upper * (one - down) + lower * down) * unit


def sample_colors(image: np.ndarray, xy: np.ndarray, offsets: np.ndarray) -> np.ndarray:
    """Sample patches bilinearly, replicating the image border.

    Args:
        image: (h, w, 3) uint8 image.
        xy: (..., 2) patch centers.
        offsets: (P, 2) sample offsets, or (N, P, 2) if they vary along the first axis of `xy`.

    Returns:
        (..., P, 3) uint8 colors.
    """
    assert image.shape[2] == 3
    count = offsets.shape[-2]
    colors = np.empty((*xy.shape[:-1], count, 3), np.uint8)
    if colors.size:
        offsets = as_input(offsets - 0.5, np.float32).reshape(-1, count, 2)
        centers = as_input(xy, np.float32).reshape(len(offsets), -1, 2)
        _fill_colors(as_input(image), centers, offsets, colors.reshape(len(offsets), -1, count, 3))
    return colors


@kernel
def _fill_colors(
    image: np.ndarray, xy: np.ndarray, offsets: np.ndarray, colors: np.ndarray
) -> None:
    for n in range(xy.shape[0]):
        for k in range(xy.shape[1]):
            for p in range(offsets.shape[1]):
                x0, x1, right = _bracket(xy[n, k, 0] + offsets[n, p, 0], image.shape[1])
                y0, y1, down = _bracket(xy[n, k, 1] + offsets[n, p, 1], image.shape[0])
                for c in range(3):
                    upper, lower = np.float32(image[y0, x0, c]), np.float32(image[y1, x0, c])
                    upper += right * (np.float32(image[y0, x1, c]) - upper)
                    lower += right * (np.float32(image[y1, x1, c]) - lower)
                    colors[n, k, p, c] = np.rint(upper + down * (lower - upper))


def sample_video(video: Tensor, xy: Tensor, frames: Tensor) -> Tensor:
    """Sample a video bilinearly on its device, differentiably in the positions.

    Args:
        video: (T, h, w, 3) uint8 frames.
        xy: (..., 2) float32 positions.
        frames: (...) valid frame indices, which are broadcast against the positions.

    Returns:
        (..., 3) float32 colors in gray levels.
    """
    shape = np.broadcast_shapes(xy.shape[:-1], frames.shape)
    if video.device.type == "cpu" and not xy.requires_grad:
        colors = torch.empty(*shape, 3, dtype=torch.float32)
        _fill_video_samples(
            as_input(video.numpy()),
            as_input(xy.expand(*shape, 2).reshape(-1, 2).numpy(), np.float32),
            as_input(frames.expand(shape).reshape(-1).numpy()),
            colors.view(-1, 3).numpy(),
        )
        return colors
    (height, width), pixels = video.shape[1:3], video.flatten(0, 2)
    column, a = locate_cells(xy[..., 0] - 0.5, max(width, 2))
    row, b = locate_cells(xy[..., 1] - 0.5, max(height, 2))
    first = (frames * height + row) * width + column
    right, down = min(width - 1, 1), min(height - 1, 1) * width
    index = torch.stack([first, first + right, first + down, first + down + right])
    corners = pixels.index_select(0, index.flatten())
    start, end = corners.view(2, 2, *shape, 3).float().unbind(1)
    upper, lower = torch.lerp(start, end, a[..., None])
    return torch.lerp(upper, lower, b[..., None])


@kernel
def _fill_video_samples(
    video: np.ndarray, xy: np.ndarray, frames: np.ndarray, colors: np.ndarray
) -> None:
    half = np.float32(0.5)
    for n in range(len(xy)):
        t = np.uint32(min(max(frames[n], 0), len(video) - 1))
        x0, x1, right = _bracket(xy[n, 0] - half, video.shape[2])
        y0, y1, down = _bracket(xy[n, 1] - half, video.shape[1])
        for c in range(3):
            upper, lower = np.float32(video[t, y0, x0, c]), np.float32(video[t, y1, x0, c])
            upper += right * (np.float32(video[t, y0, x1, c]) - upper)
            lower += right * (np.float32(video[t, y1, x1, c]) - lower)
            colors[n, c] = upper + down * (lower - upper)


@kernel
def _bracket(position: np.float32, size: int) -> tuple[np.uint32, np.uint32, np.float32]:
    """Return the indices below `size` on both sides of a position, and the weight of the second."""
    last = np.float32(size - 1)
    position = position if position > np.float32(0) else np.float32(0)  # also replaces NaN
    position = position if position < last else last
    index = np.uint32(position)
    return index, np.uint32(index + (position < last)), position - np.floor(position)
