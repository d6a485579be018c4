"""Interpolate the long tracks at any query, without optical flow.

1. Each of the nearest long tracks proposes a path: the query moves with that track, whose Jacobian
   rotates and stretches the offset between the two.
2. A proposal is weighted by its distance, and by how well it preserves the query's patch.
3. In each frame, an affine fit to the proposals around their weighted mode gives the position.
4. The point is visible if the proposals agree, and the witnesses, which are the long tracks seen at
   this position, lead back to the query. If only some of its neighbors are seen, as at an outline,
   its own color decides. A point of a static surface is visible wherever its mask is, in any light.

`TrackInterpolator.find_neighbors` does steps 1 and 2 once per query, and `interpolate` the others.

Shapes: N queries, L long tracks, K neighbors, T frames of the window, M requested frames. The long
tracks are kept in tables (..., L, T): a row is a track, and a column is a frame counted from the
start of the window. Positions are in processing pixels. `_PX` constants apply at a 256 px short
side. Neighbors and coordinates come first in intermediate results, because a short last axis is
much slower.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks, add_link_variances
from omni.correspondences.sources import CAMERA, Trait, has_trait
from omni.field.reader import PATCH_OFFSETS
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.nearest import NearestPoints
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import SourceEvidence
from omni.tracking.trackers.fusion import Estimate
from omni.tracking.trackers.local_motion import MIN_SEEN_CONFIDENCE, replace_degenerate

__all__ = ["Interpolation", "Neighbors", "TrackInterpolator", "WindowPositions"]

NUM_CANDIDATES = 24
"""Number of long tracks whose proposals are compared with the query's patch."""

NUM_NEIGHBORS = 10
"""Number of candidates with the highest weights, which determine the track."""

OTHER_LABEL_PX = 4.0
"""Distance that is added for a track on another object."""

STATIC_LABEL = 256
"""Label of all static surfaces, which differs from that of any object."""

PIXEL_CORNERS = (-0.49, -0.49), (-0.49, 0.49), (0.49, -0.49), (0.49, 0.49)
"""Offsets from a position to the pixels from which its color is interpolated."""

NUM_LABELS = STATIC_LABEL + 1
"""Number of values that a label can take."""

UNCONFIDENT_PX = 3.0
"""Distance that is added per unit of `-log(confidence)` of a track in the query's frame."""

DISTANCE_SCALE_PX = 5.0
"""Distance over which the weight of a track falls by a factor of e."""

PATCH_GAPS = (1, 2, 4)
"""Frame gaps, in both directions, at which a proposal is compared with the query's patch."""

PATCH_COLOR_SCALE = 20.0
"""Difference from the center, in gray levels, at which a pixel of the patch has weight 1/e."""

MAX_COLOR_ERROR = 30.0
"""Color error, in gray levels, beyond which a pixel is simply wrong or occluded."""

FOREIGN_ERROR = 3 * MAX_COLOR_ERROR
"""Color error of a track from elsewhere, for a query on a static surface. It loses even against a
track of that surface that is about to be covered."""

COLOR_WEIGHT = 4.0
"""Log of the factor by which a weight falls if the color error is twice the lowest one."""

LOST_VOTE = 0.1
"""Vote of a track with a confidence of 0, which a few re-detected ones must outweigh. The fourth
root of the confidence is added, because a doubtful track is nearly as good as a sure one."""

MODE_RADIUS_PX = 5.0
"""Distance within which proposals support each other."""

MODE_ITERATIONS = 2
"""Iterations of reweighted least squares in the search for the mode of the proposals."""

AFFINE_RIDGE_PX2 = 4.0
"""Variance that is added to the neighbors' offsets, which limits how far the fit extrapolates."""

CONSENSUS_RADIUS_PX = 7.0
"""Distance beyond which a confident proposal speaks against the visibility of a position."""

CONSENSUS_FLOOR = 0.02
"""Added to each confidence in the consensus, which is then defined even if no neighbor is seen."""

NUM_WITNESSES = 8
"""Number of tracks that are consulted about the surface at a position."""

WITNESS_CELL_PX = 4.0
"""Cell size of the table in which witnesses are looked up."""

WITNESS_SCALE_PX = 2.0
"""Distance over which the weight of a witness falls by a factor of e."""

RETURN_RADIUS_PX = 4.0
"""Change of a witness's offset since the query at which it no longer leads back there."""

RETURN_RADIUS_GROWTH = 0.5
"""Growth of the return radius per pixel of the witness's distance, to allow for deformation."""

RETURN_WEIGHT = 0.3
"""Weight of the witnesses in the visibility. The rest is the confidence of the inliers."""

MATCHING_ERROR = 0.7
"""Color error, in noise levels, at which a position half matches its query."""

MATCH_VOTE = 1.6
"""Support that a matching color adds, in standard deviations of the confidences of the inliers."""

MISMATCH_VOTE = -0.4
"""Support that another color adds, in the same unit. It is small, because light and pose change."""


@dataclass
class Neighbors(ArrayRecord):
    """Queries with the long tracks that they follow through the whole video.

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


class Interpolation(NamedTuple):
    """Interpolated tracks in M frames.

    Attributes:
        estimate: Positions, with the mean variance of the long tracks that give them.
        jacobian: (N, M, 2, 2) derivatives of the positions by the query.
        scatter: (3, N, M) second moments xx, yy and xy of the proposals around the position.
        link_variance: (N, M) variance that re-detections have added since the query.
        source: (N, M) source of the position of the most influential long track.
        evidence: What the long tracks say about the positions.
    """

    estimate: Estimate
    jacobian: Tensor
    scatter: Tensor
    link_variance: Tensor
    source: Tensor
    evidence: SourceEvidence

    @property
    def is_linked(self) -> Tensor:
        """(N, M) mask of the positions that a re-detection links to their query."""
        return self.link_variance > 0


class WindowPositions(NamedTuple):
    """The positions that the long tracks of one window have in the same or another window.

    Attributes:
        span: The T' frames of the latter window.
        xy: (2, L, T') positions, which are far outside the frame for tracks that it lacks.
    """

    span: range
    xy: Tensor


class _WitnessTable:
    """The nearest visible long tracks of each cell of a grid in each frame, found on first use.

    Args:
        xy: (L, T, 2) positions of the long tracks.
        confidence: (L, T) confidences of the positions.
        size: Processing size (h, w).
    """

    def __init__(self, xy: Tensor, confidence: Tensor, size: tuple[int, int]):
        height, width = size
        self._cell_size = WITNESS_CELL_PX * tolerance_scale(size)
        self._grid_size = (int(height // self._cell_size) + 1, int(width // self._cell_size) + 1)
        centers = self._cell_size * pixel_centers(self._grid_size)
        self._centers = torch.from_numpy(centers).to(xy.device).flatten(0, 1)

        num_tracks, num_frames = confidence.shape
        num_entries = num_frames * len(self._centers)
        self._count = min(NUM_WITNESSES, num_tracks)
        self._is_tabulated = xy.new_zeros(num_entries, dtype=torch.bool)
        self._witnesses = xy.new_empty(num_entries, self._count, dtype=torch.int32)

        # The most confident tracks always count as seen, so that each frame has enough witnesses.
        confidence = confidence.T.contiguous()
        seen = confidence > MIN_SEEN_CONFIDENCE
        seen.scatter_(1, confidence.topk(self._count).indices, True)
        far_away = 8.0 * MAX_VALUE_PX
        self._search = NearestPoints(xy.transpose(0, 1).where(seen[..., None], far_away))

    def find(self, xy: Tensor, columns: Tensor) -> Tensor:
        """Return the rows (witnesses, N, M) of the tracks at points (2, N, M) in columns (M,)."""
        height, width = self._grid_size
        cell_y, cell_x = locate_pixels(xy.movedim(0, -1) / self._cell_size, self._grid_size)
        entries = ((columns * height + cell_y) * width + cell_x).flatten()

        missing = entries[~self._is_tabulated[entries]].unique()
        if len(missing):
            num_cells = len(self._centers)
            centers = self._centers[missing % num_cells]
            nearest = self._search.find(missing // num_cells, centers, self._count)
            self._witnesses[missing] = nearest.int()
            self._is_tabulated[missing] = True

        rows = self._witnesses.index_select(0, entries)
        return rows.T.contiguous().unflatten(1, cell_y.shape).long()


class TrackInterpolator:
    """Tracks any point through a window by the long tracks around it, on the device of the video.

    Args:
        tracks: Long tracks in the window, with ascending IDs.
        jacobians: (4, L, T) Jacobians of the tracks; see `omni.tracking.trackers.local_motion`.
        span: Frames of the window.
        video: (T, h, w, 3) uint8 images of these frames.
        noise: (T,) noise levels of the frames in gray levels; see `estimate_noise`.
        labels: (T, h, w) uint8 object labels of the window, or None.
        static: (T, h, w) bool masks of its plain, static surfaces, or None.
        is_missed: (L,) mask of the tracks that the field has failed to fit, or None.

    Attributes:
        video: The images of the window.
    """

    @torch.no_grad()
    def __init__(
        self,
        tracks: LongTracks,
        jacobians: Tensor,
        span: range,
        video: Tensor,
        noise: Tensor,
        labels: np.ndarray | None,
        static: np.ndarray | None = None,
        is_missed: Tensor | None = None,
    ):
        device = video.device
        size = (video.shape[1], video.shape[2])
        self._span = span
        self.video = video
        self._noise = noise.to(device)
        self._labels = None if labels is None else torch.from_numpy(labels).to(device)
        self._static = None if static is None else torch.from_numpy(static).to(device)
        self._scale = tolerance_scale(size)
        self._patch = self._scale * torch.tensor(PATCH_OFFSETS, device=device)
        self._gaps = torch.tensor([[-gap for gap in PATCH_GAPS], PATCH_GAPS], device=device)

        # One more track, which stays at the origin unseen, stands for all that have ended.
        def append_ended(values: Tensor) -> Tensor:
            return torch.cat([values, torch.zeros_like(values[:1])]).to(device)

        self._ids = tracks.ids
        self._ended_row = len(tracks)
        xy = append_ended(tracks.xy)
        self._xy = xy.permute(2, 0, 1).contiguous()
        self._confidence = append_ended(tracks.confidence)
        self._visibility = append_ended(tracks.visibility)
        self._source = append_ended(tracks.source)
        self._link_variance = append_ended(tracks.link_variance)
        self._sigma = append_ended(tracks.sigma)
        self._sigma[self._ended_row] = UNKNOWN_SIGMA_PX
        self._jacobian = F.pad(jacobians, (0, 0, 0, 1))
        self._jacobian[:, self._ended_row] = torch.eye(2, device=device).view(4, 1)
        self._inherited = tracks.inherited_variance.to(device)
        self._is_missed = append_ended(torch.zeros(len(tracks)) if is_missed is None else is_missed)

        starts = self._confidence.argmax(1)
        start_xy = xy[torch.arange(len(xy), device=device), starts]
        self._track_labels = self._look_up_labels(starts, start_xy)

        self._witnesses = _WitnessTable(xy, self._confidence, size)
        self._last_located = WindowPositions(span, self._xy)

    def find_neighbors(self, frame: Tensor, xy: Tensor) -> Neighbors:
        """Choose and weight the long tracks of queries (N, 2) in frames (N,) of this window."""
        column = frame - self._span.start
        distance, candidates = self._find_candidates(column, xy)
        offset = xy.T[..., None] - self._xy[:, candidates, column[:, None]]
        local = _solve(self._jacobian[:, candidates, column[:, None]], offset)

        error = self._compare_patches(column, xy, candidates, local)
        # At the very outline of a static surface, a query may as well be on its neighbor.
        corners = xy + xy.new_tensor(PIXEL_CORNERS)[:, None]
        is_static = (self._look_up_labels(column, corners) == STATIC_LABEL).all(0)
        # A track that flees from an occluder or a shadow keeps the color of a plain surface best.
        is_foreign = is_static[:, None] & (self._track_labels[candidates] != STATIC_LABEL)
        error = error.masked_fill(is_foreign & ~is_foreign.all(1, keepdim=True), FOREIGN_ERROR)
        lowest = error.amin(1, keepdim=True)
        score = -distance / DISTANCE_SCALE_PX - COLOR_WEIGHT * (error - lowest) / (lowest + 1)
        score, best = score.topk(min(NUM_NEIGHBORS, candidates.shape[1]))

        each_query = torch.arange(len(xy), device=xy.device)[:, None]
        index = candidates[each_query, best]
        identity = torch.eye(2, device=xy.device)
        axes = _solve(self._jacobian[:, index, column[:, None], None], identity)
        return Neighbors(
            frame=frame,
            xy=xy,
            color=sample_video(self.video, xy, column),
            is_static=is_static,
            index=index,
            weight=score.softmax(1),
            offset=offset.movedim(0, -1)[each_query, best],
            local=local.movedim(0, -1)[each_query, best],
            axes=axes.movedim(0, 2),
            link_variance=self._link_variance[index, column[:, None]],
            inherited=self._inherited[index],
        )

    def adopt(self, queries: Neighbors, previous: "TrackInterpolator") -> Neighbors:
        """Find the long tracks of queries that come from the adjacent window."""
        index = self._match_rows(previous._ids).to(queries.index.device)[queries.index]

        # These two frames are the same, unless a cutaway separates the windows.
        is_backward = previous._span.start > self._span.start
        exit_frame = previous._span[0] if is_backward else previous._span[-1]
        entry_frame = min(max(exit_frame, self._span[0]), self._span[-1])
        exit_column = exit_frame - previous._span.start
        entry_column = entry_frame - self._span.start

        # Each window measures its Jacobians from reference frames of its own.
        old_jacobian = previous._jacobian[:, queries.index, exit_column]
        new_jacobian = self._jacobian[:, index, entry_column]
        exit_axes = _transform(old_jacobian[..., None], queries.axes.movedim(2, 0))
        axes = _solve(new_jacobian[..., None], exit_axes)

        # The stand-in for an ended track is at the origin, so the offset absorbs the last position.
        ended_xy = previous._xy[:, queries.index, exit_column] * (index == self._ended_row)
        exit_offset = _propose(ended_xy, old_jacobian, queries.local.movedim(-1, 0))
        local = _solve(new_jacobian, exit_offset)
        return replace(queries, index=index, local=local.movedim(0, -1), axes=axes.movedim(0, 2))

    def find_missed(self, queries: Neighbors) -> Tensor:
        """Return a mask (N,) of the queries whose neighbors the field has mostly failed to fit."""
        return (queries.weight * self._is_missed[queries.index]).sum(1) > 0.5

    def locate_tracks(self, span: range, read: Callable[[range], LongTracks]) -> WindowPositions:
        """Locate this window's long tracks in any window. The last result is cached.

        Args:
            span: Frames of the window in which to locate the tracks.
            read: Returns the long tracks in a range of frames.
        """
        if span == self._span:
            return WindowPositions(span, self._xy)

        located = self._last_located  # read once, because another thread may replace it
        if located.span != span:
            tracks = read(span)
            xy = torch.full((self._ended_row + 1, len(span), 2), MAX_VALUE_PX)
            xy[self._match_rows(tracks.ids)[:-1]] = tracks.xy
            located = WindowPositions(span, xy.permute(2, 0, 1).contiguous().to(self._xy.device))
            self._last_located = located
        return located

    def interpolate(
        self, queries: Neighbors, frames: np.ndarray, home: WindowPositions
    ) -> Interpolation:
        """Track queries to frames of this window.

        Args:
            queries: Result of `find_neighbors` or `adopt`.
            frames: (M,) frames, counted from the start of the video.
            home: Result of `locate_tracks` for the window in which the queries were placed.
        """
        columns = torch.from_numpy(frames - self._span.start).to(queries.xy.device)
        at_query = columns + self._span.start == queries.frame[:, None]
        index = queries.index.T
        is_whole_window = np.array_equal(frames, np.arange(self._span.start, self._span.stop))
        gather = partial(_gather, rows=index, columns=None if is_whole_window else columns)

        # Each neighbor proposes a path (2, K, N, M), and votes for it (K, N, M).
        local = queries.local.permute(2, 1, 0)[..., None]
        jacobians = gather(self._jacobian)
        paths = _propose(gather(self._xy), jacobians, local)
        confidence = gather(self._confidence)
        weight = queries.weight.T[..., None]
        votes = weight * (LOST_VOTE + confidence.sqrt().sqrt())

        # Position (2, N, M) and its Jacobian.
        inliers = _weight_inliers(paths / (MODE_RADIUS_PX * self._scale), votes)
        offset = queries.offset.permute(2, 1, 0)[..., None]
        xy, slope = _fit_affine(paths, inliers, offset / self._scale)
        xy = torch.where(at_query, queries.xy.T[..., None], xy)
        jacobian = _combine_jacobians(jacobians.mul_(inliers), queries.axes, slope / self._scale)

        # The source and the re-detections come from the most influential neighbor.
        leader = inliers.max(0).indices
        leader_rows = index.gather(0, leader.T).T
        source = self._source[leader_rows, columns]
        link_variance_at_query = queries.link_variance.gather(1, leader)
        link_variance = add_link_variances(
            link_variance_at_query, self._link_variance[leader_rows, columns]
        )

        # Visibility. Tracks that were re-detected one by one disagree by the errors of the matches.
        slack = link_variance.sqrt().clamp(max=CONSENSUS_RADIUS_PX * self._scale)
        returning = self._check_return(queries, xy, columns, home, slack)
        color_votes = self._rate_colors(queries, xy, columns)
        mean_confidence = (inliers * confidence).sum(0)
        support = _measure_support(inliers, confidence, mean_confidence, returning, color_votes)
        residual = paths - xy[:, None]
        support *= self._measure_consensus(residual, weight, confidence, slack)
        if self._static is not None:
            # A point next to the surface may follow its tracks, but the mask does not show it.
            is_stationary = has_trait(source, Trait.STATIONARY)
            source = source.masked_fill(is_stationary & ~queries.is_static[:, None], CAMERA)
            is_shown = self._look_up_labels(columns, xy.movedim(0, -1)) == STATIC_LABEL
            has_own_color = color_votes > 0
            by_mask = (support * has_own_color).masked_fill(is_shown, 1)
            support = by_mask.where(is_stationary & queries.is_static[:, None], support)
        support = support.masked_fill(at_query, 1)

        # Uncertainty.
        scatter = _measure_scatter(residual, votes)
        sigma = (gather(self._sigma).square_() - queries.inherited.T[..., None]).abs_().sqrt_()
        sigma = (inliers * sigma).sum(0)
        squared_distance = residual.square_().sum(0)
        is_rejected = squared_distance > (MODE_RADIUS_PX * self._scale) ** 2
        speed, acceleration = self._differentiate(leader_rows, columns)
        evidence = SourceEvidence.from_known(
            chain_confidence=mean_confidence,
            chain_visibility=(inliers * gather(self._visibility)).sum(0),
            chain_sigma=sigma,
            link_sigma=link_variance.sqrt(),
            inlier_scatter=(inliers * squared_distance).sum(0).sqrt_(),
            rejected_share=(votes * is_rejected).sum(0) / votes.sum(0),
            returning_share=returning,
            speed=speed,
            acceleration=acceleration,
        )

        return Interpolation(
            estimate=Estimate(xy.movedim(0, -1), sigma.square(), support),
            jacobian=jacobian,
            scatter=scatter,
            link_variance=link_variance,
            source=source,
            evidence=evidence,
        )

    def _differentiate(self, rows: Tensor, columns: Tensor) -> tuple[Tensor, Tensor]:
        """Return the speed and the acceleration (N, M) of tracks (N, M) around columns (M,)."""
        last = len(self._span) - 1
        middle = columns.clamp(min(1, last), max(last - 1, 0))
        before, at, after = (self._xy[:, rows, (middle + k).clamp(0, last)] for k in (-1, 0, 1))
        return torch.hypot(*(after - before)) / 2, torch.hypot(*(after - 2 * at + before))

    def _look_up_labels(self, columns: Tensor, xy: Tensor) -> Tensor:
        """Return the labels (...) of the objects and static surfaces at positions (..., 2)."""
        y, x = locate_pixels(xy, (self.video.shape[1], self.video.shape[2]))
        labels = torch.zeros_like(x) if self._labels is None else self._labels[columns, y, x].long()
        if self._static is None:
            return labels
        return labels.masked_fill(self._static[columns, y, x] & (labels == 0), STATIC_LABEL)

    def _match_rows(self, ids: Tensor) -> Tensor:
        """Return the rows (L' + 1,) of another window's tracks (L',), and of its ended ones."""
        rows = torch.searchsorted(self._ids, ids).clamp(max=self._ended_row - 1)
        rows = rows.where(self._ids[rows] == ids, self._ended_row)
        return F.pad(rows, (0, 1), value=self._ended_row)

    def _find_candidates(self, column: Tensor, xy: Tensor) -> tuple[Tensor, Tensor]:
        """Return the penalized distances and the rows (N, candidates) of the nearest tracks."""
        count = min(NUM_CANDIDATES, len(self._ids))
        distance = xy.new_empty(len(xy), count)
        index = column.new_empty(len(xy), count)

        # Queries in one frame and on one object have the same penalties, so they share a search.
        groups = NUM_LABELS * column + self._look_up_labels(column, xy)
        for group in groups.unique().tolist():
            t, label = divmod(group, NUM_LABELS)
            penalty = -UNCONFIDENT_PX * (self._confidence[:, t] + 1e-6).log()
            penalty += OTHER_LABEL_PX * (self._track_labels != label)
            # As a third coordinate, a penalty counts about half at the distance of a neighbor.
            tracks = torch.column_stack([self._xy[..., t].T / self._scale, 2 * penalty])
            search = NearestPoints(tracks[None, : self._ended_row])

            members = (groups == group).nonzero()[:, 0]
            points = xy[members] / self._scale
            nearest = search.find(
                sets=torch.zeros_like(members), queries=F.pad(points, (0, 1)), count=count
            )
            offset = tracks[nearest, :2] - points[:, None]
            distance[members] = offset.norm(dim=-1) + penalty[nearest]
            index[members] = nearest
        return distance, index

    def _compare_patches(self, column: Tensor, xy: Tensor, index: Tensor, local: Tensor) -> Tensor:
        """Return the color error (N, K) of the proposals of tracks (N, K) at offsets (2, N, K).

        Only the better direction in time counts, because the point may be occluded in the other.
        """
        targets = (column + self._gaps[..., None])[..., None]  # (directions, gaps, N, 1)
        exists = (targets >= 0) & (targets < len(self.video))
        directions = exists.flatten(1).any(1)  # nothing precedes the first frame
        targets = targets[directions].clamp(0, len(self.video) - 1)
        exists = exists[directions]

        paths = _propose(
            self._xy[:, index, targets], self._jacobian[:, index, targets], local[:, None, None]
        )
        error = torch.zeros_like(paths[0])
        paths = paths.movedim(0, -1).contiguous()

        # Pixels that differ from the center count less, because they may lie on another surface.
        patch = sample_video(self.video, xy + self._patch[:, None], column)
        center = patch[0]
        pixel_weights = ((patch - center).abs().mean(-1) / -PATCH_COLOR_SCALE).softmax(0)
        for offset, color, weight in zip(self._patch, patch, pixel_weights, strict=True):
            difference = sample_video(self.video, paths + offset, targets) - color[:, None]
            red, green, blue = difference.abs_().unbind(-1)
            error += weight[:, None] * ((red + green + blue) / 3).clamp_(max=MAX_COLOR_ERROR)

        num_frames = exists.sum(1)
        error = (error * exists).sum(1) / num_frames.clamp(min=1)
        # A single frame says little, unless the window has no more.
        usable = num_frames >= num_frames.amax(0).clamp(max=2)
        return error.masked_fill(~usable, MAX_COLOR_ERROR).amin(0)

    def _measure_consensus(
        self, residual: Tensor, weight: Tensor, confidence: Tensor, slack: Tensor
    ) -> Tensor:
        """Rate from 0 to 1 how well the confident proposals agree with the positions (N, M).

        Args:
            residual: (2, K, N, M) offsets of the proposals from the positions.
            weight: (K, N, 1) weights of the neighbors.
            confidence: (K, N, M) confidences of the neighbors.
            slack: (N, M) further distance that is tolerated.
        """
        dx, dy = residual
        radius = CONSENSUS_RADIUS_PX * self._scale + slack
        agreement = 1 / (1 + ((dx * dx + dy * dy) / radius**2).square_())
        votes = weight * (confidence + CONSENSUS_FLOOR)
        return ((votes * agreement).sum(0) / votes.sum(0)).sqrt_()

    def _rate_colors(self, queries: Neighbors, xy: Tensor, columns: Tensor) -> Tensor:
        """Return the votes (N, M) of the colors at positions (2, N, M) for their visibility."""
        difference = sample_video(self.video, xy.movedim(0, -1), columns) - queries.color[:, None]
        red, green, blue = difference.abs_().unbind(-1)
        error = (red + green + blue) / (3 * MATCHING_ERROR * self._noise[columns])
        return MISMATCH_VOTE + (MATCH_VOTE - MISMATCH_VOTE) / (1 + error.square_())

    def _check_return(
        self, queries: Neighbors, xy: Tensor, columns: Tensor, home: WindowPositions, slack: Tensor
    ) -> Tensor:
        """Return the weighted fraction (N, M) of the witnesses at `xy` (2, N, M) that lead back.

        A witness leads back if it had about the same offset from the point in the query's frame.
        A witness on an occluder usually had another. A change by `slack` (N, M) is tolerated.
        """
        witnesses = self._witnesses.find(xy, columns)

        # The offsets of the witnesses from the point.
        x, y = self._xy.flatten(1)
        entries = len(self._span) * witnesses + columns
        dx, dy = x.take(entries) - xy[0], y.take(entries) - xy[1]
        distance = (dx * dx + dy * dy).sqrt_() / self._scale

        # The change of these offsets since the query.
        home_x, home_y = home.xy.flatten(1)
        home_entries = len(home.span) * witnesses + queries.frame[:, None] - home.span.start
        dx = dx - (home_x.take(home_entries) - queries.xy[:, :1])
        dy = dy - (home_y.take(home_entries) - queries.xy[:, 1:])

        radius = self._scale * (RETURN_RADIUS_PX + RETURN_RADIUS_GROWTH * distance) + slack
        leads_back = 1 / (1 + ((dx * dx + dy * dy) / radius.square()).square())
        weight = (distance / -WITNESS_SCALE_PX).softmax(0)
        return (weight * leads_back).sum(0)


def _gather(table: Tensor, rows: Tensor, columns: Tensor | None) -> Tensor:
    """Copy rows (K, N) and columns (M,) of a table (..., L, T) to a tensor (..., K, N, M).

    If `columns` is None, all columns are copied.
    """
    if columns is None:
        values = table.index_select(-2, rows.flatten())
    elif rows.numel() < table.shape[-2]:  # rows come first only if that shrinks the table
        values = table.index_select(-2, rows.flatten()).index_select(-1, columns)
    else:
        values = table.index_select(-1, columns).index_select(-2, rows.flatten())
    return values.unflatten(-2, rows.shape)


def _propose(xy: Tensor, jacobian: Tensor, offset: Tensor) -> Tensor:
    """Add to positions (2, ...) the offsets (2, ...) transformed by Jacobians (4, ...)."""
    return xy.addcmul(jacobian[::2], offset[0]).addcmul_(jacobian[1::2], offset[1])


def _transform(jacobian: Tensor, offset: Tensor) -> Tensor:
    """Transform offsets (2, ...) by Jacobians (4, ...)."""
    return (jacobian[::2] * offset[0]).addcmul_(jacobian[1::2], offset[1])


def _solve(jacobian: Tensor, offset: Tensor) -> Tensor:
    """Transform offsets (2, ...) by the inverses of Jacobians (4, ...)."""
    a, b, c, d = jacobian
    x, y = offset
    return torch.stack([d * x - b * y, a * y - c * x]) / (a * d - b * c)


def _weight_inliers(paths: Tensor, votes: Tensor) -> Tensor:
    """Concentrate weights (K, N, M) on the mode of proposals (2, K, N, M), in units of its radius.

    The medoid under the Cauchy loss starts a few iterations of reweighted least squares.
    """
    x, y = paths
    cost = torch.zeros_like(votes)
    for k in range(1, len(votes)):  # each pair once
        dx, dy = x[k:] - x[:-k], y[k:] - y[:-k]
        loss = dx.square_().addcmul_(dy, dy).add_(1).log_()
        cost[k:].addcmul_(loss, votes[:-k])
        cost[:-k].addcmul_(loss, votes[k:])
    medoid = cost.min(0).indices

    center = paths.gather(1, medoid.expand(2, 1, -1, -1))
    for _ in range(MODE_ITERATIONS):
        inliers = votes / (1 + (paths - center).square_().sum(0)).square_()
        inliers /= inliers.sum(0)
        center = (inliers * paths).sum(1, keepdim=True)
    return inliers


def _fit_affine(paths: Tensor, weight: Tensor, offset: Tensor) -> tuple[Tensor, Tensor]:
    """Regress proposals (2, K, N, M) on offsets (2, K, N, 1), with weights (K, N, M) that sum to 1.

    Returns the value (2, N, M) at 0, and the slope (2, 2, N, M), which the Jacobians have missed.
    """
    mean = (weight * offset).sum(1)
    u, v = offset - mean[:, None]
    uu = (weight * u * u).sum(0) + AFFINE_RIDGE_PX2
    vv = (weight * v * v).sum(0) + AFFINE_RIDGE_PX2
    uv = (weight * u * v).sum(0)
    covariance = torch.stack([uu, uv, uv, vv])

    # Relative to the first proposal, the numbers are small and keep their precision.
    weighted = (paths - paths[:, :1]).mul_(weight)
    cross_covariance = torch.stack([(weighted * u).sum(1), (weighted * v).sum(1)])
    slope = _solve(covariance, cross_covariance).transpose(0, 1)
    intercept = paths[:, 0] + weighted.sum(1) - (slope * mean).sum(1)
    return intercept, slope


def _combine_jacobians(weighted: Tensor, axes: Tensor, slope: Tensor) -> Tensor:
    """Return the derivatives (N, M, 2, 2) of the interpolated positions by their queries.

    Args:
        weighted: (4, K, N, M) Jacobians of the neighbors, times weights that sum to 1.
        axes: (N, K, 2, 2) `Neighbors.axes`.
        slope: (2, 2, N, M) slope of `_fit_affine`, per processing pixel.
    """
    axes = axes.permute(3, 2, 1, 0)[..., None]
    mean = torch.stack([_transform(weighted, axis).sum(1) for axis in axes], 1)
    jacobian = replace_degenerate((mean - slope).flatten(0, 1))
    return jacobian.movedim(0, -1).unflatten(2, (2, 2))


def _measure_support(
    inliers: Tensor,
    confidence: Tensor,
    mean_confidence: Tensor,
    returning: Tensor,
    color_votes: Tensor,
) -> Tensor:
    """Return the evidence (N, M), from 0 to 1, that queries are visible at their positions.

    Args:
        inliers: (K, N, M) weights of the neighbors.
        confidence: (K, N, M) confidences of the neighbors.
        mean_confidence: (N, M) their weighted mean.
        returning: (N, M) fractions of the witnesses that lead back to the queries.
        color_votes: (N, M) votes of the colors at the positions.
    """
    support = torch.lerp(mean_confidence, returning, RETURN_WEIGHT)

    # The color matters only where some neighbors are seen and others are not.
    confidence_std = (inliers * (confidence - mean_confidence).square_()).sum(0).sqrt_()
    return support.addcmul_(confidence_std, color_votes).clamp_(0, 1)


def _measure_scatter(residual: Tensor, votes: Tensor) -> Tensor:
    """Return the moments xx, yy and xy (3, N, M) of residuals (2, K, N, M) with votes (K, N, M)."""
    dx, dy = residual
    weight = votes / votes.sum(0)
    return torch.stack([(weight * product).sum(0) for product in (dx * dx, dy * dy, dx * dy)])
