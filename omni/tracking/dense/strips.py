"""Decide from which tracked points each pixel of a strip, some rows of a frame, is interpolated.

Dense tracking divides a frame into square cells, and tracks only their centers, the nodes. A pixel
is interpolated between the four nodes around it, its corners. To keep motion boundaries sharp, it
first chooses an anchor: a nearby node on its own surface. The anchor replaces each corner that
moves differently. A detail, a blob small enough to fall between the nodes, gets a node of its own.

Start reading at `StripBuilder.build`. `omni.tracking.dense.blending` does the interpolation.

Shapes: N pixels, G groups of pixels, C cells, Q nodes, K nodes around a cell. Positions are in
processing pixels, unless they are called lattice positions, which count cells. The key of a cell or
its node is its index in row-major order. A cell has `side` x `side` samples.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import locate_pixels
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.threads import locked_cache
from omni.tracking.dense.lattice import Lattice, find_unique
from omni.tracking.dense.node_motion import NodeMotion
from omni.tracking.dense.surface_choice import SurfaceCosts
from omni.tracking.interface import TrackEstimate
from omni.tracking.points import Points
from omni.tracking.small_objects.details import NO_DETAIL, detect_details
from omni.tracking.sparse import SparseRunner

__all__ = ["DetailPixels", "Strip", "StripBuilder"]

REACH_CELLS = 2
"""Distance within which a pixel looks for its anchor, and by which an outline can thus move."""

MIN_SURFACE_NODES = 3
"""Smallest number of nodes that form a surface. Smaller groups are usually tracking errors."""

LONE_COST = 4.0
"""Extra cost, in gray levels, of an anchor in a group of fewer than `MIN_SURFACE_NODES`."""

NUM_PROBE_FRAMES = 4
"""Number of frames of a window that tell surfaces apart, beside those of `SurfaceCosts`. They are
fixed, so that a track does not depend on which other times are requested."""

_NEIGHBORHOOD_CELLS = 2 * REACH_CELLS + 1


class DetailPixels(NamedTuple):
    """The indices (n,) of the pixels of a strip that lie on details, and the node (n,) of each."""

    pixel: Tensor
    node: Tensor


@dataclass
class Strip:
    """The pixels of some rows of a frame, in groups that share their anchor and their corners.

    Attributes:
        nodes: The Q tracked points.
        node_xy: (Q, 2) their positions.
        anchor: (G,) node on whose surface each group lies.
        corners: (G, 4) nodes around each group, or its anchor in place of those on other surfaces.
        top_left: (G, 2) position of the first corner, which may be outside the frame.
        group: (N,) group of each pixel.
        xy: (N, 2) positions of the pixels.
        details: The pixels on details, if there are any.
    """

    nodes: Points
    node_xy: Tensor
    anchor: Tensor
    corners: Tensor
    top_left: Tensor
    group: Tensor
    xy: Tensor
    details: DetailPixels | None = None


class _Cells(NamedTuple):
    """The cells that hold the pixels of a strip, and the nodes around them.

    Attributes:
        of_pixel: (N,) cell of each pixel.
        node_keys: (Q,) ascending keys of the nodes.
        neighbors: (C, K) nodes around each cell, whose own node is the middle one.
        in_frame: (C, K) mask of the neighbors that exist. The others repeat a node at the border.
    """

    of_pixel: Tensor
    node_keys: Tensor
    neighbors: Tensor
    in_frame: Tensor


class StripBuilder:
    """Builds strips on a lattice.

    Args:
        sparse: Starts and tracks the nodes.
        lattice: The cells of a frame.
    """

    def __init__(self, sparse: SparseRunner, lattice: Lattice):
        self._sparse = sparse
        self._lattice = lattice
        self._store = sparse.steps.store
        self._tracker = sparse.steps.tracker
        self._device = self._tracker.device
        refiner = sparse.steps.refiner
        self._video = None if refiner is None else refiner.frames
        self._neighbor_offsets = _make_offsets(_NEIGHBORHOOD_CELLS, self._device).flatten(0, 1)
        self._detect_details = locked_cache(detect_details, 1)  # once for all strips of a frame

    def build(self, queries: np.ndarray, home: int) -> Strip:
        """Build the strip of pixels (N, 3), given as (t, y, x) at one time of the window `home`."""
        lattice = self._lattice
        time = queries[0, 0]
        original_xy = torch.from_numpy(queries).to(self._device)[:, [2, 1]]
        xy = self._store.region.to_processing(original_xy)

        # Start the nodes within reach of the pixels.
        cells = self._find_cells(xy)
        node_xy = lattice.locate_nodes(lattice.to_cells(cells.node_keys))
        nodes = self._start_nodes(node_xy, time, home)

        # Track them to a few frames, which shows the surface that each pixel moves with.
        costs = self._make_costs(round(time), home)
        motion = NodeMotion(node_xy, self._probe_nodes(nodes, costs, home), self._store.size)
        anchor = self._choose_anchors(xy, cells, motion, costs)

        # Each pixel of a labeled object that all nodes miss becomes a node itself.
        missed = self._find_missed_pixels(xy, anchor, node_xy, cells, costs.labels)
        if len(missed):
            anchor[missed] = len(nodes) + torch.arange(len(missed), device=self._device)
            nodes = Points.concatenate([nodes, self._start_nodes(xy[missed], time, home)])
            node_xy = torch.cat([node_xy, xy[missed]])

        group, group_anchor, top_left = self._group_pixels(xy, anchor, len(nodes))
        corners = self._find_corners(top_left, group_anchor, cells.node_keys, motion)

        # Keep only the nodes that some group uses.
        used, renumbered = torch.column_stack([group_anchor, corners]).unique(return_inverse=True)
        strip = Strip(
            nodes=nodes.subset(used),
            node_xy=node_xy[used],
            anchor=renumbered[:, 0],
            corners=renumbered[:, 1:],
            top_left=lattice.locate_nodes(top_left),
            group=group.int(),
            xy=xy,
        )
        return self._add_details(strip, queries, home)

    def _find_cells(self, xy: Tensor) -> _Cells:
        """Find the cells of pixels (N, 2), and the nodes around those cells."""
        lattice = self._lattice
        keys, cell_of_pixel = find_unique(lattice.to_keys(xy / lattice.spacing))
        around = lattice.to_cells(keys)[:, None] + self._neighbor_offsets
        clamped = lattice.clamp(around)
        node_keys, neighbors = lattice.to_keys(clamped).unique(return_inverse=True)
        return _Cells(cell_of_pixel, node_keys, neighbors, in_frame=(around == clamped).all(2))

    def _start_nodes(self, xy: Tensor, time: np.floating, home: int) -> Points:
        """Start nodes (Q, 2) that ignore small objects, which would drag their cells along."""
        times = np.full(len(xy), time)
        return self._sparse.start_points(xy, times, home, silhouettes=[None] * len(xy))

    def _make_costs(self, frame: int, home: int) -> SurfaceCosts:
        """Prepare to compare the colors of a frame, at the highest resolution available."""
        video = self._video
        read_colors = self._store.frames.__getitem__ if video is None else video.read_colors
        span = self._tracker.windows.spans[home]
        return SurfaceCosts(self._store, read_colors, frame, span, self._device)

    def _probe_nodes(self, nodes: Points, costs: SurfaceCosts, home: int) -> TrackEstimate:
        """Locate nodes in the frames of `costs`, followed by some from all over the window."""
        span = self._tracker.windows.spans[home]
        spread_frames = span.start + evenly_spaced_indices(len(span), NUM_PROBE_FRAMES)
        frames = np.r_[costs.frames, spread_frames]

        def locate_chunk(rows: slice) -> TrackEstimate:
            return self._tracker.track(nodes.state.subset(rows), home, frames).tracks

        return self._sparse.map_chunks(locate_chunk, len(nodes))

    def _choose_anchors(
        self, xy: Tensor, cells: _Cells, motion: NodeMotion, costs: SurfaceCosts
    ) -> Tensor:
        """Return the node (N,) on whose surface each pixel (N, 2) lies."""
        side = self._lattice.side
        own_node = cells.neighbors[:, len(self._neighbor_offsets) // 2]
        anchors = own_node[:, None, None].repeat(1, side, side)

        # Colors decide only in the cells that have more than one surface within reach.
        is_joined = motion.find_joined(own_node, cells.neighbors)
        is_contested = ~is_joined.all(1)
        if is_contested.any():
            is_lone = is_joined & (is_joined.sum(1, keepdim=True) < MIN_SURFACE_NODES)
            penalty = torch.where(cells.in_frame, 0, torch.inf) + LONE_COST * is_lone
            anchors[is_contested] = self._choose_by_color(
                costs, motion.tracks, cells.neighbors[is_contested], penalty[is_contested]
            )

        within_cell = (xy / self._lattice.spacing).frac() * side
        row, column = locate_pixels(within_cell, (side, side))
        return anchors[cells.of_pixel, row, column]

    def _choose_by_color(
        self, costs: SurfaceCosts, tracks: TrackEstimate, neighbors: Tensor, penalty: Tensor
    ) -> Tensor:
        """Return each pixel's node of least cost (C, side, side) among the `neighbors` (C, K)."""
        side = self._lattice.side

        # Rate each node once, on the pixels of all cells within its reach.
        nodes, node_index = neighbors.unique(return_inverse=True)
        grid = _make_offsets(_NEIGHBORHOOD_CELLS * side, self._device)
        ratings = costs.rate(tracks.subset(nodes), grid * self._lattice.spacing / side)
        # One tile per cell. The axes are node, cell row, pixel row, cell column and pixel column.
        tiles = ratings.view(-1, _NEIGHBORHOOD_CELLS, side, _NEIGHBORHOOD_CELLS, side)

        # Seen from its neighbor, a cell lies at the opposite offset.
        tile_x, tile_y = (REACH_CELLS - self._neighbor_offsets).long().T
        cost = tiles[node_index, tile_y, :, tile_x]  # (C, K, side, side)
        cost += penalty[..., None, None]
        best = cost.min(1).indices
        return neighbors.gather(1, best.flatten(1)).view_as(best)

    def _find_missed_pixels(
        self, xy: Tensor, anchor: Tensor, node_xy: Tensor, cells: _Cells, labels: Tensor
    ) -> Tensor:
        """Return the indices of the pixels (N, 2) whose label (h, w) no node within reach has."""
        pixel_labels = labels[locate_pixels(xy, self._store.size)]
        node_labels = labels[locate_pixels(node_xy, self._store.size)]
        suspects = (pixel_labels != node_labels[anchor]).nonzero()[:, 0]
        neighbors = cells.neighbors[cells.of_pixel[suspects]]
        is_missed = (node_labels[neighbors] != pixel_labels[suspects, None]).all(1)
        return suspects[is_missed]

    def _group_pixels(
        self, xy: Tensor, anchor: Tensor, num_nodes: int
    ) -> tuple[Tensor, Tensor, Tensor]:
        """Group the pixels (N, 2) that lie between the same four nodes and share an anchor (N,).

        Returns:
            The group (N,) of each pixel, the anchor (G,) of each group, and the lattice position
            (G, 2) of its top-left corner.
        """
        lattice = self._lattice
        # The top-left corner can have negative coordinates, which have no key.
        bottom_right = lattice.to_keys(xy / lattice.spacing + 0.5)
        # Pack each pair of corner and anchor into one integer, to find the distinct pairs.
        codes, group = find_unique(bottom_right * num_nodes + anchor)
        top_left = lattice.to_cells(codes // num_nodes) - 1
        return group, codes % num_nodes, top_left

    def _find_corners(
        self, top_left: Tensor, anchor: Tensor, node_keys: Tensor, motion: NodeMotion
    ) -> Tensor:
        """Return `Strip.corners` (G, 4) of the groups from `_group_pixels`."""
        lattice = self._lattice
        corner_cells = lattice.clamp(top_left[:, None] + lattice.corner_offsets)
        corners = torch.searchsorted(node_keys, lattice.to_keys(corner_cells))

        # The nodes of missed pixels come last. They have no probed motion, and join no corner.
        on_lattice = anchor < len(node_keys)
        is_joined = motion.find_joined(anchor.clamp(max=len(node_keys) - 1), corners)
        is_joined &= on_lattice[:, None]
        return torch.where(is_joined, corners, anchor[:, None])

    def _add_details(self, strip: Strip, queries: np.ndarray, home: int) -> Strip:
        """Add a node for each detail under the pixels (N, 3) of a strip, except between frames."""
        time = queries[0, 0]
        if self._video is None or time % 1:
            return strip
        details = self._detect_details(self._video, int(time))
        y, x = (queries[:, 1:].astype(int) - self._store.region.corner[::-1]).T
        detail_of_pixel = details.index[y, x]
        pixels = np.flatnonzero(detail_of_pixel != NO_DETAIL)
        if not len(pixels):
            return strip

        used, added_node = np.unique(detail_of_pixel[pixels], return_inverse=True)
        centers = torch.from_numpy(details.xy[used]).to(self._device)
        silhouettes = [details.silhouettes[k] for k in used]
        added = self._sparse.start_points(centers, np.full(len(used), time), home, silhouettes)
        return replace(
            strip,
            nodes=Points.concatenate([strip.nodes, added]),
            node_xy=torch.cat([strip.node_xy, centers]),
            details=DetailPixels(
                pixel=torch.from_numpy(pixels).to(self._device),
                node=torch.from_numpy(len(strip.nodes) + added_node).to(self._device),
            ),
        )


def _make_offsets(side: int, device: torch.device) -> Tensor:
    """Return the offsets (side, side, 2) of the points of a unit grid from its center."""
    ticks = torch.arange(side, device=device) - (side - 1) / 2
    return torch.dstack(torch.meshgrid(ticks, ticks, indexing="xy"))
