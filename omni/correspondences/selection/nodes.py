"""A coarse grid of nodes whose tracks serve as candidates for the points around them.

A track that slides across a motion boundary often remains cycle consistent and photometrically
consistent, while a track a few pixels away stays on the right surface. Nearby points share their
nodes, and with them the cost of tracking.

A candidate is one hypothesis for a point's whole track.

Shapes: N points, C neighbors. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.appearance import compute_color_contrast
from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.records import ArrayRecord

__all__ = ["NUM_NEIGHBORS", "Neighbors", "find_neighbors", "make_node_grid", "lookup_nodes"]

NODE_SPACING_PX = 4.0
"""Distance between nodes at a 256 px short side."""

MIN_NODE_SPACING_PX = 2.0
"""Smallest distance between nodes, which applies to very small frames."""

NUM_NEIGHBORS = 8
"""Number of nodes chosen for each point."""

SEARCH_OFFSETS = np.stack(np.meshgrid(np.arange(-2, 3), np.arange(-2, 3)), -1).reshape(-1, 2)
"""Offsets (x, y) of the 5 x 5 grid cells from which a point's neighbors are chosen."""

DISTANCE_SCALE_PX = 10.0
"""Distance that adds 1 to a node's cost, at a 256 px short side."""

COLOR_SCALE_GRAY_LEVELS = 12.0
"""Color contrast that adds 1 to a node's cost."""


@dataclass(frozen=True)
class Neighbors(ArrayRecord):
    """The nodes that are closest to each point in position and color, in its query frame.

    Attributes:
        index: (N, C) row-major node indices.
        offset: (N, C, 2) offsets from the point to the nodes.
        contrast: (N, C, 2) color differences in gray levels: the maximum along the line to the
            node, and the value at the node.
        valid: (N, C) mask, False for nodes outside the frame or on another masked object.
    """

    index: np.ndarray
    offset: np.ndarray
    contrast: np.ndarray
    valid: np.ndarray


def make_node_grid(size: tuple[int, int]) -> tuple[np.ndarray, float]:
    """Return the node positions (rows, columns, 2) and their spacing for a frame of `size` (h, w).

    The nodes of partial cells at the border are moved inside the frame.
    """
    spacing = max(MIN_NODE_SPACING_PX, NODE_SPACING_PX * min(size) / REFERENCE_SIDE_PX)
    height, width = size
    x, y = (
        np.minimum((np.arange(np.ceil(side / spacing)) + 0.5) * spacing, side - 0.5)
        for side in (width, height)
    )
    return np.stack(np.meshgrid(x, y), -1).astype(np.float32), spacing


def find_neighbors(
    flow_graph: FlowGraph, video: np.ndarray, frames: np.ndarray, xy: np.ndarray
) -> Neighbors:
    """Choose the nodes that most likely lie on the same surface as each point.

    Args:
        flow_graph: Provides the frame size and mask labels.
        video: (T, h, w, 3) uint8 frames.
        frames: (N,) query frames.
        xy: (N, 2) query positions.
    """
    _, spacing = make_node_grid(flow_graph.size)
    cell = np.floor(xy / spacing).astype(int)[:, None] + SEARCH_OFFSETS
    index, offset, valid = lookup_nodes(cell, flow_graph, frames, xy)
    contrast = compute_color_contrast(video, xy, frames, offset)
    max_line_contrast = contrast[..., 0]
    cost = (
        length(offset) * (REFERENCE_SIDE_PX / min(flow_graph.size)) / DISTANCE_SCALE_PX
        + max_line_contrast / COLOR_SCALE_GRAY_LEVELS
    )
    best = np.argsort(np.where(valid, cost, np.inf), axis=1, kind="stable")[:, :NUM_NEIGHBORS]
    chosen = np.arange(len(xy))[:, None], best
    return Neighbors(index[chosen], offset[chosen], contrast[chosen], valid[chosen])


def lookup_nodes(
    cell: np.ndarray, flow_graph: FlowGraph, frames: np.ndarray, xy: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Look up the nodes of grid cells around each point.

    Args:
        cell: (N, C, 2) cell indices (x, y), which may lie outside the grid.
        flow_graph: Provides the frame size and mask labels.
        frames: (N,) query frames.
        xy: (N, 2) query positions.

    Returns:
        The arrays `index`, `offset` and `valid` of `Neighbors`.
    """
    grid, _ = make_node_grid(flow_graph.size)
    nearest = cell.clip(0, np.subtract(grid.shape[1::-1], 1))
    index = nearest[..., 1] * grid.shape[1] + nearest[..., 0]
    node_xy = grid.reshape(-1, 2)[index]
    same_label = (
        flow_graph.lookup_labels(frames[:, None], node_xy)
        == flow_graph.lookup_labels(frames, xy)[:, None]
    )
    return index, node_xy - xy[:, None], same_label & (nearest == cell).all(-1)
