"""The square cells into which dense tracks divide a frame, each with a node at its center.

Lattice positions (x, y) count cells. A key is the index of a cell in row-major order.
"""

import math

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.geometry.region import Region

__all__ = ["Lattice", "choose_cell_side", "find_unique"]

FINE_CELL_PX = 2.9
"""Largest side of a cell under a fine grid, at a 256 px short side. An object between the nodes is
found only if it has a label or is a detail."""

COARSE_CELL_PX = 4.3
"""Side up to which cells grow with the spacing of the grid, in the same unit."""

MIN_CELL_SCALE = 0.55
"""Factor to which cells shrink in smaller frames. Finer ones would exceed the flow's resolution."""


def choose_cell_side(region: Region, stride: int) -> int | None:
    """Return the side of a cell under a grid whose spacing is `stride`, both in original pixels.

    It never shrinks as the grid gets coarser, so that fewer points never take more nodes. It is
    None if the grid has no more points than a lattice has nodes, and is best tracked itself.
    """
    scale = max(min(region.size) / REFERENCE_SIDE_PX, MIN_CELL_SCALE) / region.scale
    fine = int(FINE_CELL_PX * scale)
    side = min(max(2 * stride, fine), int(COARSE_CELL_PX * scale))
    return side if fine > 1 and side > stride else None


class Lattice:
    """The cells over a grid of queries.

    Args:
        region: Processed region of the video.
        stride: Spacing of the grid in original pixels; see `Region.grid_queries`.
        side_px: Result of `choose_cell_side`.
        device: Device of all tensors.

    Attributes:
        side_px: Side of a cell in original pixels.
        side: Side of a cell in samples, the places at which surfaces are told apart. They are the
            points of the grid if its spacing divides `side_px`, and otherwise slightly denser.
        spacing: (2,) width and height of a cell in processing pixels.
        width: Number of keys per row, with room for positions just beyond the frame.
        corner_offsets: (4, 2) lattice positions of four adjacent nodes, from the top-left one.
    """

    def __init__(self, region: Region, stride: int, side_px: int, device: torch.device):
        self.side_px = side_px
        self.side = math.ceil(side_px / stride)
        num_cells = np.divide(region.extent[::-1], self.side_px)  # along x and y
        self.width = int(num_cells[0]) + 2
        self.spacing = torch.from_numpy(region.size[::-1] / num_cells).float().to(device)
        self.corner_offsets = self.spacing.new_tensor([(0, 0), (1, 0), (0, 1), (1, 1)])
        # The last cell has no node if its center is outside the frame.
        num_nodes = np.rint(num_cells).clip(1)
        self._last_node = torch.from_numpy(num_nodes - 1).float().to(device)

    def clamp(self, cells: Tensor) -> Tensor:
        """Move lattice positions (..., 2) to the nearest cells that have a node."""
        return cells.clamp(min=0).minimum(self._last_node)

    def to_keys(self, positions: Tensor) -> Tensor:
        """Return the keys (...) of the cells that hold non-negative lattice positions (..., 2)."""
        x, y = positions.long().unbind(-1)
        return y * self.width + x

    def to_cells(self, keys: Tensor) -> Tensor:
        """Return the lattice positions (..., 2) of the cells with keys (...)."""
        return torch.stack([keys % self.width, keys // self.width], -1).float()

    def locate_nodes(self, cells: Tensor) -> Tensor:
        """Return the centers (..., 2) of cells (..., 2), in processing pixels."""
        return (cells + 0.5) * self.spacing


def find_unique(values: Tensor) -> tuple[Tensor, Tensor]:
    """Return the sorted unique values of pixels (N,), and the index (N,) of each among them.

    This is faster than `torch.unique`, because adjacent pixels mostly have the same value.
    """
    runs, run_of_pixel = values.unique_consecutive(return_inverse=True)
    unique, index_of_run = runs.unique(return_inverse=True)
    return unique, index_of_run.index_select(0, run_of_pixel)
