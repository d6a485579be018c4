"""Track all pixels of a frame by interpolating between the nodes of a lattice.

1. The frame is divided into square cells. The node at the center of each is an ordinary query.
2. Each pixel has an anchor: the node of its cell or, if the nodes around it move apart, the one
   that `omni.tracking.dense.surface_choice` rates best.
3. A pixel is interpolated bilinearly between the four nodes around it, its corners, which leaves no
   seams. A corner on another surface is replaced by the affine motion of the anchor, because
   nothing lies between two surfaces.
4. A marker can lie between the nodes, so each detail of the original frame has a node of its own.
   Its pixels take that node's result where it follows a silhouette, or is contradicted.

Shapes: N pixels, C cells, Q nodes, K nodes around a cell, M times. Lattice positions (x, y) count
cells. Other positions are in processing pixels. `_PX` constants apply at a 256 px short side.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import SILHOUETTE
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, locate_pixels, tolerance_scale
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.threads import map_on_device
from omni.tracking.dense.surface_choice import SurfaceCosts
from omni.tracking.interface import TrackEstimate
from omni.tracking.predictor import Block, Points, TrackPredictor
from omni.tracking.resampling import Resampler
from omni.tracking.small_objects.details import NO_DETAIL, detect_details
from omni.tracking.trackers.field_alone import FieldAloneTracker

__all__ = ["DensePredictor", "make_grid_predictor"]

CELL_PX = 2.9
"""Largest side of a cell. An object between the nodes is found only if it has a label."""

MIN_CELL_SCALE = 0.55
"""Factor to which cells shrink in smaller frames. Finer ones would exceed the flow's resolution."""

REACH_CELLS = 2
"""Distance within which a pixel looks for its anchor, and by which an outline can thus move."""

TEAR_PX = 1.0
"""Distance from the affine motion of one node beyond which another is on a different surface."""

TEAR_GROWTH = 0.2
"""Growth of that distance per pixel between the nodes, which allows for deformation."""

LONE_COST = 4.0
"""Added to the cost of one or two nodes that move unlike all others, which is mostly an error."""

MAX_LOST_WEIGHT = 0.4
"""Weight of the lost corners above which a pixel is lost. One halfway between two nodes is."""

NUM_JUDGED_FRAMES = 4
"""Number of frames of a window that tell surfaces apart, beside those of `SurfaceCosts`. They are
fixed, so that a track does not depend on which other times are requested."""

MAX_STRIP_POSITIONS = 2**19
"""Number of nodes times frames of a window in one strip of rows."""

MAX_STRIP_PIXELS = 2**20
"""Number of pixels in one strip."""

_CORNERS = (0, 0), (1, 0), (0, 1), (1, 1)


@dataclass
class _DetailPixels:
    """The pixels (n,) of a strip that lie on details, and the node (n,) of each."""

    pixels: Tensor
    node: Tensor


@dataclass
class _Strip:
    """The pixels of some rows of a frame, in G groups that share their anchor and their corners.

    Attributes:
        nodes: The Q tracked points.
        node_xy: (Q, 2) their positions.
        anchor: (G,) node of each group.
        corners: (G, 4) its corners, or its anchor in place of those on other surfaces.
        top_left: (G, 2) position of the first corner, which may be outside the frame.
        group: (N,) group of each pixel.
        xy: (N, 2) positions of the pixels.
        details: Those on details, if there are any.
    """

    nodes: Points
    node_xy: Tensor
    anchor: Tensor
    corners: Tensor
    top_left: Tensor
    group: Tensor
    xy: Tensor
    details: _DetailPixels | None = None


def make_grid_predictor(sparse: TrackPredictor, stride: int = 1) -> TrackPredictor:
    """Return a `DensePredictor`, or `sparse` itself if the grid is no finer than the nodes."""
    region = sparse.store.region
    scale = max(min(region.size) / REFERENCE_SIDE_PX, MIN_CELL_SCALE)
    side = int(CELL_PX * scale / (stride * region.scale))
    return DensePredictor(sparse, stride, side) if side > 1 else sparse


class DensePredictor(TrackPredictor):
    """Tracks the points of pixel grids, at a fraction of the cost of a query for each.

    A result depends neither on the other points of a call nor on the other times. The points of a
    frame should be in row-major order.

    Args:
        sparse: Predictor whose tracker, rules and refiner give the tracks of the nodes.
        stride: Spacing of the grids in original pixels; see `Region.grid_queries`.
        side: Side of a cell in points of these grids.
    """

    def __init__(self, sparse: TrackPredictor, stride: int, side: int):
        parts = sparse.tracker, sparse.rules, sparse.chunk, sparse.output_guard, sparse.refiner
        super().__init__(*parts, small_objects=sparse.small_objects is not None)
        self._detect_details = lru_cache(1)(detect_details)  # for all strips of a frame
        region = self.store.region
        device = self.tracker.device
        self._side = side
        self._scale = tolerance_scale(region.size)
        cells = np.divide(region.extent[::-1], self._side * stride)
        # The last cell has no node if its center is outside the frame.
        vectors = np.array([region.size[::-1] / cells, np.rint(cells).clip(1) - 1], np.float32)
        self._spacing, self._last = torch.from_numpy(vectors).to(device)
        self._corners = self._last.new_tensor(_CORNERS)
        self._width = int(cells[0]) + 2
        self._around = _make_offsets(2 * REACH_CELLS + 1, device).flatten(0, 1)
        frames = max(map(len, self.tracker.windows.spans))
        rows = min(MAX_STRIP_POSITIONS // frames, MAX_STRIP_PIXELS // self._side**2) // self._width
        self._strip_height = max(1, rows) * self._side * stride

    def _list_batches(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3) into strips of whole cells."""
        strips = (queries[:, 1] - self.store.region.corner[1]) // self._strip_height
        changes = np.flatnonzero((np.diff(queries[:, 0]) != 0) | (np.diff(strips) != 0)) + 1
        bounds = [0, *changes.tolist(), len(queries)] if len(queries) else []
        return (slice(start, stop) for start, stop in pairwise(bounds))

    def _start(self, queries: np.ndarray, home: int) -> _Strip:
        """Start the nodes around the pixels (N, 3) of a strip, and group the pixels."""
        device = self.tracker.device
        time = queries[0, 0]
        span = self.tracker.windows.spans[home]
        xy = self.store.region.to_processing(torch.from_numpy(queries).to(device)[:, [2, 1]])
        position = xy / self._spacing
        cells, cell = _group(self._encode(position))
        lattice = self._decode(cells)[:, None] + self._around
        keys, around = self._encode(self._clamp(lattice)).unique(return_inverse=True)
        node_xy = (self._decode(keys) + 0.5) * self._spacing
        nodes = self.start_points(node_xy, np.full(len(keys), time), home, [None] * len(keys))

        refiner = self.load_refiner()
        read = refiner.frames.read_colors if refiner else self.store.frames.__getitem__
        costs = SurfaceCosts(self.store, read, round(time), span, device)
        frames = np.r_[
            costs.frames, span.start + evenly_spaced_indices(len(span), NUM_JUDGED_FRAMES)
        ]
        judged = self._map_chunks(nodes, lambda part: self.tracker.track(part.state, home, frames))
        own = around[:, len(self._around) // 2]
        apart = self._measure_tears(judged, node_xy, own, around).mean(2) > 1
        anchors = own[:, None, None].repeat(1, self._side, self._side)
        if (contested := apart.any(1)).any():
            penalty = torch.where((lattice == self._clamp(lattice)).all(2), 0, torch.inf)
            penalty += LONE_COST * (~apart & ((~apart).sum(1, keepdim=True) < 3))
            anchors[contested] = self._choose(costs, judged, around[contested], penalty[contested])
        anchor = anchors[cell, *locate_pixels(position.frac() * self._side, (self._side,) * 2)]

        labels, node_labels = (
            costs.labels[locate_pixels(v, self.store.size)] for v in (xy, node_xy)
        )
        missed = (labels != node_labels[anchor]).nonzero()[:, 0]
        missed = missed[(node_labels[around[cell[missed]]] != labels[missed, None]).all(1)]
        if len(missed):  # each pixel of an object without a node becomes one
            added = self.start_points(
                xy[missed], np.full(len(missed), time), home, [None] * len(missed)
            )
            nodes = Points.concatenate([nodes, added])
            node_xy = torch.cat([node_xy, xy[missed]])
            anchor[missed] = len(keys) + torch.arange(len(missed), device=device)

        pairs, group = _group(self._encode(position + 0.5) * len(nodes) + anchor)
        first = self._decode(pairs // len(nodes)) - 1
        anchor = pairs % len(nodes)
        corners = torch.searchsorted(
            keys, self._encode(self._clamp(first[:, None] + self._corners))
        )
        tears = self._measure_tears(judged, node_xy, anchor.clamp(max=len(keys) - 1), corners)
        corners = corners.where(
            (tears.mean(2) <= 1) & (anchor < len(keys))[:, None], anchor[:, None]
        )
        used, rows = torch.column_stack([anchor, corners]).unique(return_inverse=True)
        groups = rows[:, 0], rows[:, 1:], (first + 0.5) * self._spacing
        strip = _Strip(nodes.subset(used), node_xy[used], *groups, group.int(), xy)
        return self._add_details(strip, queries, home)

    def _add_details(self, strip: _Strip, queries: np.ndarray, home: int) -> _Strip:
        """Add a node for each detail under the pixels (N, 3) of a strip, if a frame shows them."""
        refiner = self.load_refiner()
        region = self.store.region
        time = queries[0, 0]
        if refiner is None or time % 1:
            return strip
        details = self._detect_details(refiner.frames, int(time))
        y, x = (queries[:, 1:].astype(int) - region.corner[::-1]).T
        index = details.index[y, x]
        if not len(pixels := np.flatnonzero(index != NO_DETAIL)):
            return strip
        used, node = np.unique(index[pixels], return_inverse=True)
        arrays = details.xy[used], pixels, len(strip.nodes) + node
        xy, *members = (torch.from_numpy(values).to(self.tracker.device) for values in arrays)
        objects = [details.silhouettes[k] for k in used]
        added = self.start_points(xy, np.full(len(xy), time), home, objects)
        nodes = Points.concatenate([strip.nodes, added])
        node_xy = torch.cat([strip.node_xy, xy])
        return replace(strip, nodes=nodes, node_xy=node_xy, details=_DetailPixels(*members))

    def _choose(
        self, costs: SurfaceCosts, nodes: TrackEstimate, around: Tensor, penalty: Tensor
    ) -> Tensor:
        """Return the best (C, side, side) of the nodes (C, K) around cells, for each pixel."""
        count = 2 * REACH_CELLS + 1
        rated, rows = around.unique(return_inverse=True)
        offsets = _make_offsets(count * self._side, around.device) * self._spacing / self._side
        tiles = costs.rate(nodes.subset(rated), offsets).view(
            -1, count, self._side, count, self._side
        )
        x, y = (REACH_CELLS - self._around).long().T  # the cell as each of its nodes sees it
        best = tiles[rows, y, :, x].add_(penalty[..., None, None]).min(1).indices
        return around.gather(1, best.flatten(1)).view_as(best)

    def _hand_over(self, points: _Strip, window: int, successor: int) -> _Strip:
        return replace(points, nodes=super()._hand_over(points.nodes, window, successor))

    def _track_blocks(
        self, points: _Strip, blocks: list[Block], times: np.ndarray, check_appearance: bool
    ) -> Iterator[TrackEstimate]:
        """Track the nodes of a strip in one window, and interpolate the pixels of each block."""
        strip = points
        _, columns, window, batch, home = blocks[0]
        nodes = self.track_points(strip.nodes, window, times[columns], check_appearance)
        is_exact = window == home and not float(strip.nodes.origins.time[0]) % 1

        def interpolate(block: Block) -> TrackEstimate:
            rows = slice(block.rows.start - batch.start, block.rows.stop - batch.start)
            xy = strip.xy[rows]
            groups, group = _group(strip.group[rows])
            paths, cells = self._track_corners(strip, nodes, groups)
            x, y = (
                ((xy - strip.top_left[groups].index_select(0, group)) / self._spacing).clamp(0, 1).T
            )
            weight = torch.stack([(1 - x) * (1 - y), x * (1 - y), (1 - x) * y, x * y], 1)
            anchor = strip.anchor[groups][group]
            index = (
                torch.arange(4 * len(groups), device=xy.device).view(-1, 4).index_select(0, group)
            )
            if is_exact and isinstance(self.tracker, FieldAloneTracker):
                resampler = Resampler(self.tracker.windows.spans[home], times[columns], xy.device)
                sources = strip.nodes.state, home, anchor, strip.corners[groups][group], weight
                in_frames = self.tracker.move_pixels(*sources, xy, resampler.frames)
                moved = resampler.resample_positions(in_frames)
            else:
                moved = _blend(paths, index, weight)
            # A corner that has left the frame says nothing about the visibility of a pixel within
            # it, and a hidden one says little about its error.
            corners = cells, index, weight
            arrays = _average(nodes, ("visibility", "lost"), nodes.visibility > 0, *corners)
            arrays |= _average(nodes, ("sigma",), nodes.visibility, *corners)
            arrays["visibility"] *= inside(moved, self.store.size)
            arrays["lost"] = arrays["lost"] > MAX_LOST_WEIGHT
            for name in ("aspect", "correlation", "jacobian", "source", "unverified", "mismatched"):
                arrays[name] = getattr(nodes, name).index_select(0, anchor)
            tracks = TrackEstimate(xy=moved, **arrays)
            self._follow_details(strip, nodes, rows, tracks)
            return tracks

        yield from map_on_device(interpolate, blocks, self.tracker.device)

    def _follow_details(
        self, strip: _Strip, nodes: TrackEstimate, rows: slice, tracks: TrackEstimate
    ) -> None:
        """Correct in place the tracks of those among some pixels that lie on details."""
        if (details := strip.details) is None:
            return
        within = ((details.pixels >= rows.start) & (details.pixels < rows.stop)).nonzero()[:, 0]
        overrides = nodes.mismatched | (nodes.source[..., 0] == SILHOUETTE)
        member, column = overrides[details.node[within]].nonzero().T
        pixel = details.pixels[within[member]]
        node = details.node[within[member]]
        found = nodes.subset((node, column))
        offset = strip.xy[pixel] - strip.node_xy[node]
        cells = (pixel - rows.start, column)
        is_followed = found.source[:, :1] == SILHOUETTE
        found.xy = (found.xy + offset).where(is_followed, tracks.xy[cells])
        found.visibility = found.visibility.where(is_followed[:, 0], tracks.visibility[cells])
        found.visibility *= inside(found.xy, self.store.size)
        found.lost |= tracks.lost[cells] & ~is_followed[:, 0]
        found.sigma = found.sigma.hypot(offset.norm(dim=1) / 2)  # the detail may spin
        tracks.assign(cells, found)

    def _track_corners(
        self, strip: _Strip, nodes: TrackEstimate, groups: Tensor
    ) -> tuple[Tensor, Tensor]:
        """Return the paths (G, 4, M, 2) of the corners of groups, and where each comes from.

        That is an index (G, 4, M) into the flattened nodes and times.
        """
        anchor = strip.anchor[groups]
        corners = strip.corners[groups]
        count = nodes.xy.shape[1]
        joined = self._measure_tears(nodes, strip.node_xy, anchor, corners) <= 1
        xy = strip.top_left[groups, None] + self._corners * self._spacing
        own, anchored = (_extend(nodes, strip.node_xy, k, xy) for k in (corners, anchor[:, None]))
        source = corners[..., None].where(joined, anchor[:, None, None])
        cells = source * count + torch.arange(count, device=source.device)
        return own.where(joined, anchored).movedim(0, -1).contiguous(), cells

    def _measure_tears(
        self, nodes: TrackEstimate, node_xy: Tensor, rows: Tensor, others: Tensor
    ) -> Tensor:
        """Return how many tolerances (G, K, M) nodes (G, K) are off the motion of nodes (G,)."""
        xy = node_xy[others]
        dx, dy = _extend(nodes, node_xy, rows[:, None], xy) - nodes.xy[others].movedim(-1, 0)
        distance = (xy - node_xy[rows, None]).norm(dim=-1, keepdim=True)
        return (dx * dx + dy * dy).sqrt_() / (TEAR_PX * self._scale + TEAR_GROWTH * distance)

    def _clamp(self, lattice: Tensor) -> Tensor:
        return lattice.clamp(min=0).minimum(self._last)

    def _encode(self, lattice: Tensor) -> Tensor:
        """Return the indices (...) of the cells at non-negative lattice positions (..., 2)."""
        x, y = lattice.long().unbind(-1)
        return y * self._width + x

    def _decode(self, keys: Tensor) -> Tensor:
        return torch.stack([keys % self._width, keys // self._width], -1).float()


def _make_offsets(side: int, device: torch.device) -> Tensor:
    """Return the offsets (side, side, 2) of the points of a unit grid from its center."""
    ticks = torch.arange(side, device=device) - (side - 1) / 2
    return torch.dstack(torch.meshgrid(ticks, ticks, indexing="xy"))


def _extend(nodes: TrackEstimate, node_xy: Tensor, rows: Tensor, xy: Tensor) -> Tensor:
    """Return the paths (2, G, K, M) of points (G, K, 2) that move with the nodes (G, K or 1)."""
    dx, dy = (xy - node_xy[rows]).movedim(-1, 0)[..., None]
    by_x, by_y = nodes.jacobian[rows].permute(4, 3, 0, 1, 2).contiguous()
    return nodes.xy[rows].movedim(-1, 0).contiguous().addcmul(by_x, dx).addcmul_(by_y, dy)


def _average(
    nodes: TrackEstimate,
    names: tuple[str, ...],
    importance: Tensor,
    cells: Tensor,
    index: Tensor,
    weight: Tensor,
) -> dict[str, Tensor]:
    """Blend arrays of nodes that count by their importance (Q, M); see `_track_corners`."""
    importance = importance.take(cells) + 1e-6
    weight = weight + 1e-4
    total = _blend(importance, index, weight)
    corners = {name: getattr(nodes, name).take(cells) * importance for name in names}
    return {name: _blend(values, index, weight).div_(total) for name, values in corners.items()}


def _blend(values: Tensor, index: Tensor, weight: Tensor) -> Tensor:
    """Sum the flattened corners `index` (N, 4) of values (G, 4, ...) with weights (N, 4)."""
    table = values.view(4 * len(values), -1)
    total = F.embedding_bag(index, table, mode="sum", per_sample_weights=weight)
    return total.view(-1, *values.shape[2:])


def _group(keys: Tensor) -> tuple[Tensor, Tensor]:
    """Return the unique keys of pixels (N,), and the index (N,) of each. Most repeat in a row."""
    runs, run = keys.unique_consecutive(return_inverse=True)
    unique, index = runs.unique(return_inverse=True)
    return unique, index.index_select(0, run)
