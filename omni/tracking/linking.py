"""Link a query that has been lost to the long tracks that start after its occlusion.

No optical flow crosses a long occlusion, but the surface is tracked again once it reappears. As in
multi-object tracking, such tracklets are linked by their appearance: each long track has a
descriptor, which is the mean of the DINOv2 features along it. In a few fixed frames of a window,
the tracks that most resemble a lost query vote on its position. The link holds if

1. they resemble it more than anything does that was seen beside it,
2. they lie on the same object,
3. they were not seen elsewhere while the query was visible, which makes them other points, and
4. they lead to most of the query's other links, of which there must be at least one.

Descriptors are comparable between windows, so the length of the occlusion does not matter.

Sources: Wojke et al., "Simple Online and Realtime Tracking with a Deep Association Metric", 2017;
the first condition is the ratio test of Lowe, "Distinctive Image Features", 2004.

Shapes: N queries, L long tracks, K tracks per query, P probe frames, T frames of the window, M
requested frames, C channels. Positions are in processing pixels, and frames count from the start of
the window. `_PX` constants apply at a 256 px short side.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.long_tracks import LongTracks
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.interpolation import find_nearest, look_up_labels

__all__ = [
    "Appearance",
    "DescriptorBasis",
    "Links",
    "Sightings",
    "TrackLinker",
    "find_descriptor_basis",
]

NUM_CHANNELS = 96
"""Number of principal components of the features that a descriptor keeps."""

NUM_BASIS_FRAMES = 16
"""Number of frames of the video from which they are computed."""

MEMORY_FRAMES = 8.0
"""Time from its start over which the weight of a track's features falls by a factor of e."""

MIN_SIMILARITY = 0.75
"""Cosine similarity below which nothing is linked."""

RIVAL_DISTANCE_PX = 32.0
"""Distance, of two patches, beyond which a similar track shows that an appearance is ambiguous."""

MIN_OCCLUSION_FRAMES = 16
"""Time from the nearest sighting up to which nothing is linked. Stored flows bridge such a gap
more precisely, and a point that has just turned away resembles its neighbors."""

NUM_VOTERS = 16
"""Number of the most similar tracks, which vote on a position."""

SIMILARITY_TEMPERATURE = 0.03
"""Loss of similarity that reduces a vote by a factor of e."""

PRIOR_RADIUS_PX = 24.0
"""Distance from the expected position at which a vote is halved."""

MODE_RADIUS_PX = 16.0
"""Distance from the strongest vote within which the others are averaged."""

SAME_POINT_PX = 8.0
"""Distance up to which descriptors cannot tell two positions apart."""

NUM_WITNESSES = 12
"""Number of the tracks nearest to a voted position, which tell what surface lies there."""

WITNESS_SCALE_PX = 3.0
"""Distance over which the weight of a witness falls by a factor of e."""

MAX_CONFLICT = 0.1
"""Weight of the witnesses that may have been seen elsewhere together with the query."""

MAX_CONFIRMED_CONFLICT = 0.5
"""The same if the query's own track leads to the position, which is independent evidence."""

NUM_CARRIERS = 4
"""Number of the nearest witnesses with which the query moves to the other frames."""

MAX_SIMILARITIES = 2**21
"""Number of similarities that are held at once."""


class DescriptorBasis(NamedTuple):
    """The mean (D,) and the principal axes (C, D) of the features of a video."""

    mean: Tensor
    axes: Tensor


@dataclass
class Appearance(ArrayRecord):
    """The descriptors and labels of queries, which are valid in every window.

    Attributes:
        descriptor: (N, C) unit vectors in half precision.
        threshold: (N,) similarity that a link needs.
        label: (N,) object labels.
    """

    descriptor: Tensor
    threshold: Tensor
    label: Tensor


@dataclass
class Sightings(ArrayRecord):
    """The own tracks of queries in the probe frames and, last, where they entered the window.

    Attributes:
        frames: (N, P + 1) frames.
        xy: (N, P + 1, 2) positions.
        seen: (N, P + 1) mask of those that are visible.
        earlier: (N,) frame, possibly outside the window, in which they were last seen before.
    """

    frames: Tensor
    xy: Tensor
    seen: Tensor
    earlier: Tensor


@dataclass
class Links(ArrayRecord):
    """Where queries are re-detected in the probe frames of a window.

    Attributes:
        seen: (N, P) mask of the frames in which a query's own track is visible.
        found: (N, P) mask of the others in which it is re-detected.
        xy: (N, P, 2) positions there.
        carriers: (N, P, K) int32 rows of the long tracks next to them.
    """

    seen: Tensor
    found: Tensor
    xy: Tensor
    carriers: Tensor


def find_descriptor_basis(store: Store) -> DescriptorBasis | None:
    """Analyze the features of a video on the host. Without features, return None."""
    if not len(frames := store.described_frames):
        return None
    frames = frames[evenly_spaced_indices(len(frames), NUM_BASIS_FRAMES)]
    features = torch.cat([_load_features(store, t).flatten(1) for t in frames], 1).double()
    axes = torch.linalg.eigh(features.cov(correction=0)).eigenvectors[:, -NUM_CHANNELS:]
    return DescriptorBasis(features.mean(1).float(), axes.T.float())


class TrackLinker:
    """Re-detects queries among the long tracks of one window.

    Args:
        tracks: Long tracks of the window.
        store: Its frames, with their features.
        basis: Result of `find_descriptor_basis` for the whole video.
        probes: (P,) ascending frames in which queries are re-detected.
        device: Device to compute on.
    """

    def __init__(
        self,
        tracks: LongTracks,
        store: Store,
        basis: DescriptorBasis,
        probes: np.ndarray,
        device: torch.device,
    ):
        self._scale = tolerance_scale(store.size)
        self._xy, self._confidence = tracks.xy.to(device), tracks.confidence.to(device)
        self._labels = None if store.labels is None else torch.from_numpy(store.labels).to(device)
        self._descriptors = _describe_tracks(tracks, store, basis).to(device)
        self._probes = torch.from_numpy(probes).to(device)
        self._confident = {t: tracks.is_confident[:, t].nonzero()[:, 0].to(device) for t in probes}
        self._rivals = self._find_rivals(tracks.starts.to(device))

    def describe(self, frame: Tensor, xy: Tensor, index: Tensor, weight: Tensor) -> Appearance:
        """Describe queries (N, 2) in frames (N,) by the weighted long tracks (N, K) around them."""
        descriptor = F.normalize((weight[..., None] * self._descriptors[index]).sum(1), dim=1)
        threshold = (weight * self._rivals[index]).sum(1).clamp(min=MIN_SIMILARITY)
        return Appearance(descriptor.half(), threshold, look_up_labels(self._labels, frame, xy))

    def link(self, queries: Appearance, sightings: Sightings) -> Links:
        """Re-detect queries in the probe frames that are far from all their sightings."""
        frames, path, seen = sightings.frames, sightings.xy[:, :-1], sightings.seen
        recent = (frames[:, None] - self._probes[:, None]).abs() <= MIN_OCCLUSION_FRAMES
        lost = ~(recent & seen[:, None]).any(-1)
        lost &= (sightings.earlier[:, None] - self._probes).abs() > MIN_OCCLUSION_FRAMES
        carriers = frames.new_zeros((*lost.shape, NUM_CARRIERS), dtype=torch.int32)
        links = Links(seen[:, :-1], torch.zeros_like(lost), path.clone(), carriers)
        for column, (t, tracks) in enumerate(self._confident.items()):
            if len(tracks) < NUM_VOTERS:
                continue
            descriptors, positions = self._descriptors[tracks].T, self._xy[tracks, t]
            for rows in lost[:, column].nonzero()[:, 0].split(MAX_SIMILARITIES // len(tracks) + 1):
                similarity = queries.descriptor[rows].float() @ descriptors
                promising = (similarity.amax(1) > queries.threshold[rows]).nonzero()[:, 0]
                if not len(rows := rows[promising]):
                    continue
                similarity, voters = similarity[promising].topk(NUM_VOTERS)
                xy, similarity = self._vote(positions[voters], similarity, path[rows, column])
                witnesses = tracks[find_nearest(positions, xy, NUM_WITNESSES)]
                conflict = self._measure_conflict(witnesses, t, xy, sightings.subset(rows))
                confirmed = (xy - path[rows, column]).norm(dim=-1) < SAME_POINT_PX * self._scale
                links.found[rows, column] = (
                    (similarity > queries.threshold[rows])
                    & _is_same_object(queries.label[rows], look_up_labels(self._labels, t, xy))
                    & (conflict < torch.where(confirmed, MAX_CONFIRMED_CONFLICT, MAX_CONFLICT))
                )
                links.xy[rows, column] = xy
                links.carriers[rows, column] = witnesses[:, :NUM_CARRIERS].int()
        rows = links.found.any(1).nonzero()[:, 0]
        links.found[rows] = self._find_consensus(links.subset(rows))
        return links

    def carry(self, links: Links, frames: Tensor, xy: Tensor) -> tuple[Tensor, Tensor]:
        """Move re-detected queries to the frames that are nearer to a link than to a sighting.

        Args:
            links: Result of `link`.
            frames: (M,) frames.
            xy: (N, M, 2) the queries' own tracks. They are kept where the links confirm them,
                because flow is more precise than the features.

        Returns:
            The positions (N, M, 2) and their confidence (N, M), which is 0 unless the query is
            re-detected in the nearest probe frame.
        """
        gap, unknown = (frames[:, None] - self._probes).abs(), ~(links.seen | links.found)
        probe = (gap + self._xy.shape[1] * unknown[:, None]).argmin(-1)
        rows = torch.arange(len(links), device=xy.device)[:, None]
        start, carriers = links.xy[rows, probe], links.carriers[rows, probe].long()
        now, then = (carriers, frames[:, None]), (carriers, self._probes[probe, None])
        weight = self._weight_witnesses(self._xy[then] - start[:, :, None])
        confidence = (weight * self._confidence[now]).sum(-1) * links.found[:, gap.argmin(1)]
        weight = F.normalize(weight * (self._confidence[now] + 1e-3), 1, -1)
        moved = start + (weight[..., None] * (self._xy[now] - self._xy[then])).sum(2)
        shift = (moved - xy).norm(dim=-1) / (SAME_POINT_PX * self._scale)
        share = links.found[rows, probe] * (2 * shift - 1).clamp(0, 1)
        return xy.lerp(moved, share[..., None]), confidence

    def _find_consensus(self, links: Links) -> Tensor:
        """Return the mask (N, P) of the links that lie on one track, if they are the majority.

        Otherwise, a point would jump between look-alikes from one probe frame to the next.
        """
        path = self._xy[links.carriers[..., :1].long(), self._probes]  # (N, P, P, 2)
        moved = path + (links.xy - path.diagonal(0, 1, 2).mT)[:, :, None]
        meets = (moved - links.xy[:, None]).norm(dim=-1) < MODE_RADIUS_PX * self._scale
        meets = (meets | meets.mT) & links.found[:, None] & links.found[:, :, None]
        count, best = meets.sum(-1).max(1)
        group = meets[torch.arange(len(best), device=best.device), best]
        return group & ((count > 1) & (2 * count > links.found.sum(1)))[:, None]

    def _measure_conflict(
        self, witnesses: Tensor, t: int, xy: Tensor, sightings: Sightings
    ) -> Tensor:
        """Return the weight (N,) of tracks (N, K) around positions (N, 2) that are other points."""
        offset = self._xy[witnesses, t] - xy[:, None]
        then = witnesses[..., None], sightings.frames[:, None]
        drift = (self._xy[then] - sightings.xy[:, None] - offset[:, :, None]).norm(dim=-1)
        elsewhere = self._confidence[then] * (drift > SAME_POINT_PX * self._scale)
        elsewhere *= sightings.seen[:, None]
        # The entry counts in full, because the query's own track may have drifted since.
        mean = elsewhere.sum(-1) / sightings.seen.sum(1, keepdim=True).clamp(min=1)
        return (self._weight_witnesses(offset) * mean.maximum(elsewhere[..., -1])).sum(1)

    def _weight_witnesses(self, offset: Tensor) -> Tensor:
        """Return weights (..., K) that sum to 1, given offsets (..., K, 2) from a position."""
        return (offset.norm(dim=-1) / (-WITNESS_SCALE_PX * self._scale)).softmax(-1)

    def _vote(self, xy: Tensor, similarity: Tensor, expected: Tensor) -> tuple[Tensor, Tensor]:
        """Return the mode (N, 2) of positions (N, K, 2), and its mean similarity (N,)."""
        surprise = (xy - expected[:, None]).norm(dim=-1) / (PRIOR_RADIUS_PX * self._scale)
        weight = (similarity / SIMILARITY_TEMPERATURE - surprise.square().log1p()).softmax(1)
        best = xy.gather(1, weight.argmax(1)[:, None, None].expand(-1, 1, 2))
        weight = F.normalize(weight * ((xy - best).norm(dim=-1) < MODE_RADIUS_PX * self._scale), 1)
        return (weight[..., None] * xy).sum(1), (weight * similarity).sum(1)

    def _find_rivals(self, starts: Tensor) -> Tensor:
        """Return the highest similarity (L,) of each track to a distant one in its first frame."""
        rivals = torch.zeros_like(self._confidence[:, 0])
        for t in starts.unique().tolist():
            rows, others = starts == t, self._confidence[:, t] > 0.5
            distance = torch.cdist(self._xy[rows, t], self._xy[others, t]) / self._scale
            similarity = self._descriptors[rows] @ self._descriptors[others].T
            rivals[rows] = (similarity * (distance > RIVAL_DISTANCE_PX)).amax(1)
        return rivals


def _is_same_object(label: Tensor, found: Tensor) -> Tensor:
    """Compare labels (N,). A query without one may lie on an object that is labeled only later."""
    return (found == label) | (label == 0) | (label == UNKNOWN_LABEL) | (found == UNKNOWN_LABEL)


def _describe_tracks(tracks: LongTracks, store: Store, basis: DescriptorBasis) -> Tensor:
    """Return unit descriptors (L, C) from the features along the tracks, or 0 without any."""
    total = torch.zeros(len(tracks), len(basis.axes))
    size, starts = torch.tensor(store.size[::-1]), tracks.starts
    for t in store.described_frames.tolist():
        features = _load_features(store, t) - basis.mean[:, None, None]
        image = torch.einsum("cd,dyx->cyx", basis.axes, features)
        grid = (2 * tracks.xy[:, t] / size - 1)[None, None]
        values = F.grid_sample(image[None], grid, padding_mode="border", align_corners=False)
        weight = tracks.confidence[:, t].square() * ((t - starts).abs() / -MEMORY_FRAMES).exp()
        total += weight[:, None] * values[0, :, 0].T
    return F.normalize(total, dim=1)


def _load_features(store: Store, t: int) -> Tensor:
    """Return the unit-length features (D, rows, columns) of a frame."""
    assert store.descriptors is not None
    return F.normalize(torch.from_numpy(store.descriptors[t]).float(), dim=0)
