"""Align each query's patch along its track.

The error of a track builds up slowly, so the correction of position and shape is carried from one
waypoint to the next. Waypoints are fixed frames: a result depends neither on other queries nor on
which other frames are requested.

Appearance changes too, but every new template adds drift. It is therefore renewed only at the
waypoints where it has begun to fail, and each renewal is also aligned with the query's own patch.

Source: Matthews, Ishikawa and Baker, "The Template Update Problem", TPAMI 2004.

Shapes: N queries, F frames, n positions.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple, Self

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance, decompose_covariance
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.refinement.alignment import PatchPose
from omni.tracking.refinement.patch_search import CORRELATIONS, PatchSearch

__all__ = ["Refinement", "Refiner", "Templates", "list_waypoints"]

TYPICAL_ERROR = 0.5
"""Error of most positions, in sigmas. Sigma is larger, because it also covers the heavy tails."""

MIN_PRIOR_PX = 0.05
"""Error, in processing pixels, that any track may have, because smaller motion escapes the flow."""

WAYPOINT_INTERVAL = 4
"""Frames between two waypoints."""

MIN_GAIN = 0.5
"""Fraction of the variance that an alignment must remove, for its result to be carried on."""

RENEWAL_CORRELATION = 0.98
"""Correlation below which a template has begun to fail."""

RENEWAL_SIGMA_PX = 0.25
"""Drift that a new template adds, in original pixels: a surface that changes has no exact match."""

BATCH_POSITIONS = 2**14
"""Number of positions that are aligned at once. On a GPU, each takes about 40 kB."""


@dataclass
class Templates(ArrayRecord):
    """The templates of N points and the corrections of their tracks, in processing pixels.

    Attributes:
        frame: (N,) frames from which their patches are cut.
        pose: The points in these frames, with their Jacobians since the query.
        waypoint: (N,) latest frames in which the patches were found.
        offset: (N, 2) corrections of the tracks' positions there, in the axes of the queries'
            frames. A track that has slipped follows a nearby point, so its error turns with it.
        deformation: (N, 2, 2) corrections of their Jacobians, as factors on the right.
    """

    frame: Tensor
    pose: PatchPose
    waypoint: Tensor
    offset: Tensor
    deformation: Tensor

    @classmethod
    def at_queries(cls, frame: Tensor, xy: Tensor) -> Self:
        """Create the first templates of queries (N, 2) in frames (N,)."""
        identity = torch.eye(2, device=xy.device).repeat(len(xy), 1, 1)
        return cls(frame, PatchPose(xy, identity, 0 * identity), frame, 0 * xy, identity)

    def carry(self, waypoint: Tensor, track: PatchPose, found: PatchPose) -> Self:
        """Return the templates with the corrections that were found in frames (N,)."""
        inverse = _invert(track.jacobian)
        offset = (inverse * (found.xy - track.xy)[:, None]).sum(2)
        return replace(self, waypoint=waypoint, offset=offset, deformation=inverse @ found.jacobian)


@dataclass
class _Found(ArrayRecord):
    """Refined poses, the fractions (n,) of the variance removed, and correlations (n,)."""

    pose: PatchPose
    gain: Tensor
    correlation: Tensor


class Refinement(NamedTuple):
    """The result of `Refiner.refine`.

    Attributes:
        tracks: The refined tracks.
        is_aligned: (N, F) mask of the positions at which a template matches on some level.
        templates: Those that the tracks end with, in the directions 1 and -1.
    """

    tracks: TrackEstimate
    is_aligned: Tensor
    templates: dict[int, Templates]


def list_waypoints(first: int, last: int) -> np.ndarray:
    """Return the waypoints among the frames from `first` to `last`."""
    return np.arange(first + -first % WAYPOINT_INTERVAL, last + 1, WAYPOINT_INTERVAL)


class Refiner:
    """Refines tracks in batches on one device.

    Attributes:
        frames: The original video, which must be loaded before `refine` is called.
    """

    def __init__(self, frames: OriginalFrames, device: torch.device):
        self.frames = frames
        self._search = PatchSearch(frames, device)

    def refine(
        self, queries: Templates, latest: Templates, frames: np.ndarray, tracks: TrackEstimate
    ) -> Refinement:
        """Refine the positions, Jacobians and error ellipses of tracks where they are visible.

        Args:
            queries: Result of `Templates.at_queries`, on the device of the tracks.
            latest: The same, or the templates with which an earlier call ended.
            frames: (F,) ascending frame indices, including the waypoints on the way.
            tracks: Tracks in these frames.
        """
        self.frames.decode(frames[0], frames[-1])
        targets = torch.from_numpy(frames).to(queries.frame)
        elapsed = targets - queries.frame[:, None]
        ends = {}
        xy = queries.pose.xy[:, None].where(elapsed[..., None] == 0, tracks.xy)
        ellipses = covariance(tracks.sigma, tracks.aspect, tracks.correlation)
        poses = PatchPose(xy, tracks.jacobian.clone(), ellipses)
        usable = tracks.visible & inside(xy, self.frames.region.size)
        is_aligned = torch.zeros_like(usable)
        for step in (1, -1):
            ends[step] = current = latest.subset(torch.arange(len(xy), device=xy.device))
            # Windows overlap, so the templates may have passed some of the frames already.
            ahead = (step * elapsed > 0) & (step * (targets - latest.waypoint[:, None]) >= 0)
            for cells in _list_batches(usable & ahead, frames, step):
                rows = cells[0]
                t = targets[cells[1]]
                track = poses.subset(cells)
                found = self._follow(current.subset(rows), t, track)
                is_next = (t % WAYPOINT_INTERVAL == 0) & (t != latest.waypoint[rows])
                if len(k := is_next.nonzero()[:, 0]):
                    templates = current.subset(rows[k])
                    best = found.subset(k)
                    self._pass_waypoint(
                        queries.subset(rows[k]), templates, t[k], track.subset(k), best
                    )
                    current.assign(rows[k], templates)
                    found.assign(k, best)
                poses.assign(cells, found.pose)
                is_aligned[cells] = found.correlation > CORRELATIONS[0]
        sigma, aspect, correlation = decompose_covariance(poses.covariance)
        errors = {"sigma": sigma, "aspect": aspect, "correlation": correlation}
        refined = replace(tracks, xy=poses.xy, jacobian=poses.jacobian, **errors)
        return Refinement(refined, is_aligned, ends)

    def _pass_waypoint(
        self,
        queries: Templates,
        templates: Templates,
        frames: Tensor,
        track: PatchPose,
        found: _Found,
    ) -> None:
        """Improve in place the poor ones among n results at waypoints, and update the templates."""
        fails = found.correlation < RENEWAL_CORRELATION
        if len(k := (fails & (templates.frame != queries.frame)).nonzero()[:, 0]):
            exact = self._follow(queries.subset(k), frames[k], found.pose.subset(k))
            found.pose.assign(k, exact.pose)
            found.gain[k] = found.gain[k].maximum(exact.gain)
        k = (found.gain > MIN_GAIN).nonzero()[:, 0]
        templates.assign(k, templates.carry(frames, track, found.pose).subset(k))
        renewed = k[fails[k]]
        templates.frame[renewed] = frames[renewed]
        templates.pose.assign(renewed, found.pose.subset(renewed))
        templates.pose.covariance[renewed] += (
            RENEWAL_SIGMA_PX * self.frames.region.scale
        ) ** 2 * torch.eye(2, device=k.device)

    def _follow(self, templates: Templates, frames: Tensor, track: PatchPose) -> _Found:
        """Find n templates in frames (n,), given their tracks there."""
        region = self.frames.region
        start = templates.pose
        offset = (track.jacobian * templates.offset[:, None]).sum(2)
        origin, xy = (rescale(v, region.size, region.extent) for v in (start.xy, track.xy + offset))
        jacobian = track.jacobian @ templates.deformation @ _invert(start.jacobian)
        floor = MIN_PRIOR_PX**2 * torch.eye(2, device=xy.device)
        spread = TYPICAL_ERROR**2 * track.covariance + floor
        pairs = torch.stack([templates.frame, frames], 1)
        prior = PatchPose(xy, jacobian, spread / region.scale**2)
        found, correlation = self._search.locate(pairs, origin, prior)
        posterior = found.covariance * region.scale**2
        gain = (1 - _trace(posterior) / _trace(spread)).clamp(0, 1)
        # A correction outlasts a blurred frame, but fades if nothing confirms it.
        recency = 2 - (frames - templates.waypoint).abs() / WAYPOINT_INTERVAL
        confirmed = (gain / MIN_GAIN).maximum(recency).clamp(max=1)[:, None]
        shift = rescale(found.xy - xy, region.extent, region.size) + confirmed * offset
        total = posterior / TYPICAL_ERROR**2 + found.jacobian @ start.covariance @ found.jacobian.mT
        # Alignment cannot make a track less certain than it was, except by moving it.
        excess = _trace(total) / (_trace(track.covariance) + shift.square().sum(1))
        total = total / excess.clamp(min=1)[:, None, None]
        pose = PatchPose(track.xy + shift, found.jacobian @ start.jacobian, total)
        return _Found(pose, gain, correlation)


def _list_batches(
    pending: Tensor, frames: np.ndarray, step: int
) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield the rows and columns of a mask (N, F), passing through frames (F,) in a direction.

    No batch continues past a waypoint. It lists the frames of a row together, as they share a
    template.
    """
    order = np.arange(len(frames))[::step]
    is_used = pending.any(0).cpu().numpy()
    for part in np.split(order, np.flatnonzero(frames[order] % WAYPOINT_INTERVAL == 0) + 1):
        if not is_used[part].any():
            continue
        columns = torch.from_numpy(part.copy()).to(pending.device)
        batches = pending[:, columns].nonzero().split(BATCH_POSITIONS)
        yield from ((batch[:, 0], columns[batch[:, 1]]) for batch in batches)


def _invert(matrices: Tensor) -> Tensor:
    """Invert matrices (n, 2, 2), without waiting for a GPU or raising for a singular one."""
    a, b, c, d = matrices.flatten(1).T
    return torch.stack([d, -b, -c, a], 1).view(-1, 2, 2) / (a * d - b * c)[:, None, None]


def _trace(matrices: Tensor) -> Tensor:
    return matrices[:, 0, 0] + matrices[:, 1, 1]
