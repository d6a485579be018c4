"""Interpolate the long tracks of one window at any query, without optical flow.

1. Each of the nearest long tracks proposes a path: the query moves with that track, and the field
   turns and stretches the offset between the two.
2. A proposal is weighted by its distance, and by how well it preserves the query's patch.
3. In each frame, an affine fit to the proposals around their weighted mode gives the position.
4. The point is visible if the tracks that are seen at this position lead back to the query.

Shapes: N queries, L long tracks, K neighbors, T frames of the window, M requested frames. Positions
are in processing pixels, and frames count from the start of the window. `_PX` constants apply at a
256 px short side. Neighbors and coordinates come first in intermediate results, because operations
along a short last axis are several times slower.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import torch
from scipy.spatial import cKDTree
from torch import Tensor

from omni.correspondences.long_tracks import LongTracks
from omni.field.reader import FieldReader, Seeds
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["Interpolation", "Anchors", "TrackInterpolator", "find_nearest", "look_up_labels"]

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

UNEXPLAINED_ERROR = 1.0
"""Color error, in noise levels, above which a proposal does not preserve the patch."""

MODE_RADIUS_PX = 5.0
"""Distance within which proposals support each other."""

MODE_ITERATIONS = 2
"""Iterations of reweighted least squares in the search for their mode."""

AFFINE_RIDGE_PX2 = 4.0
"""Variance that is added to the neighbors' offsets, which limits how far the fit extrapolates."""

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

RETURN_WEIGHT = 0.5
"""Weight of the witnesses in the visibility. The rest is the confidence of the neighbors."""

NUM_DEPTH_FRAMES = 8
"""Number of frames in which the depth of a long track is matched with the field's motion."""

JACOBIAN_STEP_PX = 4.0
"""Half-width of the central differences of the field, about the distance to a neighbor."""

MAX_ANISOTROPY = 4.0
"""Largest sum of the ratio of a Jacobian's singular values and its reciprocal."""

MAX_DISTANCES = 2**21
"""Number of distances between points and tracks that are held at once."""


@dataclass
class Anchors(ArrayRecord):
    """Queries with the long tracks that they follow. They do not depend on the requested frames.

    Attributes:
        frame: (N,) frame of each query.
        xy: (N, 2) its position.
        index: (N, K) rows of its long tracks.
        distance: (N, K) their distances from it, with the penalties for labels and confidence.
        error: (N, K) color errors of their proposals near the query, in gray levels.
        own: Tracks of the queries themselves as one more proposal, which is the last in `distance`
            and `error`; see `TrackInterpolator.add_own_tracks`.
    """

    frame: Tensor
    xy: Tensor
    index: Tensor
    distance: Tensor
    error: Tensor
    own: LongTracks | None = None

    def weight_long_tracks(self) -> Tensor:
        """Return the weights (N, K) of the long tracks, which sum to 1."""
        count = self.index.shape[1]
        return _weight_proposals(self.distance[:, :count], self.error[:, :count])

    def follow_own_tracks(self, rows: Tensor, tracks: LongTracks) -> None:
        """Make the queries `rows` (n,) follow the given tracks alone, in place."""
        for name, values in vars(self.own).items():
            values[rows] = getattr(tracks, name)
        self.distance[rows, :-1], self.distance[rows, -1], self.error[rows, -1] = torch.inf, 0, 0
        self.error[rows, :-1] = MAX_COLOR_ERROR


class Interpolation(NamedTuple):
    """Interpolated tracks in M frames, with the evidence for them.

    Attributes:
        xy: (N, M, 2) positions.
        support: (N, M) evidence in [0, 1] that the point is visible there.
        sigma: (N, M) mean standard deviation of the long tracks that give the position.
        scatter: (3, N, M) second moments xx, yy and xy of the proposals around the position.
        source: (N, M) source of the position of the most influential long track.
    """

    xy: Tensor
    support: Tensor
    sigma: Tensor
    scatter: Tensor
    source: Tensor


class TrackInterpolator:
    """Tracks any point of a window by the long tracks around it, on the device of the field.

    Args:
        tracks: Long tracks of the window.
        reader: Field and frames of the window.
        labels: (T, h, w) uint8 object labels of the window, or None.
    """

    @torch.no_grad()
    def __init__(self, tracks: LongTracks, reader: FieldReader, labels: np.ndarray | None):
        self._video, self._noise, self._size = reader.frames, reader.noise, reader.field.size
        self._scale, device = tolerance_scale(self._size), reader.frames.device
        self._labels = None if labels is None else torch.from_numpy(labels).to(device)
        xy, self._confidence = tracks.xy.to(device), tracks.confidence.to(device)
        self._sigma, self._source = tracks.sigma.to(device), tracks.source.to(device)
        starts = tracks.starts.to(device)
        origins = xy[torch.arange(len(xy), device=device), starts]
        self._track_labels = look_up_labels(self._labels, starts, origins)
        depth = _match_depth(reader, xy, self._confidence, origins, starts)
        self._xy = xy.permute(2, 0, 1).contiguous()
        self._jacobian = _differentiate(reader, Seeds(origins, starts, depth))
        self._patch = self._scale * reader.offsets
        self._gaps = torch.tensor([[-gap for gap in PATCH_GAPS], PATCH_GAPS], device=device)
        cell = WITNESS_CELL_PX * self._scale
        centers = cell * pixel_centers(
            (int(self._size[0] // cell) + 1, int(self._size[1] // cell) + 1)
        )
        self._cells, self._witnesses = torch.from_numpy(centers).to(device), dict[int, Tensor]()

    def anchor(self, frame: Tensor, xy: Tensor) -> Anchors:
        """Choose and weight the long tracks of queries (N, 2) in frames (N,)."""
        distance, index = self._find_candidates(frame, xy)
        frames = self._list_patch_frames(frame)[0]
        local = self._find_offsets(frame, xy, index.T)[1].mT[:, None, None]
        paths = _propose(self._xy[:, index, frames], self._jacobian[:, index, frames], local)
        error = self._compare_patches(frame, xy, paths.movedim(0, -1).contiguous())
        best = _weight_proposals(distance, error).topk(min(NUM_NEIGHBORS, index.shape[1])).indices
        index, distance, error = (values.gather(1, best) for values in (index, distance, error))
        return Anchors(frame, xy, index, distance, error)

    def find_unexplained(self, queries: Anchors) -> Tensor:
        """Return a mask (N,) of the queries whose patch no proposal preserves."""
        return queries.error.amin(1) > UNEXPLAINED_ERROR * 255 * self._noise[queries.frame]

    def add_own_tracks(self, queries: Anchors, rows: Tensor, tracks: LongTracks | None) -> Anchors:
        """Let the tracks of the queries `rows` (n,) themselves, if any, compete with the others."""
        xy, shape = queries.xy, (len(queries), len(self._video))
        # The other queries get a proposal without weight, far from any that has some.
        empty = xy.new_zeros(shape), xy.new_zeros(shape), self._source.new_zeros(shape)
        own = LongTracks(xy.new_full((*shape, 2), -10.0 * max(self._size)), *empty)
        distance, error = xy.new_full((len(xy), 1), torch.inf), queries.error[:, :1].clone()
        if tracks is not None:
            for name, values in vars(own).items():
                values[rows] = getattr(tracks, name).to(xy.device)
            frames = self._list_patch_frames(queries.frame[rows])[0]
            paths = own.xy[rows[:, None], frames]
            error[rows] = self._compare_patches(queries.frame[rows], xy[rows], paths)
            distance[rows] = 0
        distance, error = (
            torch.hstack([queries.distance, distance]),
            torch.hstack([queries.error, error]),
        )
        return replace(queries, distance=distance, error=error, own=own)

    def interpolate(self, queries: Anchors, frames: np.ndarray) -> Interpolation:
        """Track queries to frames (M,), at a cost that is proportional to their number."""
        columns, index = torch.from_numpy(frames).to(queries.xy.device), queries.index.T
        offset, local = self._find_offsets(queries.frame, queries.xy, index)

        def read(values: Tensor) -> Tensor:
            """Gather (..., K, N, M) from a table (..., L, T)."""
            rows = values.index_select(-1, columns).index_select(-2, index.flatten())
            return rows.unflatten(-2, index.shape)

        paths = _propose(read(self._xy), read(self._jacobian), local[..., None])
        confidence, sigma, source = map(read, (self._confidence, self._sigma, self._source))
        if (own := queries.own) is not None:
            paths = torch.cat([paths, own.xy[None, :, columns].movedim(-1, 0)], 1)
            offset = torch.cat([offset, torch.zeros_like(offset[:, :1])], 1)
            confidence = torch.cat([confidence, own.confidence[None, :, columns]])
            sigma = torch.cat([sigma, own.sigma[None, :, columns]])
            source = torch.cat([source, own.source[None, :, columns]])
        weight = _weight_proposals(queries.distance, queries.error).T[..., None]
        votes, share = weight * (1 + confidence), torch.full_like(weight[0], RETURN_WEIGHT)
        if own is not None:
            # No witness lies on a surface that only the query's own track follows.
            share *= 1 - weight[-1]
            # One flow chain is noisier than a vote, so it moves the point only if it fits best.
            better = queries.error[:, -1] < queries.error[:, :-1].amin(1)
            votes[-1] *= better[:, None]
        inliers = _weight_inliers(paths / (MODE_RADIUS_PX * self._scale), votes)
        xy = _fit_affine(paths, inliers, offset[..., None] / self._scale)
        at_query = columns == queries.frame[:, None]
        xy = torch.where(at_query, queries.xy.T[..., None], xy)
        returns = self._check_return(queries, xy, frames, columns)
        support = torch.lerp((weight * confidence).sum(0), returns, share)
        (dx, dy), votes = paths - xy[:, None], votes / votes.sum(0)
        return Interpolation(
            xy=xy.movedim(0, -1),
            support=support.masked_fill(at_query, 1),
            sigma=(inliers * sigma).sum(0),
            scatter=torch.stack([(votes * v).sum(0) for v in (dx * dx, dy * dy, dx * dy)]),
            source=source.gather(0, inliers.max(0, keepdim=True).indices)[0],
        )

    def _find_candidates(self, frame: Tensor, xy: Tensor) -> tuple[Tensor, Tensor]:
        """Return the penalized distances and the rows (N, candidates) of the nearest tracks."""
        count, labels = (
            min(NUM_CANDIDATES, len(self._sigma)),
            look_up_labels(self._labels, frame, xy),
        )
        distance = xy.new_empty(len(xy), count)
        index = frame.new_empty(len(xy), count)
        groups = 256 * frame + labels
        for group in groups.unique().tolist():
            t, label = divmod(group, 256)
            penalty = -UNCONFIDENT_PX * (self._confidence[:, t] + 1e-6).log()
            penalty += OTHER_LABEL_PX * (self._track_labels != label)
            x, y = self._xy[..., t] / self._scale
            for rows in (groups == group).nonzero()[:, 0].split(MAX_DISTANCES // len(x) + 1):
                query_x, query_y = xy[rows].T[..., None] / self._scale
                cost = (query_x - x).square_().add_((query_y - y).square_()).sqrt_().add_(penalty)
                distance[rows], index[rows] = cost.topk(count, largest=False)
        return distance, index

    def _find_offsets(self, frame: Tensor, xy: Tensor, index: Tensor) -> tuple[Tensor, Tensor]:
        """Return the offsets (2, K, N) from tracks (K, N) to their queries.

        Returns:
            The offsets in the query's frame, and in the frame in which each track starts.
        """
        x, y = offset = xy.T[:, None] - self._xy[:, index, frame]
        a, b, c, d = self._jacobian[:, index, frame]
        return offset, torch.stack([d * x - b * y, a * y - c * x]) / (a * d - b * c)

    def _list_patch_frames(self, frame: Tensor) -> tuple[Tensor, Tensor]:
        """Return the frames (2, gaps, N, 1) before and after queries (N,), and which exist."""
        frames = (frame + self._gaps[..., None])[..., None]
        return frames.clamp(0, len(self._video) - 1), (frames >= 0) & (frames < len(self._video))

    def _compare_patches(self, frame: Tensor, xy: Tensor, paths: Tensor) -> Tensor:
        """Return the color error (N, K) of proposals (2, gaps, N, K, 2) in `_list_patch_frames`.

        Only the better direction in time counts, because the point may be occluded in the other.
        """
        (frames, exists), error = self._list_patch_frames(frame), torch.zeros_like(paths[..., 0])
        patch = sample_video(self._video, xy + self._patch[:, None], frame)
        support = ((patch - patch[0]).abs().mean(-1) / -PATCH_COLOR_SCALE).softmax(0)
        for offset, color, weight in zip(self._patch, patch, support, strict=True):
            red, green, blue = (
                (sample_video(self._video, paths + offset, frames) - color[:, None])
                .abs_()
                .unbind(-1)
            )
            error += weight[:, None] * ((red + green + blue) / 3).clamp_(max=MAX_COLOR_ERROR)
        count = exists.sum(1)
        error = (error * exists).sum(1) / count.clamp(min=1)
        # A single frame says little, unless the window has no more.
        usable = count >= count.amax(0).clamp(max=2)
        return error.masked_fill(~usable, MAX_COLOR_ERROR).amin(0)

    def _check_return(
        self, queries: Anchors, xy: Tensor, frames: np.ndarray, columns: Tensor
    ) -> Tensor:
        """Return the fraction (N, M) of the tracks at positions (2, N, M) that lead back."""
        rows, cells = self._cells.shape[:2]
        row, column = locate_pixels(
            xy.movedim(0, -1) / (WITNESS_CELL_PX * self._scale), (rows, cells)
        )
        table = torch.cat([self._list_witnesses(t) for t in frames.tolist()])
        first = torch.arange(len(frames), device=xy.device) * rows
        index = table.index_select(0, ((first + row) * cells + column).flatten())
        index = len(self._video) * index.T.reshape(-1, *row.shape)
        x, y = self._xy.flatten(1)
        now, then = index + columns, index + queries.frame[:, None]
        dx, dy = x.take(now) - xy[0], y.take(now) - xy[1]
        distance = (dx * dx + dy * dy).sqrt_() / self._scale
        dx, dy = dx - (x.take(then) - queries.xy[:, :1]), dy - (y.take(then) - queries.xy[:, 1:])
        radius = self._scale * (RETURN_RADIUS_PX + RETURN_RADIUS_GROWTH * distance)
        returns = 1 / (1 + ((dx * dx + dy * dy) / radius.square()).square())
        return ((distance / -WITNESS_SCALE_PX).softmax(0) * returns).sum(0)

    def _list_witnesses(self, t: int) -> Tensor:
        """Return the rows (cells, witnesses) of the confident tracks nearest to each cell."""
        if t not in self._witnesses:
            confidence, cells = self._confidence[:, t], self._cells.flatten(0, 1)
            count = min(NUM_WITNESSES, len(confidence))
            seen = confidence.topk(max(count, int((confidence > MIN_WITNESS_CONFIDENCE).sum())))
            nearest = find_nearest(self._xy[:, seen.indices, t].T, cells, count)
            self._witnesses[t] = seen.indices[nearest]
        return self._witnesses[t]


def _match_depth(
    reader: FieldReader, xy: Tensor, confidence: Tensor, origins: Tensor, starts: Tensor
) -> Tensor:
    """Return the knot (L,) at which the field moves most like each long track (L, T, 2)."""
    frames = torch.from_numpy(evenly_spaced_indices(xy.shape[1], NUM_DEPTH_FRAMES)).to(xy.device)
    scale = tolerance_scale(reader.field.size)
    knots = torch.arange(len(reader.field.bijection.bands), device=xy.device).float()
    target, weight, errors = xy[:, frames], confidence[:, frames] + 0.02, []
    for knot in knots:
        moved = reader.move(Seeds(origins[:, None], starts[:, None], knot), frames)[..., :2]
        errors.append((weight * ((moved - target).norm(dim=-1) / scale).log1p()).sum(1))
    return torch.stack(errors).nan_to_num(torch.inf).min(0).indices.float()


def _differentiate(reader: FieldReader, seeds: Seeds) -> Tensor:
    """Return the field's Jacobians (4, L, T), row by row, from points (L,) to every frame."""
    step, device = JACOBIAN_STEP_PX * tolerance_scale(reader.field.size), seeds.xy.device
    stencil = step * torch.tensor([[1.0, 0], [0, 1], [-1, 0], [0, -1]], device=device)[:, None]
    around = Seeds(seeds.xy + stencil, seeds.time, seeds.depth)
    canonical, columns = reader.to_canonical(around), []
    for t in torch.arange(reader.field.num_frames, device=device):
        moved = reader.field.bijection.inverse(canonical, t)[..., :2]
        columns.append((moved[:2] - moved[2:]).permute(2, 0, 1).flatten(0, 1) / (2 * step))
    a, b, c, d = jacobian = torch.stack(columns, -1)
    # Where the field collapses or mirrors a surface, it has not learned its motion.
    identity = torch.tensor([1.0, 0, 0, 1], device=device)[:, None, None]
    return torch.where(
        jacobian.square().sum(0) < MAX_ANISOTROPY * (a * d - b * c), jacobian, identity
    )


def _propose(xy: Tensor, jacobian: Tensor, offset: Tensor) -> Tensor:
    """Add to positions (2, ...) the offsets (2, ...) transformed by Jacobians (4, ...)."""
    return xy.addcmul(jacobian[::2], offset[0]).addcmul_(jacobian[1::2], offset[1])


def _weight_proposals(distance: Tensor, error: Tensor) -> Tensor:
    """Return weights (N, K) that sum to 1, given the distances and the color errors (N, K)."""
    lowest = error.amin(1, keepdim=True)
    return (-distance / DISTANCE_SCALE_PX - COLOR_WEIGHT * (error - lowest) / (lowest + 1)).softmax(
        1
    )


def _weight_inliers(paths: Tensor, votes: Tensor) -> Tensor:
    """Concentrate weights (K, N, M) on the mode of proposals (2, K, N, M), in units of its radius.

    The medoid under the Cauchy loss starts a few iterations of reweighted least squares.
    """
    x, y = paths
    cost = torch.zeros_like(votes)
    for other_x, other_y, vote in zip(x, y, votes, strict=True):
        cost.addcmul_(((x - other_x).square_() + (y - other_y).square_()).add_(1).log_(), vote)
    center = paths.gather(1, cost.min(0).indices.expand(2, 1, -1, -1))
    for _ in range(MODE_ITERATIONS):
        inliers = votes / (1 + (paths - center).square_().sum(0)).square_()
        inliers /= inliers.sum(0)
        center = (inliers * paths).sum(1, keepdim=True)
    return inliers


def _fit_affine(paths: Tensor, weight: Tensor, offset: Tensor) -> Tensor:
    """Regress proposals (2, K, N, M) on the tracks' offsets (2, K, N, 1), and evaluate that at 0.

    The weights (K, N, M) sum to 1. The result (2, N, M) includes the deformation that the field
    lacks.
    """
    mean = (weight * offset).sum(1)
    u, v = offset - mean[:, None]
    uu, vv = ((weight * w * w).sum(0) + AFFINE_RIDGE_PX2 for w in (u, v))
    uv = (weight * u * v).sum(0)
    determinant = uu * vv - uv * uv
    p, q = (vv * mean[0] - uv * mean[1]) / determinant, (uu * mean[1] - uv * mean[0]) / determinant
    return paths[:, 0] + (weight * (1 - p * u - q * v) * (paths - paths[:, :1])).sum(1)


def find_nearest(points: Tensor, queries: Tensor, count: int) -> Tensor:
    """Return the rows (N, count) of the points (L, 2) nearest to queries (N, 2), in order."""
    if points.device.type == "cpu":
        return torch.from_numpy(cKDTree(points.numpy()).query(queries, range(1, count + 1))[1])
    parts = queries.split(MAX_DISTANCES // len(points) + 1)
    distances = ((part[:, None] - points).square().sum(-1) for part in parts)
    return torch.cat([distance.topk(count, largest=False).indices for distance in distances])


def look_up_labels(labels: Tensor | None, frames: Tensor | int, xy: Tensor) -> Tensor:
    """Return the labels (N,) of a video (T, h, w) at positions (N, 2), or 0 without labels."""
    if labels is None:
        return xy.new_zeros(len(xy), dtype=torch.uint8)
    return labels[frames, *locate_pixels(xy, (labels.shape[1], labels.shape[2]))]
