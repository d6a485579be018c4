"""Interpolate the tracks of pixels between those of the four nodes around them.

Shapes: N pixels, G groups of pixels, Q nodes, M times. Positions are in processing pixels.
"""

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import inside
from omni.tracking.dense.lattice import Lattice, find_unique
from omni.tracking.dense.node_motion import NodeMotion
from omni.tracking.dense.strips import Strip
from omni.tracking.interface import TrackEstimate

__all__ = ["PixelBlend"]

MAX_LOST_WEIGHT = 0.4
"""Weight of the lost corners above which a pixel is lost. One halfway between two nodes is."""


class PixelBlend:
    """The interpolation of some pixels of a strip, at the times of one window.

    Args:
        strip: The pixels and their nodes.
        rows: Indices of the N pixels to interpolate.
        motion: The tracked nodes of the strip.
        lattice: Lattice of the strip.

    Attributes:
        anchor: (N,) anchor of each pixel.
        weight: (N, 4) bilinear weights of its corners.
    """

    def __init__(self, strip: Strip, rows: slice, motion: NodeMotion, lattice: Lattice):
        self._strip = strip
        self._rows = rows
        self._motion = motion

        # The pixels of a group differ only in their weights, so the corners are handled by group.
        groups, group_of_pixel = find_unique(strip.group[rows])
        top_left = strip.top_left[groups]
        self._group_anchor = strip.anchor[groups]
        self._corners = strip.corners[groups]
        self._corner_xy = top_left[:, None] + lattice.corner_offsets * lattice.spacing
        # (G, 4, M): a corner can leave the surface of its anchor at any time.
        self._is_joined = motion.measure_tears(self._group_anchor, self._corners) <= 1

        offsets = strip.xy[rows] - top_left.index_select(0, group_of_pixel)
        x, y = (offsets / lattice.spacing).clamp(0, 1).T
        self.weight = torch.stack([(1 - x) * (1 - y), x * (1 - y), (1 - x) * y, x * y], 1)
        self.anchor = self._group_anchor[group_of_pixel]
        corner_numbers = torch.arange(4 * len(groups), device=groups.device).view(-1, 4)
        self._corners_of_pixel = corner_numbers.index_select(0, group_of_pixel)

    def interpolate_positions(self) -> Tensor:
        """Return the positions (N, M, 2) of the pixels."""
        return self._sum_corners(self._move_corners(), self.weight)

    def make_tracks(self, xy: Tensor) -> TrackEstimate:
        """Return the tracks (N, M) of the pixels, given their positions (N, M, 2)."""
        nodes = self._motion.tracks
        sources = self._index_sources()

        # A corner that has left the frame says nothing about the visibility of a pixel within it,
        # and an occluded one says little about its error.
        is_observable = nodes.visibility > 0
        visibility, lost = self._average([nodes.visibility, nodes.lost], is_observable, sources)
        visibility *= inside(xy, self._motion.size)
        lost = lost > MAX_LOST_WEIGHT
        (sigma,) = self._average([nodes.sigma], nodes.visibility.maximum(nodes.lost), sources)

        tracks = TrackEstimate(
            xy=xy,
            visibility=visibility,
            lost=lost,
            sigma=sigma,
            aspect=nodes.aspect.index_select(0, self.anchor),
            correlation=nodes.correlation.index_select(0, self.anchor),
            jacobian=nodes.jacobian.index_select(0, self.anchor),
            source=nodes.source.index_select(0, self.anchor),
            unverified=nodes.unverified.index_select(0, self.anchor),
            mismatched=nodes.mismatched.index_select(0, self.anchor),
        )
        self._override_details(tracks)
        return tracks

    def _move_corners(self) -> Tensor:
        """Return the paths (G, 4, M, 2) of the corners, each on the surface of its anchor."""
        with_own_node = self._motion.move_points(self._corner_xy, self._corners)
        with_anchor = self._motion.move_points(self._corner_xy, self._group_anchor[:, None])
        return torch.where(self._is_joined, with_own_node, with_anchor).movedim(0, -1).contiguous()

    def _index_sources(self) -> Tensor:
        """Return the index (G, 4, M) at which each corner reads a flattened array (Q, M)."""
        anchor = self._group_anchor[:, None, None]
        node = torch.where(self._is_joined, self._corners[..., None], anchor)
        num_times = node.shape[2]
        return node * num_times + torch.arange(num_times, device=node.device)

    def _average(self, arrays: list[Tensor], importance: Tensor, sources: Tensor) -> list[Tensor]:
        """Interpolate arrays (Q, M) to (N, M), weighting the nodes by an importance (Q, M) too."""
        # The small terms keep the mean defined where no corner has both weight and importance.
        importance = importance.take(sources) + 1e-6
        weight = self.weight + 1e-4
        total = self._sum_corners(importance, weight)
        return [
            self._sum_corners(values.take(sources) * importance, weight).div_(total)
            for values in arrays
        ]

    def _sum_corners(self, values: Tensor, weight: Tensor) -> Tensor:
        """Return the sums (N, ...) of values (G, 4, ...) at the corners, with weights (N, 4)."""
        table = values.view(4 * len(values), -1)
        # Unlike indexing, this creates no array (N, 4, ...).
        sums = F.embedding_bag(self._corners_of_pixel, table, mode="sum", per_sample_weights=weight)
        return sums.view(-1, *values.shape[2:])

    def _override_details(self, tracks: TrackEstimate) -> None:
        """Give pixels in place the result of their detail, where it departs from the lattice."""
        strip = self._strip
        details = strip.details
        if details is None:
            return
        nodes = self._motion.tracks
        is_in_rows = (details.pixel >= self._rows.start) & (details.pixel < self._rows.stop)
        members = is_in_rows.nonzero()[:, 0]
        departs = nodes.mismatched | has_trait(nodes.source[..., 0], Trait.LOCAL)
        member, column = departs[details.node[members]].nonzero().T
        pixel = details.pixel[members[member]]
        node = details.node[members[member]]
        cells = pixel - self._rows.start, column

        # A small object moves its pixels. Any other detail only passes on its error and its flags.
        result = nodes.subset((node, column))
        is_object = has_trait(result.source[:, 0], Trait.LOCAL)
        offset = strip.xy[pixel] - strip.node_xy[node]
        turned = (result.jacobian * offset[:, None]).sum(2)
        result.xy = torch.where(is_object[:, None], result.xy + turned, tracks.xy[cells])
        result.visibility = torch.where(is_object, result.visibility, tracks.visibility[cells])
        result.visibility *= inside(result.xy, self._motion.size)
        result.lost |= tracks.lost[cells] & ~is_object
        result.sigma = result.sigma.hypot(offset.norm(dim=1) / 2)  # the detail may spin
        tracks.assign(cells, result)
