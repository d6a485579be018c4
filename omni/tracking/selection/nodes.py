"""Nodes: points of a coarse grid, whose tracks the points around them may share.

A track that slides onto another surface at a motion border is often cycle consistent and photo
consistent all the same, while that of a point a few pixels away has stayed on the surface. Points
close to each other share their nodes, and so the cost of their tracks.

Letters: N points, C neighbours. Raster pixels of the processing resolution.
"""

from dataclasses import dataclass

import numpy as np

from omni.core.records import ArrayRecord
from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.tracking.appearance import color_contrast
from omni.tracking.flow_graph import FlowGraph

__all__ = ["NEIGHBOURS", "Neighbours", "neighbours", "make_node_grid", "nodes_of"]

PITCH, SMALLEST_PITCH = 4.0, 2.0
"""Pixels between nodes at a short side of 256, and in the smallest frames."""

NEIGHBOURS = 8
"""C, of the nodes in STENCIL."""

STENCIL = np.stack(np.meshgrid(np.arange(-2, 3), np.arange(-2, 3)), -1).reshape(-1, 2)
"""Cells (x, y) relative to that of the point."""

REACH, COLOR = 10.0, 12.0
"""Pixels and grey levels between point and node by which they are e times less alike."""


@dataclass(frozen=True)
class Neighbours(ArrayRecord):
    """The nodes around N points that look most like them, of each point's frame.

    Attributes:
        index: (N, C) numbers of the nodes, row by row of the grid.
        offset: (N, C, 2) from the point to the node.
        contrast: (N, C, 2) grey levels, the most on the way to the node and at the node.
        valid: (N, C) bool; False outside the frame or on another masked object.
    """

    index: np.ndarray
    offset: np.ndarray
    contrast: np.ndarray
    valid: np.ndarray


def make_node_grid(size: tuple[int, int]) -> tuple[np.ndarray, float]:
    """Positions `(R, C, 2)` of the nodes of a frame of `size` (h, w), and their pitch.

    A cell cut by the border of the frame has its node within the frame.
    """
    pitch = max(SMALLEST_PITCH, PITCH * min(size) / REFERENCE_SIDE_PX)
    height, width = size
    x, y = (
        np.minimum((np.arange(np.ceil(side / pitch)) + 0.5) * pitch, side - 0.5)
        for side in (width, height)
    )
    return np.stack(np.meshgrid(x, y), -1).astype(np.float32), pitch


def neighbours(
    links: FlowGraph, video: np.ndarray, frames: np.ndarray, xy: np.ndarray
) -> Neighbours:
    """The neighbours of points.

    Args:
        links: where mask labels are looked up.
        video: (T, h, w, 3) uint8.
        frames: (N,) of the points.
        xy: (N, 2) in those frames.
    """
    cell = np.floor(xy / make_node_grid(links.size)[1]).astype(int)[:, None] + STENCIL
    index, offset, valid = nodes_of(cell, links, frames, xy)
    contrast = color_contrast(video, xy, frames, offset)
    apart = (
        length(offset) * (REFERENCE_SIDE_PX / min(links.size)) / REACH + contrast[..., 0] / COLOR
    )
    best = np.argsort(np.where(valid, apart, np.inf), axis=1, kind="stable")[:, :NEIGHBOURS]
    chosen = np.arange(len(xy))[:, None], best
    return Neighbours(index[chosen], offset[chosen], contrast[chosen], valid[chosen])


def nodes_of(
    cell: np.ndarray, links: FlowGraph, frames: np.ndarray, xy: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """`index`, `offset` and `valid`, as `Neighbours` has them, of the nodes of cells (N, C, 2) x y.

    The other arguments are those of `neighbours`.
    """
    grid, _ = make_node_grid(links.size)
    nearest = cell.clip(0, np.subtract(grid.shape[1::-1], 1))
    index = nearest[..., 1] * grid.shape[1] + nearest[..., 0]
    place = grid.reshape(-1, 2)[index]
    same = links.lookup_labels(frames[:, None], place) == links.lookup_labels(frames, xy)[:, None]
    return index, place - xy[:, None], same & (nearest == cell).all(-1)
