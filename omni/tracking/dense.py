"""Track all pixels of a frame by adaptive subdivision, on the tracker's device.

The frame is divided into square cells, whose four corners and center are tracked as ordinary
queries. If one affine motion explains all five tracks, the pixels of the cell are interpolated
bilinearly. Otherwise the cell is split into four, down to the spacing of the lattice. A pixel's
track is therefore either that of a nearby sparse query or close to it.

Shapes: N pixels, C cells, Q nodes, M times. Nodes are the points of the lattice that are tracked,
and a lattice position (x, y) counts its spacings. Other positions are in processing pixels.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import REFERENCE_SIDE_PX, inside, locate_pixels, tolerance_scale
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.progress import Progress, no_progress
from omni.tracking.interface import TrackEstimate, WindowTracker
from omni.tracking.predictor import Block, Points, TrackPredictor
from omni.tracking.trackers.field_alone import FieldAloneTracker
from omni.tracking.visibility.rules import VisibilityRules

__all__ = ["DensePredictor"]

LARGEST_CELL_PX = 8.0
"""Approximate side of the first cells in processing pixels, at a 256 px short side. An object that
passes between their corners and centers is found only if it has a label."""

FINEST_SPACING_PX = 0.5
"""Approximate spacing of the lattice in processing pixels. It bounds the cost of videos that are
much larger than their flow."""

TOLERANCE_PX = 0.2
"""Mean error of a center's visible positions up to which its cell is interpolated, in processing
pixels at a 256 px short side."""

FIELD_COARSENING = 2
"""Factor on both for the field alone, which maps every pixel itself and takes only their depths and
visibility from the nodes."""

TOLERANCE_SIGMAS = 0.2
"""Error that is tolerated anyway, in sigmas of a cell's best node. More nodes would track noise."""

MAX_VISIBILITY_CONFLICT = 0.25
"""Fraction of the frames in which an occluder's edge may divide a cell of the two largest sizes."""

TEAR_PX = 2.0
"""Error of a center at which its cell has torn at that time, at a 256 px short side. Its pixels
then move with their nearest corners, because nothing lies between two surfaces."""

NUM_JUDGED_FRAMES = 8
"""Number of frames in which cells are judged. They are fixed, so that a track does not depend on
which other times are requested."""

MAX_STRIP_POSITIONS = 2**21
"""Points of the lattice times frames of a window in one strip of rows."""

_CELL_POINTS = (0, 0), (2, 0), (0, 2), (2, 2), (1, 1)
"""The corners and the center (x, y) of a cell, in half sides."""

_BLENDED = "visible", "visibility", "confidence", "sigma", "aspect", "correlation"


@dataclass
class _Strip:
    """The pixels of some rows of a frame, divided into cells.

    Attributes:
        nodes: The Q tracked points.
        node_xy: (Q, 2) their positions.
        cells: (C, 5) nodes of each cell. A single node counts as a cell without extent.
        cell: (N,) cell of each pixel.
        xy: (N, 2) positions of the pixels.
    """

    nodes: Points
    node_xy: Tensor
    cells: Tensor
    cell: Tensor
    xy: Tensor


class DensePredictor(TrackPredictor):
    """Tracks the points of pixel grids, at a fraction of the cost of a query for each.

    A result depends neither on the other points of a call nor on the other times. The points of a
    frame should be in row-major order.

    Args:
        tracker: Locates the nodes.
        rules: Decides their visibility.
        chunk: Number of nodes to process at once.
        output_guard: See `TrackPredictor`.
        stride: Spacing of the grids in original pixels; see `Region.grid_queries`.
    """

    def __init__(
        self,
        tracker: WindowTracker,
        rules: VisibilityRules,
        chunk: int,
        output_guard: Callable[[Path], None] | None = None,
        stride: int = 1,
    ):
        super().__init__(tracker, rules, chunk, output_guard)
        region, device = self.store.region, self.tracker.device
        coarsening = FIELD_COARSENING if isinstance(tracker, FieldAloneTracker) else 1
        finest, self._tolerance = coarsening * FINEST_SPACING_PX, coarsening * TOLERANCE_PX
        spacing = stride * max(1, round(finest / (stride * region.scale)))
        extent = np.array(region.extent[::-1])
        origin = np.minimum(stride, extent) / 2
        last = (np.ceil((extent - origin) / stride) - 1) * stride // spacing
        largest = LARGEST_CELL_PX * min(region.extent) / REFERENCE_SIDE_PX / spacing
        self._sides = [2**k for k in range(round(np.log2(largest)), 0, -1)]
        to_processing = np.array(region.size[::-1]) / extent
        vectors = np.array([origin * to_processing, spacing * to_processing, last], np.float32)
        self._origin, self._spacing, self._last = torch.from_numpy(vectors).to(device)
        self._width, self._scale = int(last[0]) + 1, tolerance_scale(region.size)
        frames, side = max(map(len, self.tracker.windows.spans)), max(self._sides, default=1)
        rows = side * max(1, MAX_STRIP_POSITIONS // (frames * self._width * side))
        self._top, self._strip_height = region.corner[1] + origin[1], rows * spacing

    def _list_batches(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3) into strips of rows that end with the largest cells."""
        strips = (queries[:, 1] - np.float32(self._top)) // np.float32(self._strip_height)
        changes = np.flatnonzero((np.diff(queries[:, 0]) != 0) | (np.diff(strips) != 0)) + 1
        bounds = [0, *changes.tolist(), len(queries)] if len(queries) else []
        return (slice(start, stop) for start, stop in pairwise(bounds))

    def _start(self, queries: np.ndarray, home: int, progress: Progress) -> _Strip:
        """Subdivide the pixels (N, 3) of a strip, and start its nodes in their window."""
        device, time = self.tracker.device, queries[0, 0]
        xy = self.store.region.to_processing(torch.from_numpy(queries).to(device)[:, [2, 1]])
        position = ((xy - self._origin) / self._spacing * 1024).round() / 1024  # exact on nodes
        span, labels = self.tracker.windows.spans[home], self._load_labels(time)
        frames = span.start + evenly_spaced_indices(len(span), NUM_JUDGED_FRAMES).astype(float)
        nodes, paths = list[Points](), list[Tensor]()
        keys, cells = xy.new_empty(0, dtype=torch.long), list[Tensor]()
        cell, pending = (
            torch.empty_like(xy[:, 0], dtype=torch.long),
            torch.arange(len(xy), device=device),
        )
        for side in (*self._sides, 0):
            if side:
                corner, points = (
                    position[pending] // side * side,
                    torch.tensor(_CELL_POINTS) * side // 2,
                )
            else:
                corner, points = position[pending].round(), torch.zeros(5, 2)
            first, index = self._encode(corner).unique(return_inverse=True)
            wanted = self._encode(self._decode(first)[:, None] + points.to(device))
            new = wanted.unique()
            new = new[~torch.isin(new, keys)]
            if len(new):
                keys, new_xy = torch.cat([keys, new]), self._to_pixels(new)
                nodes.append(self.start_points(new_xy, np.full(len(new), time), home, no_progress))
                if side:
                    tracks = self.track_points(nodes[-1], home, home, frames, False)
                    motion = tracks.xy - new_xy[:, None]
                    paths.append(torch.dstack([motion, tracks.visible, tracks.sigma]))
            ordered = keys.sort()
            rows = ordered.indices[torch.searchsorted(ordered.values, wanted)]
            fits = torch.ones_like(pending, dtype=torch.bool)
            if side:
                node_xy, tracked = self._to_pixels(wanted), torch.cat(paths)[rows]
                error, seen = _measure_error(tracked[..., :2], node_xy), tracked[..., 2].mean(1)
                limit = TOLERANCE_SIGMAS * tracked[..., 3].amin(1)
                excess = error - limit.clamp(min=self._tolerance * self._scale)
                fits = ((excess * seen).sum(1) <= 0)[index]
                if side in self._sides[:2]:
                    fits &= ((seen % 1 > 0).float().mean(1) <= MAX_VISIBILITY_CONFLICT)[index]
                if labels is not None:
                    own = labels[locate_pixels(xy[pending], self.store.size)]
                    fits &= (
                        labels[locate_pixels(node_xy, self.store.size)][index] == own[:, None]
                    ).all(1)
            cell[pending[fits]] = index[fits] + sum(map(len, cells))
            cells.append(rows)
            if not len(pending := pending[~fits]):
                break
        progress(len(xy))
        return _Strip(Points.concatenate(nodes), self._to_pixels(keys), torch.cat(cells), cell, xy)

    def _hand_over(self, points: _Strip, window: int, successor: int) -> _Strip:
        return replace(points, nodes=super()._hand_over(points.nodes, window, successor))

    def _track_blocks(
        self, points: _Strip, blocks: list[Block], times: np.ndarray, check_appearance: bool
    ) -> Iterator[TrackEstimate]:
        """Track the nodes of a strip in one window, and interpolate the pixels of each block."""
        strip, (_, columns, window, batch, home) = points, blocks[0]
        nodes = self.track_points(strip.nodes, window, home, times[columns], check_appearance)
        motion, cell_xy = nodes.xy - strip.node_xy[:, None], strip.node_xy[strip.cells]
        torn = _measure_error(motion[strip.cells], cell_xy) > TEAR_PX * self._scale
        # A corner that has left the frame says nothing about the visibility of a pixel within it.
        informative = (nodes.visibility > 0) + 1e-6
        values = informative * torch.stack(
            [
                informative.new_ones(()).expand_as(informative),
                *(getattr(nodes, name) for name in _BLENDED),
            ]
        )
        values = values.transpose(0, 1).contiguous()
        for block in blocks:
            rows = slice(block.rows.start - batch.start, block.rows.stop - batch.start)
            cell, xy = strip.cell[rows], strip.xy[rows]
            corners, weight = strip.cells[cell, :4].T, _weight_corners(xy, cell_xy[cell])
            nearest = corners.gather(0, weight.max(0, keepdim=True).indices)[0]
            if window == home and isinstance(self.tracker, FieldAloneTracker):
                moved = self.tracker.move_pixels(
                    strip.nodes.state, home, corners, weight, xy, times[columns]
                )
            else:
                moved = _blend(motion, corners, weight)
                pixel, column = torn[cell].nonzero().unbind(1)
                moved[pixel, column] = motion[nearest[pixel], column]
                moved += xy[:, None]
            blended = _blend(values, corners, weight + 1e-4)
            arrays = dict(zip(_BLENDED, (blended[:, 1:] / blended[:, :1]).unbind(1), strict=True))
            in_frame = inside(moved, self.store.size)
            arrays["visible"] = (arrays["visible"] > 0.5) & in_frame
            arrays |= {name: arrays[name] * in_frame for name in ("visibility", "confidence")}
            others = {
                name: getattr(nodes, name)[nearest] for name in ("source", "unverified", "bridged")
            }
            yield TrackEstimate(xy=moved, **arrays, **others)

    def _encode(self, lattice: Tensor) -> Tensor:
        """Return the indices (...) of whole lattice positions (..., 2), clamped to the lattice."""
        x, y = torch.minimum(lattice.clamp(min=0), self._last).long().unbind(-1)
        return y * self._width + x

    def _decode(self, keys: Tensor) -> Tensor:
        return torch.stack([keys % self._width, keys // self._width], -1).float()

    def _to_pixels(self, keys: Tensor) -> Tensor:
        return self._origin + self._decode(keys) * self._spacing

    def _load_labels(self, time: float) -> Tensor | None:
        """Return the object labels (h, w) at a time. No pixel is interpolated across them."""
        labels = self.store.labels
        return None if labels is None else torch.tensor(labels[round(time)]).to(self.tracker.device)


def _weight_corners(xy: Tensor, cell_xy: Tensor) -> Tensor:
    """Return the bilinear weights (4, N) of the corners of cells (N, 5, 2) at positions (N, 2)."""
    low, high = cell_xy[:, 0], cell_xy[:, 3]
    x, y = ((xy - low) / (high - low).clamp(min=1e-6)).clamp(0, 1).T
    return torch.stack([(1 - x) * (1 - y), x * (1 - y), (1 - x) * y, x * y])


def _measure_error(motion: Tensor, cell_xy: Tensor) -> Tensor:
    """Return how far (C, M) the displacements (C, 5, M, 2) of cells (C, 5, 2) are from affine."""
    weight = _weight_corners(cell_xy[:, 4], cell_xy).T[..., None, None]
    miss = (weight * motion[:, :4]).sum(1) - motion[:, 4]
    twist = (motion[:, 0] + motion[:, 3] - motion[:, 1] - motion[:, 2]) / 4
    return torch.hypot(*(miss.square() + twist.square()).sqrt().unbind(-1))


def _blend(values: Tensor, corners: Tensor, weight: Tensor) -> Tensor:
    """Sum the rows `corners` (4, N) of values (Q, ...) with weights (4, N), giving (N, ...)."""
    rows, weight = values.flatten(1), weight[..., None]
    total = rows.index_select(0, corners[0]).mul_(weight[0])
    for index, share in zip(corners[1:], weight[1:], strict=True):
        total.addcmul_(rows.index_select(0, index), share)
    return total.view(-1, *values.shape[1:])
