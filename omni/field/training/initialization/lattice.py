"""Evaluate a smooth function of the pixels of an image on a lattice, and interpolate the rest.

Shapes: r x c nodes, h x w pixels, C channels.
"""

import torch
from torch import Tensor

__all__ = ["CELL_PX", "MAX_NODES", "count_batch_frames", "interpolate_nodes", "make_nodes"]

CELL_PX = 8
"""Spacing of the nodes."""

MAX_NODES = 2**18
"""Number of nodes that a bijection maps at once. More would take gigabytes in a wide MLP."""

BATCH_PIXELS = {"cpu": 2**18, "cuda": 2**20, "mps": 2**20}
"""Area of the images that are processed at once, by device type. A pixel takes up to 1 kB."""


def count_batch_frames(pixels: int, device: torch.device) -> int:
    """Return how many images with an area of `pixels` make a batch on a device."""
    return max(1, BATCH_PIXELS[device.type] // pixels)


def make_nodes(size: tuple[int, ...], device: torch.device) -> Tensor:
    """Return the corners (r, c, 2) of the cells that cover an image of `size` (h, w), as (x, y)."""
    height, width = size
    y = torch.arange(0.0, height + CELL_PX, CELL_PX, device=device)
    x = torch.arange(0.0, width + CELL_PX, CELL_PX, device=device)
    return torch.dstack(torch.meshgrid(x, y, indexing="xy"))


def interpolate_nodes(values: Tensor, size: tuple[int, ...]) -> Tensor:
    """Interpolate values (..., r, c, C) of `make_nodes` at the pixel centers (..., h, w, C).

    >>> interpolate_nodes(make_nodes((3, 9), torch.device("cpu")), (3, 9))[2, 8].tolist()
    [8.5, 2.5]
    """
    weight = (torch.arange(CELL_PX, device=values.device)[:, None, None] + 0.5) / CELL_PX
    # Each pass swaps the two image axes and interpolates between whole lines, which is faster than
    # interpolating along a short last axis.
    for side in reversed(size):
        lines = values.transpose(-3, -2).contiguous().unsqueeze(-3)
        cell_starts = lines[..., :-1, :, :, :]
        values = cell_starts.addcmul(lines.diff(dim=-4), weight)
        values = values.flatten(-4, -3).narrow(-3, 0, side)
    return values
