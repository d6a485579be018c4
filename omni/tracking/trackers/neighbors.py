"""Choose the long tracks that a query follows, for as long as they last.

Each of the nearest long tracks proposes a path: the query moves with that track, whose Jacobian
rotates and stretches the offset between the two. A proposal is weighted by its distance, and by how
well it preserves the query's patch.

Shapes: N queries, K neighbors. Positions are in processing pixels.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.field.reader import PATCH_OFFSETS
from omni.geometry.bilinear import sample_video
from omni.geometry.nearest import NearestPoints
from omni.geometry.records import ArrayRecord
from omni.tracking.trackers.proposals import propose, solve, transform
from omni.tracking.trackers.table import SURFACE_OFFSET, TrackTable

__all__ = ["KnownPaths", "NeighborSearch", "Neighbors", "hand_over_neighbors", "replace_neighbors"]

PIXEL_CORNERS = (-0.49, -0.49), (-0.49, 0.49), (0.49, -0.49), (0.49, 0.49)
"""Offsets from a position to the pixels from which its color is interpolated."""

NUM_LABELS = 2 * SURFACE_OFFSET
"""Number of values that a label can take."""

EXCLUDED_PX = 1e4
"""Distance that is added for a track which must not be chosen."""


@dataclass
class Neighbors(ArrayRecord):
    """Queries with the long tracks that they follow.

    Attributes:
        frame: (N,) frame of each query.
        xy: (N, 2) position of each query.
        color: (N, 3) color of each query, in gray levels.
        is_static: (N,) mask of the queries within the mask of a static surface.
        index: (N, K) rows of its neighbors among the long tracks of the current window.
        weight: (N, K) weights of the neighbors, which sum to 1.
        offset: (N, K, 2) offsets from the neighbors to the query, in the query's frame.
        local: (N, K, 2) these offsets in each neighbor's reference frame, from which its Jacobians
            in the current window are measured.
        axes: (N, K, 2, 2) matrices whose columns are the unit steps along x and y of the query's
            frame, mapped to each neighbor's reference frame.
        link_variance: (N, K) `LongTracks.link_variance` of the neighbors in the query's frame.
        inherited: (N, K) variance with which the neighbors entered the query's window. The query
            does not share that error.
        is_replaced: (N,) mask of the queries that have outlasted their first neighbors.
        entry_frame: (N,) frame in which the queries have entered the current window. It stands in
            for the own frame of a replaced query, in which its witnesses may not exist.
        entry_xy: (N, 2) positions of the replaced queries in that frame.
    """

    frame: Tensor
    xy: Tensor
    color: Tensor
    is_static: Tensor
    index: Tensor
    weight: Tensor
    offset: Tensor
    local: Tensor
    axes: Tensor
    link_variance: Tensor
    inherited: Tensor
    is_replaced: Tensor
    entry_frame: Tensor
    entry_xy: Tensor


class KnownPaths(NamedTuple):
    """The paths on which queries have come, which their new neighbors should share.

    Attributes:
        frames: (F,) frames of the window.
        xy: (N, F, 2) positions.
        weight: (N, F) how much each position counts.
    """

    frames: Tensor
    xy: Tensor
    weight: Tensor


@dataclass(frozen=True)
class NeighborSearch:
    """The rule that chooses the neighbors. Lengths apply at a 256 px short side.

    Attributes:
        num_candidates: Number of long tracks whose proposals are compared with the query's patch.
        num_neighbors: Number of candidates with the highest weights, which determine the track.
        other_label_px: Distance that is added for a track on another object.
        unconfident_px: Distance that is added per unit of `-log(confidence)` of a track in the
            query's frame.
        distance_scale_px: Distance over which the weight of a track falls by a factor of e.
        patch_gaps: Frame gaps, in both directions, at which a proposal is compared with the query's
            patch.
        patch_color_scale: Difference from the center, in gray levels, at which a pixel of the patch
            has weight 1/e.
        max_color_error: Color error, in gray levels, beyond which a pixel is simply wrong or
            occluded.
        foreign_error: Color error of a track from elsewhere, for a query on a static surface. It
            loses even against a track of that surface that is about to be covered.
        color_weight: Log of the factor by which a weight falls if the color error is twice the
            lowest one.
        path_scale_px: Mean distance of a proposal from the query's known path, if there is one,
            over which its weight falls by a factor of e.
    """

    num_candidates: int = 24
    num_neighbors: int = 10
    other_label_px: float = 4.0
    unconfident_px: float = 3.0
    distance_scale_px: float = 5.0
    patch_gaps: tuple[int, ...] = (1, 2, 4)
    patch_color_scale: float = 20.0
    max_color_error: float = 30.0
    foreign_error: float = 90.0
    color_weight: float = 4.0
    path_scale_px: float = 1.0

    def find(
        self,
        table: TrackTable,
        frame: Tensor,
        xy: Tensor,
        excluded: Tensor | None = None,
        known: KnownPaths | None = None,
    ) -> Neighbors:
        """Choose and weight the long tracks of queries (N, 2) in frames (N,) of a window.

        The rows of the table in the mask `excluded` get no weight, unless there are no others.
        """
        column = frame - table.span.start
        distance, candidates = self._find_candidates(table, column, xy, excluded)
        offset = xy.T[..., None] - table.xy[:, candidates, column[:, None]]
        local = solve(table.jacobian[:, candidates, column[:, None]], offset)

        error = self._compare_patches(table, column, xy, candidates, local)
        # At the very outline of a static surface, a query may as well be on its neighbor.
        corners = xy + xy.new_tensor(PIXEL_CORNERS)[:, None]
        is_static = (table.look_up_labels(column, corners) > SURFACE_OFFSET).all(0)
        # A track that flees from an occluder or a shadow keeps the color of a plain surface best.
        own_label = table.look_up_labels(column, xy)[:, None]
        is_foreign = is_static[:, None] & (table.track_labels[candidates] != own_label)
        error = error.masked_fill(is_foreign & ~is_foreign.all(1, keepdim=True), self.foreign_error)
        lowest = error.amin(1, keepdim=True)
        score = -distance / self.distance_scale_px - self.color_weight * (error - lowest) / (
            lowest + 1
        )
        if known is not None:
            score -= _compare_paths(table, known, candidates, local) / self.path_scale_px
        score, best = score.topk(min(self.num_neighbors, candidates.shape[1]))

        each_query = torch.arange(len(xy), device=xy.device)[:, None]
        index = candidates[each_query, best]
        identity = torch.eye(2, device=xy.device)
        axes = solve(table.jacobian[:, index, column[:, None], None], identity)
        return Neighbors(
            frame=frame,
            xy=xy,
            color=sample_video(table.video, xy, column),
            is_static=is_static,
            index=index,
            weight=score.softmax(1),
            offset=offset.movedim(0, -1)[each_query, best],
            local=local.movedim(0, -1)[each_query, best],
            axes=axes.movedim(0, 2),
            link_variance=table.link_variance[index, column[:, None]],
            inherited=table.inherited[index],
            is_replaced=torch.zeros_like(is_static),
            entry_frame=frame,
            entry_xy=xy,
        )

    def _find_candidates(
        self, table: TrackTable, column: Tensor, xy: Tensor, excluded: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        """Return the penalized distances and the rows (N, candidates) of the nearest tracks."""
        count = min(self.num_candidates, len(table.ids))
        distance = xy.new_empty(len(xy), count)
        index = column.new_empty(len(xy), count)

        # Queries in one frame and on one object have the same penalties, so they share a search.
        groups = NUM_LABELS * column + table.look_up_labels(column, xy)
        for group in groups.unique().tolist():
            t, label = divmod(group, NUM_LABELS)
            penalty = -self.unconfident_px * (table.confidence[:, t] + 1e-6).log()
            penalty += self.other_label_px * (table.track_labels != label)
            if excluded is not None:
                penalty += EXCLUDED_PX * excluded
            # As a third coordinate, a penalty counts about half at the distance of a neighbor.
            tracks = torch.column_stack([table.xy[..., t].T / table.scale, 2 * penalty])
            search = NearestPoints(tracks[None, : table.ended_row])

            members = (groups == group).nonzero()[:, 0]
            points = xy[members] / table.scale
            nearest = search.find(
                sets=torch.zeros_like(members), queries=F.pad(points, (0, 1)), count=count
            )
            offset = tracks[nearest, :2] - points[:, None]
            distance[members] = offset.norm(dim=-1) + penalty[nearest]
            index[members] = nearest
        return distance, index

    def _compare_patches(
        self, table: TrackTable, column: Tensor, xy: Tensor, index: Tensor, local: Tensor
    ) -> Tensor:
        """Return the color error (N, K) of the proposals of tracks (N, K) at offsets (2, N, K).

        Only the better direction in time counts, because the point may be occluded in the other.
        """
        gaps = column.new_tensor([[-gap for gap in self.patch_gaps], self.patch_gaps])
        targets = (column + gaps[..., None])[..., None]  # (directions, gaps, N, 1)
        exists = (targets >= 0) & (targets < len(table.video))
        directions = exists.flatten(1).any(1)  # nothing precedes the first frame
        targets = targets[directions].clamp(0, len(table.video) - 1)
        exists = exists[directions]

        paths = propose(
            table.xy[:, index, targets], table.jacobian[:, index, targets], local[:, None, None]
        )
        error = torch.zeros_like(paths[0])
        paths = paths.movedim(0, -1).contiguous()

        # Pixels that differ from the center count less, because they may lie on another surface.
        offsets = table.scale * xy.new_tensor(PATCH_OFFSETS)
        patch = sample_video(table.video, xy + offsets[:, None], column)
        center = patch[0]
        pixel_weights = ((patch - center).abs().mean(-1) / -self.patch_color_scale).softmax(0)
        for offset, color, weight in zip(offsets, patch, pixel_weights, strict=True):
            difference = sample_video(table.video, paths + offset, targets) - color[:, None]
            red, green, blue = difference.abs_().unbind(-1)
            error += weight[:, None] * ((red + green + blue) / 3).clamp_(max=self.max_color_error)

        num_frames = exists.sum(1)
        error = (error * exists).sum(1) / num_frames.clamp(min=1)
        # A single frame says little, unless the window has no more.
        usable = num_frames >= num_frames.amax(0).clamp(max=2)
        return error.masked_fill(~usable, self.max_color_error).amin(0)


def _compare_paths(table: TrackTable, known: KnownPaths, index: Tensor, local: Tensor) -> Tensor:
    """Return the mean distance (N, K) of the proposals of tracks (N, K) at offsets (2, N, K).

    It is in pixels at a 256 px short side, and leaves out the frames that a track lacks.
    """
    cells = index[..., None], known.frames - table.span.start
    paths = propose(table.xy[:, *cells], table.jacobian[:, *cells], local[..., None])
    distance = (paths.movedim(0, -1) - known.xy[:, None]).norm(dim=-1) / table.scale
    weight = known.weight[:, None] * (table.sigma[cells] < UNKNOWN_SIGMA_PX)
    return (weight * distance).sum(2) / weight.sum(2).clamp(min=1e-6)


def replace_neighbors(
    queries: Neighbors,
    found: Neighbors,
    table: TrackTable,
    jacobian: Tensor,
    variance: Tensor,
    link_variance: Tensor,
) -> Neighbors:
    """Let queries follow the neighbors that were found at a later sighting of them.

    Args:
        queries: The queries with their present neighbors.
        found: Result of `NeighborSearch.find` for the sightings.
        table: The table of both.
        jacobian: (N, 2, 2) derivatives of the sightings by the queries.
        variance: (N,) variance that the queries have gathered on the way there.
        link_variance: (N,) the same from re-detections.
    """
    sigma = table.sigma[found.index, found.frame[:, None] - table.span.start]
    offset = solve(jacobian.flatten(1).T[..., None], found.offset.movedim(-1, 0))
    return replace(
        queries,
        index=found.index,
        weight=found.weight,
        offset=offset.movedim(0, -1),
        local=found.local,
        axes=(found.axes[..., None] * jacobian[:, None, None]).sum(3),
        link_variance=found.link_variance + link_variance[:, None],
        inherited=sigma.square() - variance[:, None],
        is_replaced=torch.ones_like(queries.is_replaced),
    )


def hand_over_neighbors(queries: Neighbors, previous: TrackTable, table: TrackTable) -> Neighbors:
    """Find the long tracks of queries in the adjacent window. `entry_xy` is not updated."""
    index = table.match_rows(previous.ids).to(queries.index.device)[queries.index]

    # These two frames are the same, unless a cutaway separates the windows.
    is_backward = previous.span.start > table.span.start
    exit_frame = previous.span[0] if is_backward else previous.span[-1]
    entry_frame = min(max(exit_frame, table.span[0]), table.span[-1])
    exit_column = exit_frame - previous.span.start
    entry_column = entry_frame - table.span.start

    # Each window measures its Jacobians from reference frames of its own.
    old_jacobian = previous.jacobian[:, queries.index, exit_column]
    new_jacobian = table.jacobian[:, index, entry_column]
    exit_axes = transform(old_jacobian[..., None], queries.axes.movedim(2, 0))
    axes = solve(new_jacobian[..., None], exit_axes)

    # The stand-in for an ended track is at the origin, so the offset absorbs the last position.
    ended_xy = previous.xy[:, queries.index, exit_column] * (index == table.ended_row)
    exit_offset = propose(ended_xy, old_jacobian, queries.local.movedim(-1, 0))
    local = solve(new_jacobian, exit_offset)
    return replace(
        queries,
        index=index,
        local=local.movedim(0, -1),
        axes=axes.movedim(0, 2),
        entry_frame=torch.full_like(queries.frame, entry_frame),
    )
