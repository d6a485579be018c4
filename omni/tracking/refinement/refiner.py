"""Align each query's patch along its track.

The error of a track builds up slowly, so the correction of position and shape is propagated from
one waypoint to the next. Waypoints are fixed frames: a result depends neither on other queries nor
on which other frames are requested.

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

from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance, decompose_covariance
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.refinement.alignment import PatchPose
from omni.tracking.refinement.patch_search import PatchSearch

__all__ = [
    "TYPICAL_ERROR",
    "AlignmentEvidence",
    "Refinement",
    "Refiner",
    "Templates",
    "list_waypoints",
]

TYPICAL_ERROR = 0.5
"""Error of most positions, in sigmas. Sigma is larger, because it also covers the heavy tails."""

MIN_PRIOR_PX = 0.05
"""Error, in processing pixels, that any track may have, because smaller motion escapes the flow."""

WAYPOINT_INTERVAL = 4
"""Frames between two waypoints."""

MIN_GAIN = 0.5
"""Fraction of the variance that an alignment must remove, for its result to be propagated."""

MIN_CARRIED_GAIN = 0.9
"""That fraction for moving a position that a rigid object carries. Texture achieves it, but neither
shading nor the outline, which stay in place as the object spins."""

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
            frames. A track that has slipped follows a nearby point, so its error rotates with it.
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
        pose = PatchPose(xy, jacobian=identity, covariance=0 * identity)
        return cls(frame, pose, waypoint=frame, offset=0 * xy, deformation=identity)

    def with_corrections(self, waypoint: Tensor, track: PatchPose, refined: PatchPose) -> Self:
        """Return the templates with the corrections from `track` to `refined` at waypoints (N,)."""
        inverse = _invert(track.jacobian)
        offset = _transform(inverse, refined.xy - track.xy)
        deformation = inverse @ refined.jacobian
        return replace(self, waypoint=waypoint, offset=offset, deformation=deformation)


@dataclass
class _Alignments(ArrayRecord):
    """The results of aligning n templates.

    Attributes:
        pose: Refined poses, with their Jacobians since the query.
        gain: (n,) fractions of the prior variance that the alignment has removed.
        correlation: (n,) highest correlations with the templates on any level.
    """

    pose: PatchPose
    gain: Tensor
    correlation: Tensor


@dataclass
class AlignmentEvidence(ArrayRecord):
    """Results of the alignment of positions (N, F), which are 0 where none was tried.

    Attributes:
        correlation: Highest correlation with the template on any level.
        gain: Fraction of the prior variance that the alignment has removed.
        shift: Distance by which it has moved the position, in processing pixels.
    """

    correlation: Tensor
    gain: Tensor
    shift: Tensor

    @classmethod
    def make_empty(cls, tracks: TrackEstimate) -> Self:
        """Create the evidence about tracks that were not aligned."""
        return cls(*(torch.zeros_like(tracks.sigma) for _ in range(3)))


class Refinement(NamedTuple):
    """The result of `Refiner.refine`.

    Attributes:
        tracks: The refined tracks.
        evidence: How well the templates have matched.
        templates: The final templates, by direction of time: 1 is forward and -1 is backward.
    """

    tracks: TrackEstimate
    evidence: AlignmentEvidence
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
            latest: Either `queries`, or the templates with which an earlier call ended.
            frames: (F,) ascending frame indices, including the waypoints on the way.
            tracks: (N, F) tracks in these frames, in processing pixels. They are not modified.

        Raises:
            OmniError: The frames cannot be decoded; see `OriginalFrames.prefetch`.
        """
        # Naming the frames of the templates first keeps them, however far away they are.
        self.frames.prefetch(torch.cat([queries.frame, latest.frame]).unique().tolist())
        self.frames.prefetch(range(frames[0], frames[-1] + 1))
        targets = torch.from_numpy(frames).to(queries.frame)
        elapsed = targets - queries.frame[:, None]
        xy = queries.pose.xy[:, None].where(elapsed[..., None] == 0, tracks.xy)
        ellipses = covariance(tracks.sigma, tracks.aspect, tracks.correlation)
        poses = PatchPose(xy, tracks.jacobian.clone(), ellipses)
        usable = tracks.visible & inside(xy, self.frames.region.size)
        is_carried = has_trait(tracks.source, Trait.SHARES_ERROR).any(-1)

        evidence = AlignmentEvidence.make_empty(tracks)
        final_templates = {}
        for direction in (1, -1):
            templates = latest.subset(torch.arange(len(xy), device=xy.device))  # a copy
            pending = usable & (direction * elapsed > 0)
            # Windows overlap, so the templates may have passed some of the frames already.
            pending &= direction * (targets - latest.waypoint[:, None]) >= 0
            for rows, columns in _list_batches(pending, frames, direction):
                track = poses.subset((rows, columns))
                aligned = self._refine_batch(queries, templates, rows, targets[columns], track)
                is_weak = is_carried[rows, columns] & (aligned.gain < MIN_CARRIED_GAIN)
                aligned.pose.assign(is_weak, track.subset(is_weak))
                poses.assign((rows, columns), aligned.pose)
                shift = (aligned.pose.xy - track.xy).norm(dim=-1)
                found = AlignmentEvidence(aligned.correlation, aligned.gain, shift)
                evidence.assign((rows, columns), found)
            final_templates[direction] = templates

        sigma, aspect, correlation = decompose_covariance(poses.covariance)
        refined = replace(
            tracks,
            xy=poses.xy,
            jacobian=poses.jacobian,
            sigma=sigma,
            aspect=aspect,
            correlation=correlation,
        )
        return Refinement(refined, evidence, final_templates)

    def _refine_batch(
        self,
        queries: Templates,
        templates: Templates,
        rows: Tensor,
        frames: Tensor,
        track: PatchPose,
    ) -> _Alignments:
        """Refine n positions up to and including the next waypoint.

        Args:
            queries: First templates of all N queries.
            templates: Current templates of all N queries, which the waypoint updates in place.
            rows: (n,) query of each position.
            frames: (n,) frame of each position.
            track: Unrefined poses of the n positions.
        """
        aligned = self._align(templates.subset(rows), frames, track)

        is_new_waypoint = (frames % WAYPOINT_INTERVAL == 0) & (frames != templates.waypoint[rows])
        arrived = is_new_waypoint.nonzero()[:, 0]
        if len(arrived):
            # These subsets are copies, so they must be written back.
            updated = templates.subset(rows[arrived])
            improved = aligned.subset(arrived)
            self._correct_drift(improved, queries.subset(rows[arrived]), updated, frames[arrived])
            self._update_templates(updated, frames[arrived], track.subset(arrived), improved)
            templates.assign(rows[arrived], updated)
            aligned.assign(arrived, improved)
        return aligned

    def _correct_drift(
        self, aligned: _Alignments, queries: Templates, templates: Templates, frames: Tensor
    ) -> None:
        """Improve `aligned` in place with the query's own patch, where a later template fails."""
        fails = aligned.correlation < RENEWAL_CORRELATION
        rows = (fails & (templates.frame != queries.frame)).nonzero()[:, 0]
        if len(rows):
            realigned = self._align(queries.subset(rows), frames[rows], aligned.pose.subset(rows))
            aligned.pose.assign(rows, realigned.pose)
            aligned.gain[rows] = aligned.gain[rows].maximum(realigned.gain)

    def _update_templates(
        self, templates: Templates, frames: Tensor, track: PatchPose, aligned: _Alignments
    ) -> None:
        """Store in place the reliable corrections at waypoints (n,); renew failing templates."""
        reliable = (aligned.gain > MIN_GAIN).nonzero()[:, 0]
        corrected = templates.with_corrections(frames, track, aligned.pose)
        templates.assign(reliable, corrected.subset(reliable))

        renewed = reliable[aligned.correlation[reliable] < RENEWAL_CORRELATION]
        templates.frame[renewed] = frames[renewed]
        templates.pose.assign(renewed, aligned.pose.subset(renewed))
        drift_variance = (RENEWAL_SIGMA_PX * self.frames.region.scale) ** 2
        templates.pose.covariance[renewed] += drift_variance * torch.eye(2, device=renewed.device)

    def _align(self, templates: Templates, frames: Tensor, track: PatchPose) -> _Alignments:
        """Find n templates in frames (n,), given their tracks there."""
        region = self.frames.region
        template = templates.pose

        # The prior is the track with its latest correction. The search takes it in original pixels,
        # and with the Jacobian since the template's frame instead of the query's.
        offset = _transform(track.jacobian, templates.offset)
        floor = MIN_PRIOR_PX**2 * torch.eye(2, device=offset.device)
        prior_covariance = TYPICAL_ERROR**2 * track.covariance + floor
        prior = PatchPose(
            xy=rescale(track.xy + offset, region.size, region.extent),
            jacobian=track.jacobian @ templates.deformation @ _invert(template.jacobian),
            covariance=prior_covariance / region.scale**2,
        )

        frame_pairs = torch.stack([templates.frame, frames], 1)
        origins = rescale(template.xy, region.size, region.extent)
        posterior, correlation = self._search.locate(frame_pairs, origins, prior)
        posterior_covariance = posterior.covariance * region.scale**2
        gain = (1 - _trace(posterior_covariance) / _trace(prior_covariance)).clamp(0, 1)

        # A correction outlasts a blurred frame, but fades if nothing confirms it.
        recency = 2 - (frames - templates.waypoint).abs() / WAYPOINT_INTERVAL
        confirmed = (gain / MIN_GAIN).maximum(recency).clamp(max=1)[:, None]
        shift = rescale(posterior.xy - prior.xy, region.extent, region.size) + confirmed * offset

        template_covariance = posterior.jacobian @ template.covariance @ posterior.jacobian.mT
        total_covariance = posterior_covariance / TYPICAL_ERROR**2 + template_covariance
        # Alignment cannot make a track less certain than it was, except by moving it.
        excess = _trace(total_covariance) / (_trace(track.covariance) + shift.square().sum(1))
        pose = PatchPose(
            xy=track.xy + shift,
            jacobian=posterior.jacobian @ template.jacobian,
            covariance=total_covariance / excess.clamp(min=1)[:, None, None],
        )
        return _Alignments(pose, gain, correlation)


def _list_batches(
    pending: Tensor, frames: np.ndarray, direction: int
) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield the rows and columns of a mask (N, F), passing through frames (F,) in a direction.

    No batch continues past a waypoint. It lists the frames of a row together, as they share a
    template.
    """
    order = np.arange(len(frames))[::direction]
    after_waypoints = np.flatnonzero(frames[order] % WAYPOINT_INTERVAL == 0) + 1
    is_used = pending.any(0).cpu().numpy()
    for interval in np.split(order, after_waypoints):
        if not is_used[interval].any():
            continue
        columns = torch.from_numpy(interval.copy()).to(pending.device)
        for batch in pending[:, columns].nonzero().split(BATCH_POSITIONS):
            rows, within_interval = batch.unbind(1)
            yield rows, columns[within_interval]


def _transform(matrices: Tensor, vectors: Tensor) -> Tensor:
    """Multiply vectors (n, 2) by matrices (n, 2, 2)."""
    return (matrices * vectors[:, None]).sum(2)


def _invert(matrices: Tensor) -> Tensor:
    """Invert matrices (n, 2, 2), without waiting for a GPU or raising for a singular one."""
    a, b, c, d = matrices.flatten(1).T
    return torch.stack([d, -b, -c, a], 1).view(-1, 2, 2) / (a * d - b * c)[:, None, None]


def _trace(matrices: Tensor) -> Tensor:
    return matrices[:, 0, 0] + matrices[:, 1, 1]
