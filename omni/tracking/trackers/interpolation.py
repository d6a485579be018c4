"""Interpolate the long tracks at any query, without optical flow.

1. Each of the nearest long tracks proposes a path: the query moves with that track, whose Jacobian
   turns and stretches the offset between the two.
2. A proposal is weighted by its distance, and by how well it preserves the query's patch.
3. In each frame, an affine fit to the proposals around their weighted mode gives the position.
4. The point is visible if the proposals agree, and the tracks that are seen at this position lead
   back to the query. If only some of its tracks are seen, as at an outline, its own color decides.

Shapes: N queries, L long tracks, K neighbors, T frames of the window, M requested frames. Positions
are in processing pixels. Frames count from the start of the video in the public methods, and from
that of the window elsewhere. `_PX` constants apply at a 256 px short side. Neighbors and
coordinates come first in intermediate results, because a short last axis is much slower.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks
from omni.field.reader import PATCH_OFFSETS
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.nearest import NearestPoints
from omni.geometry.records import ArrayRecord
from omni.tracking.trackers.fusion import Estimate
from omni.tracking.trackers.local_motion import replace_degenerate

__all__ = ["Interpolation", "Neighbors", "TrackInterpolator"]

NUM_CANDIDATES = 24
"""Number of long tracks whose proposals are compared with the query's patch."""

NUM_NEIGHBORS = 10
"""Number of those with the highest weights, which determine the track."""

OTHER_LABEL_PX = 4.0
"""Distance that is added for a track on another object."""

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

COLOR_WEIGHT = 4.0
"""Log of the factor by which a weight falls if the color error is twice the lowest one."""

LOST_VOTE = 0.1
"""Vote of a track with a confidence of 0, which a few re-detected ones must outweigh. The fourth
root of the confidence is added, because a doubtful track is nearly as good as a sure one."""

MODE_RADIUS_PX = 5.0
"""Distance within which proposals support each other."""

MODE_ITERATIONS = 2
"""Iterations of reweighted least squares in the search for their mode."""

AFFINE_RIDGE_PX2 = 4.0
"""Variance that is added to the neighbors' offsets, which limits how far the fit extrapolates."""

CONSENSUS_RADIUS_PX = 7.0
"""Distance beyond which a confident proposal speaks against the visibility of a position."""

NUM_WITNESSES = 8
"""Number of tracks that are consulted about the surface at a position."""

MIN_WITNESS_CONFIDENCE = 0.25
"""Confidence above which a track counts as seen in a frame."""

WITNESS_CELL_PX = 4.0
"""Cell size of the table in which they are looked up."""

WITNESS_SCALE_PX = 2.0
"""Distance over which the weight of a witness falls by a factor of e."""

RETURN_RADIUS_PX = 4.0
"""Change of a witness's offset since the query at which it no longer leads back there."""

RETURN_RADIUS_GROWTH = 0.5
"""Growth of that radius per pixel of the witness's distance, which allows for deformation."""

RETURN_WEIGHT = 0.3
"""Weight of the witnesses in the visibility. The rest is the confidence of the inliers."""

MATCHING_ERROR = 0.7
"""Color error, in noise levels, at which a position half matches its query."""

MATCH_VOTE, MISMATCH_VOTE = 1.6, -0.4
"""Support that the color adds, in standard deviations of the confidences of the inliers. A mismatch
says little, because light and pose change."""


@dataclass
class Neighbors(ArrayRecord):
    """Queries with the long tracks that they follow through the whole video.

    Attributes:
        frame: (N,) frame of each query.
        xy: (N, 2) its position.
        color: (N, 3) its color in gray levels.
        index: (N, K) rows of its long tracks in the current window.
        weight: (N, K) their weights, which sum to 1.
        offset: (N, K, 2) offsets from them to the query, in its frame.
        local: (N, K, 2) the same in the frames from which the window's Jacobians are measured.
        axes: (N, K, 2, 2) unit steps along x and y in the query's frame, as columns in those too.
        link_variance: (N, K) their `LongTracks.link_variance` in the query's frame.
        inherited: (N, K) variance with which they entered the query's window. The query does not
            share that error.
    """

    frame: Tensor
    xy: Tensor
    color: Tensor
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
        estimate: Their positions, with the mean variance of the long tracks that give them.
        jacobian: (N, M, 2, 2) derivatives of the positions by the query.
        scatter: (3, N, M) second moments xx, yy and xy of the proposals around the position.
        link_variance: (N, M) variance that re-detections have added since the query.
        source: (N, M) source of the position of the most influential long track.
    """

    estimate: Estimate
    jacobian: Tensor
    scatter: Tensor
    link_variance: Tensor
    source: Tensor


class TrackInterpolator:
    """Tracks any point through a window by the long tracks around it, on the device of the video.

    Args:
        tracks: Long tracks in the window, with ascending IDs.
        jacobians: (4, L, T) their Jacobians; see `omni.tracking.trackers.local_motion`.
        span: Frames of the window.
        video: (T, h, w, 3) uint8 images of these frames.
        noise: (T,) their noise levels in gray levels; see `estimate_noise`.
        labels: (T, h, w) uint8 object labels of the window, or None.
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
    ):
        self._video = video
        self._size = (video.shape[1], video.shape[2])
        self._span = span
        self._scale = tolerance_scale(self._size)
        device = video.device
        self._labels = None if labels is None else torch.from_numpy(labels).to(device)
        # One more track, which rests at the origin unseen, stands for all that have ended.
        self._ids = tracks.ids
        self._ended = len(tracks)
        tables = tracks.xy, tracks.confidence, tracks.sigma, tracks.source, tracks.link_variance
        xy, self._confidence, self._sigma, self._source, self._link_variance = (
            torch.cat([values, torch.zeros_like(values[:1])]).to(device) for values in tables
        )
        self._sigma[-1] = UNKNOWN_SIGMA_PX
        starts = self._confidence.argmax(1)
        origins = xy[torch.arange(len(xy), device=device), starts]
        self._inherited = tracks.inherited_variance.to(device)
        self._track_labels = _look_up_labels(self._labels, starts, origins)
        self._xy = xy.permute(2, 0, 1).contiguous()
        self._jacobian = F.pad(jacobians, (0, 0, 0, 1))
        self._jacobian[:, -1] = torch.eye(2, device=device).view(4, 1)
        self._patch = self._scale * torch.tensor(PATCH_OFFSETS, device=device)
        self._gaps = torch.tensor([[-gap for gap in PATCH_GAPS], PATCH_GAPS], device=device)
        cell = WITNESS_CELL_PX * self._scale
        centers = cell * pixel_centers(
            (int(self._size[0] // cell) + 1, int(self._size[1] // cell) + 1)
        )
        self._cells = torch.from_numpy(centers).to(device)
        count = min(NUM_WITNESSES, len(xy))
        self._is_tabulated = xy.new_zeros(len(span) * centers[..., 0].size, dtype=torch.bool)
        self._witnesses = xy.new_empty(len(self._is_tabulated), count, dtype=torch.int32)
        confidence = self._confidence.T.contiguous()
        seen = (confidence > MIN_WITNESS_CONFIDENCE).scatter_(
            1, confidence.topk(count).indices, True
        )
        self._seen = NearestPoints(xy.transpose(0, 1).where(seen[..., None], 8.0 * MAX_VALUE_PX))
        self._home = (span, self._xy)
        self._noise = noise.to(device)

    def find_neighbors(self, frame: Tensor, xy: Tensor) -> Neighbors:
        """Choose and weight the long tracks of queries (N, 2) in frames (N,) of this window."""
        column = frame - self._span.start
        distance, index = self._find_candidates(column, xy)
        offset = xy.T[..., None] - self._xy[:, index, column[:, None]]
        local = _solve(self._jacobian[:, index, column[:, None]], offset)
        error = self._compare_patches(column, xy, index, local)
        lowest = error.amin(1, keepdim=True)
        score = -distance / DISTANCE_SCALE_PX - COLOR_WEIGHT * (error - lowest) / (lowest + 1)
        score, best = score.topk(min(NUM_NEIGHBORS, index.shape[1]))
        kept = torch.arange(len(xy), device=xy.device)[:, None], best
        offset = offset.movedim(0, -1)[kept]
        local = local.movedim(0, -1)[kept]
        index = index[kept]
        identity = torch.eye(2, device=xy.device)
        axes = _solve(self._jacobian[:, index, column[:, None], None], identity).movedim(0, 2)
        variances = self._link_variance[index, column[:, None]], self._inherited[index]
        color = sample_video(self._video, xy, column)
        return Neighbors(frame, xy, color, index, score.softmax(1), offset, local, axes, *variances)

    def adopt(self, queries: Neighbors, previous: "TrackInterpolator") -> Neighbors:
        """Find the long tracks of queries that come from the adjacent window."""
        old = previous._span
        leaving = old[0] if old.start > self._span.start else old[-1]
        entering = min(max(leaving, self._span[0]), self._span[-1])  # the same, but for a cutaway
        index = self._match_rows(previous._ids).to(queries.index.device)[queries.index]
        ended = index == self._ended
        cell = (slice(None), queries.index, leaving - old.start)
        start = previous._xy[cell] * ended
        local = queries.local.movedim(-1, 0)
        before = previous._jacobian[cell]
        after = self._jacobian[:, index, entering - self._span.start]
        local = _solve(after, _propose(start, before, local)).movedim(0, -1)
        axes = _solve(after[..., None], _transform(before[..., None], queries.axes.movedim(2, 0)))
        return replace(queries, index=index, local=local, axes=axes.movedim(0, 2))

    def locate_tracks(
        self, span: range, read: Callable[[range], LongTracks]
    ) -> tuple[range, Tensor]:
        """Return another window, and the positions (2, L, T) that the tracks have in it."""
        if span == self._span:
            return span, self._xy
        if span != (home := self._home)[0]:
            tracks = read(span)
            xy = torch.full((self._ended + 1, len(span), 2), MAX_VALUE_PX)
            xy[self._match_rows(tracks.ids)[:-1]] = tracks.xy
            self._home = home = span, xy.permute(2, 0, 1).contiguous().to(self._xy.device)
        return home

    def interpolate(
        self, queries: Neighbors, frames: np.ndarray, origins: tuple[range, Tensor]
    ) -> Interpolation:
        """Track queries to frames (M,), given the result of `locate_tracks` for their window."""
        frames = frames - self._span.start
        columns = torch.from_numpy(frames).to(queries.xy.device)
        index = queries.index.T
        is_whole = np.array_equal(frames, np.arange(len(self._span)))

        def read(values: Tensor) -> Tensor:
            """Gather (..., K, N, M) from a table (..., L, T), by the smaller selection first."""
            if index.numel() < values.shape[-2] or is_whole:
                rows = values.index_select(-2, index.flatten())
                rows = rows if is_whole else rows.index_select(-1, columns)
            else:
                rows = values.index_select(-1, columns).index_select(-2, index.flatten())
            return rows.unflatten(-2, index.shape)

        offset, local = (v.permute(2, 1, 0)[..., None] for v in (queries.offset, queries.local))
        paths = _propose(read(self._xy), jacobians := read(self._jacobian), local)
        confidence = read(self._confidence)
        weight = queries.weight.T[..., None]
        votes = weight * (LOST_VOTE + confidence.sqrt().sqrt())
        inliers = _weight_inliers(paths / (MODE_RADIUS_PX * self._scale), votes)
        xy, slope = _fit_affine(paths, inliers, offset / self._scale)
        axes = queries.axes.permute(3, 2, 1, 0)[..., None]
        jacobians = jacobians.mul_(inliers)
        jacobian = torch.stack([_transform(jacobians, axis).sum(1) for axis in axes], 1)
        jacobian = replace_degenerate((jacobian - slope / self._scale).flatten(0, 1))
        at_query = columns + self._span.start == queries.frame[:, None]
        xy = torch.where(at_query, queries.xy.T[..., None], xy)
        returns = self._check_return(queries, xy, columns, *origins)
        seen = (inliers * confidence).sum(0)
        dissent = (inliers * (confidence - seen).square_()).sum(0).sqrt_()
        support = torch.lerp(seen, returns, RETURN_WEIGHT)
        support = support.addcmul_(dissent, self._rate_colors(queries, xy, columns)).clamp_(0, 1)
        dx, dy = paths - xy[:, None]
        votes = votes / votes.sum(0)
        near = 1 / (1 + ((dx * dx + dy * dy) / (CONSENSUS_RADIUS_PX * self._scale) ** 2).square_())
        claims = weight * (confidence + 0.02)
        support *= ((claims * near).sum(0) / claims.sum(0)).sqrt_()
        scatter = torch.stack([(votes * v).sum(0) for v in (dx * dx, dy * dy, dx * dy)])
        sigma = (read(self._sigma).square_() - queries.inherited.T[..., None]).abs_().sqrt_()
        variance = (inliers * sigma).sum(0).square()
        leader = inliers.max(0).indices.T
        cells = index.gather(0, leader).T, columns
        linked = self._link_variance[cells] - queries.link_variance.gather(1, leader.T)
        estimate = Estimate(xy.movedim(0, -1), variance, support.masked_fill(at_query, 1))
        jacobian = jacobian.movedim(0, -1).unflatten(2, (2, 2))
        return Interpolation(estimate, jacobian, scatter, linked.abs(), self._source[cells])

    def _match_rows(self, ids: Tensor) -> Tensor:
        """Return the rows (L' + 1,) of another window's tracks (L',), and of its ended ones."""
        rows = torch.searchsorted(self._ids, ids).clamp(max=self._ended - 1)
        return F.pad(rows.where(self._ids[rows] == ids, self._ended), (0, 1), value=self._ended)

    def _find_candidates(self, frame: Tensor, xy: Tensor) -> tuple[Tensor, Tensor]:
        """Return the penalized distances and the rows (N, candidates) of the nearest tracks."""
        count = min(NUM_CANDIDATES, self._ended)
        labels = _look_up_labels(self._labels, frame, xy)
        distance = xy.new_empty(len(xy), count)
        index = frame.new_empty(len(xy), count)
        groups = 256 * frame + labels
        for group in groups.unique().tolist():
            t, label = divmod(group, 256)
            penalty = -UNCONFIDENT_PX * (self._confidence[:, t] + 1e-6).log()
            penalty += OTHER_LABEL_PX * (self._track_labels != label)
            # As a third coordinate, a penalty counts about half at the distance of a neighbor.
            tracks = torch.column_stack([self._xy[..., t].T / self._scale, 2 * penalty])
            points = xy[rows := (groups == group).nonzero()[:, 0]] / self._scale
            search = NearestPoints(tracks[None, :-1])
            index[rows] = nearest = search.find(0 * rows, F.pad(points, (0, 1)), count)
            distance[rows] = (tracks[nearest, :2] - points[:, None]).norm(dim=-1) + penalty[nearest]
        return distance, index

    def _compare_patches(self, frame: Tensor, xy: Tensor, index: Tensor, local: Tensor) -> Tensor:
        """Return the color error (N, K) of the proposals of tracks (N, K) at offsets (2, N, K).

        Only the better direction in time counts, because the point may be occluded in the other.
        """
        frames = (frame + self._gaps[..., None])[..., None]
        exists = (frames >= 0) & (frames < len(self._video))
        ways = exists.flatten(1).any(1)  # nothing precedes the first frame
        frames = frames[ways].clamp(0, len(self._video) - 1)
        exists = exists[ways]
        cells = slice(None), index, frames
        paths = _propose(self._xy[cells], self._jacobian[cells], local[:, None, None])
        paths, error = paths.movedim(0, -1).contiguous(), torch.zeros_like(paths[0])
        patch = sample_video(self._video, xy + self._patch[:, None], frame)
        support = ((patch - patch[0]).abs().mean(-1) / -PATCH_COLOR_SCALE).softmax(0)
        for offset, color, weight in zip(self._patch, patch, support, strict=True):
            difference = sample_video(self._video, paths + offset, frames) - color[:, None]
            red, green, blue = difference.abs_().unbind(-1)
            error += weight[:, None] * ((red + green + blue) / 3).clamp_(max=MAX_COLOR_ERROR)
        count = exists.sum(1)
        error = (error * exists).sum(1) / count.clamp(min=1)
        # A single frame says little, unless the window has no more.
        usable = count >= count.amax(0).clamp(max=2)
        return error.masked_fill(~usable, MAX_COLOR_ERROR).amin(0)

    def _rate_colors(self, queries: Neighbors, xy: Tensor, columns: Tensor) -> Tensor:
        """Return the votes (N, M) of the colors at positions (2, N, M) for their visibility."""
        difference = sample_video(self._video, xy.movedim(0, -1), columns) - queries.color[:, None]
        red, green, blue = difference.abs_().unbind(-1)
        error = (red + green + blue) / (3 * MATCHING_ERROR * self._noise[columns])
        return MISMATCH_VOTE + (MATCH_VOTE - MISMATCH_VOTE) / (1 + error.square_())

    def _check_return(
        self,
        queries: Neighbors,
        xy: Tensor,
        columns: Tensor,
        home: range,
        origins: Tensor,
    ) -> Tensor:
        """Return the fraction (N, M) of the tracks at positions (2, N, M) that lead back."""
        rows, cells = self._cells.shape[:2]
        row, column = locate_pixels(
            xy.movedim(0, -1) / (WITNESS_CELL_PX * self._scale), (rows, cells)
        )
        index = self._find_witnesses(((columns * rows + row) * cells + column).flatten())
        index = index.T.contiguous().unflatten(1, row.shape).long()
        x, y = self._xy.flatten(1)
        now = len(self._span) * index + columns
        dx, dy = x.take(now) - xy[0], y.take(now) - xy[1]
        distance = (dx * dx + dy * dy).sqrt_() / self._scale
        x, y = origins.flatten(1)
        then = len(home) * index + queries.frame[:, None] - home.start
        dx = dx - (x.take(then) - queries.xy[:, :1])
        dy = dy - (y.take(then) - queries.xy[:, 1:])
        radius = self._scale * (RETURN_RADIUS_PX + RETURN_RADIUS_GROWTH * distance)
        returns = 1 / (1 + ((dx * dx + dy * dy) / radius.square()).square())
        return ((distance / -WITNESS_SCALE_PX).softmax(0) * returns).sum(0)

    def _find_witnesses(self, entries: Tensor) -> Tensor:
        """Return the rows (n, witnesses) of the confident tracks nearest to cells of any frames.

        `entries` (n,) count the cells of all frames. Each is computed when it is first needed.
        """
        if len(new := entries[~self._is_tabulated[entries]].unique()):
            cells = self._cells.flatten(0, 1)
            count = self._witnesses.shape[1]
            found = self._seen.find(new // len(cells), cells[new % len(cells)], count)
            self._witnesses[new] = found.int()
            self._is_tabulated[new] = True
        return self._witnesses.index_select(0, entries)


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
    center = paths.gather(1, cost.min(0).indices.expand(2, 1, -1, -1))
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
    uu, vv = ((weight * w * w).sum(0) + AFFINE_RIDGE_PX2 for w in (u, v))
    uv = (weight * u * v).sum(0)
    weighted = (paths - paths[:, :1]).mul_(weight)  # small numbers keep their precision
    moments = torch.stack([(weighted * w).sum(1) for w in (u, v)])
    slope = _solve(torch.stack([uu, uv, uv, vv]), moments).transpose(0, 1)
    return paths[:, 0] + weighted.sum(1) - (slope * mean).sum(1), slope


def _look_up_labels(labels: Tensor | None, frames: Tensor | int, xy: Tensor) -> Tensor:
    """Return the labels (N,) of a video (T, h, w) at positions (N, 2), or 0 without labels."""
    if labels is None:
        return xy.new_zeros(len(xy), dtype=torch.uint8)
    return labels[frames, *locate_pixels(xy, (labels.shape[1], labels.shape[2]))]
