"""Track hypotheses for every point: K candidates with a position in every frame.

Whatever is at hand is a candidate, and `omni.tracking.selection.network` selects among them frame
by frame. The first is always the point's own chain of flows. Before a fit there is no field; the
tracks around a point are chains of the nodes there, or, where those have been selected before, as
for every pixel of a frame, the anchors' tracks.

Letters: N points, T frames, K candidates, C neighbours, U tracks of nodes, E items of evidence.
Raster pixels of the processing resolution.
"""

from dataclasses import dataclass
from typing import Self

import numpy as np

from omni.maths import REFERENCE_SIDE, Camera, as_complex, frame_weights, frames_since, turned
from omni.tracking.fusion import FieldEstimate
from omni.tracking.gaps import frames_away
from omni.tracking.integration import LOOSE, STRICT, UNVERIFIED, Chains
from omni.tracking.selection.nodes import Neighbours

__all__ = [
    "ANCHOR",
    "CAMERA",
    "EVIDENCE",
    "NODE",
    "OWN",
    "SOURCES",
    "Candidates",
    "Tracked",
    "chain_evidence",
    "gather_candidates",
    "selected_evidence",
]

SOURCES = ("flow chain", "field", "camera motion", "static", "neighbour", "anchor")
"""What a candidate comes from: the point's own chain; the fitted field; the camera's motion, as of
a resting background; nothing that moves, as bars, logos and dirt on the lens; the chain of a node
near the point; the selected track of such a node."""

OWN, FIELD, CAMERA, STILL, NODE, ANCHOR = range(len(SOURCES))

EVIDENCE = (
    "trusted visible followed log_sigma log_error log_away occluded log_stretch num_fused"
).split()
"""What is known of a candidate in a frame, each from 0 or in logarithms: whether its point is there
and seen; whether it is seen; whether any flow leads there; standard deviation and cycle error;
frames to the nearest trusted one; share of flows that found it hidden; largest stretch along the
chain; flows that agreed."""

APART, ALIKE, ALIKE_SHARE = 2.0, 1.0, 0.1
"""Pixels, at a short side of 256, that two nodes must be apart to tell how their surface has
turned, and by which the offset between them may differ from that, more by a share of its length."""

HORIZON = 110
"""Frames before and after the query by which a candidate is judged on the whole: the length of the
longest training clips. After hundreds of frames good candidates have drifted, too."""

FAR = 20.0
"""Pixels, at a short side of 256, at which errors are clamped; also those of a lost chain."""


@dataclass
class Tracked:
    """Tracks whose points may take others along: positions `(U, T, 2)`, evidence `(U, T, E)`."""

    xy: np.ndarray
    evidence: np.ndarray

    def subset(self, rows: slice) -> Self:
        """Some of the tracks."""
        return type(self)(self.xy[rows], self.evidence[rows])


@dataclass
class Candidates:
    """K track hypotheses of N points in T frames.

    Attributes:
        xy: (N, T, K, 2) positions.
        evidence: (N, T, K, E), see EVIDENCE.
        source: (K,) of SOURCES, by number.
        valid: (N, K) bool; False where there is no such candidate.
        offset: (N, K, 2) from the point to the node in the query frame, 0 without one.
        contrast: (N, K, 2) grey levels between the two, see `Neighbours`.
        turn: (N, T) complex64; what lies around the point has turned and grown by this factor since
            the query, beyond what the camera's motion does.
        weights: (N, T) of the frames, small in pauses, 0 beyond HORIZON and in other shots.
    """

    xy: np.ndarray
    evidence: np.ndarray
    source: np.ndarray
    valid: np.ndarray
    offset: np.ndarray
    contrast: np.ndarray
    turn: np.ndarray
    weights: np.ndarray


def chain_evidence(chains: Chains, size: tuple[int, int]) -> np.ndarray:
    """Evidence `(N, T, E)` float32 of chains, in frames of `size` (h, w).

    Lengths are measured at a short side of 256 pixels, so that they do not depend on the size.
    """
    level, scale = chains.level.T, REFERENCE_SIDE / min(size)
    strict, known = level == STRICT, level >= LOOSE
    sigma, error = (
        np.log(np.where(known, np.minimum(values.T * scale, FAR), FAR) + 0.1)
        for values in (chains.sigma, chains.error)
    )
    away = np.log1p(np.minimum(frames_away(strict), 30))
    stretch, agreed = np.log(np.clip(chains.stretch.T, 1, 8)), np.minimum(chains.num_fused.T, 6) / 6
    values = strict, known, level >= UNVERIFIED, sigma, error, away, chains.occluded.T
    return np.stack([*values, stretch, agreed], -1).astype(np.float32)


def selected_evidence(
    trust: np.ndarray, visibility: np.ndarray, sigma: np.ndarray, size: tuple[int, int]
) -> np.ndarray:
    """Evidence `(N, T, E)` float32 of selected tracks, from their confidence `(N, T)`."""
    deviation = np.log(np.minimum(sigma * (REFERENCE_SIDE / min(size)), FAR) + 0.1)
    away, nothing = np.log1p(np.minimum(frames_away(trust > 0.5), 30)), np.zeros_like(trust)
    seen = trust, visibility, nothing + 1, deviation, deviation
    return np.stack([*seen, away, 1 - visibility, nothing, nothing], -1).astype(np.float32)


def gather_candidates(
    own: Tracked,
    field: FieldEstimate | None,
    nodes: Tracked,
    source: int,
    around: Neighbours,
    frames: np.ndarray,
    camera: Camera,
    resting: np.ndarray,
    shots: np.ndarray,
) -> Candidates:
    """All candidates of N points.

    Args:
        own: the points' own chains, positions everywhere.
        field: the field's estimate; None without a field.
        nodes: tracks of the nodes around the points, which `around.index` counts.
        source: NODE, or ANCHOR where nodes' tracks were selected; then these are all candidates
            but for the points' own chains.
        around: the neighbours.
        frames: (N,) query frames.
        camera: global motion, with which the offset to a neighbour turns and scales.
        resting: (N, T, R, 2) where the points are if they rest, see `omni.tracking.structure`.
        shots: (T,) of the frames.
    """
    count, num_frames = own.xy.shape[:2]
    query = own.xy[np.arange(count), frames]
    xy, evidence, sources = [own.xy[:, :, None]], [own.evidence[:, :, None]], [OWN]
    if source == NODE:
        nothing_known = np.zeros((count, num_frames, 1, len(EVIDENCE)), np.float32)
        nothing_known[..., 3:5] = np.log(FAR + 0.1)
        still = np.broadcast_to(query[:, None], own.xy.shape)
        xy += [still[:, :, None], resting]
        sources += [STILL] + [CAMERA] * resting.shape[2]
        evidence += [nothing_known] * (1 + resting.shape[2])
        if field is not None:
            seen = nothing_known.copy()
            seen[..., 0, 1] = field.visibility
            xy.append(field.xy[:, :, None])
            evidence.append(seen)
            sources.append(FIELD)
    places, about = (values[around.index].swapaxes(1, 2) for values in (nodes.xy, nodes.evidence))
    offset = camera.offsets(around.offset, frames)
    known = (about[..., 1] > 0.5) & around.valid[:, None]
    turn = common_turn(places, known, offset, min(camera.size) / REFERENCE_SIDE)
    every = np.concatenate([*xy, places - turned(offset, turn)], 2, dtype=np.float32)
    weights = frame_weights(every, camera.size) * (shots == shots[frames, None])
    alone, pairs = len(sources), around.index.shape
    nothing = np.zeros((count, alone, 2), np.float32)
    return Candidates(
        xy=every,
        evidence=np.concatenate([*evidence, about], 2),
        source=np.array(sources + [source] * pairs[1]),
        valid=np.concatenate([np.ones((count, alone), bool), around.valid], 1),
        offset=np.concatenate([nothing, around.offset], 1),
        contrast=np.concatenate([nothing, around.contrast], 1),
        turn=turn,
        weights=weights * (np.abs(frames_since(weights, frames)) <= HORIZON),
    )


def common_turn(xy: np.ndarray, known: np.ndarray, offset: np.ndarray, scale: float) -> np.ndarray:
    """The similarity on which most pairs of nodes agree, as a factor of offsets `x + iy`.

    That is the median over pairs (Theil and Sen's estimator), or 1 where more of them agree with
    the camera's motion, and where most agree on nothing, as at the border of a thing.

    Args:
        xy: (N, T, C, 2) positions of nodes.
        known: (N, T, C) bool, where they are known.
        offset: (N, T, C, 2) from the point to them, as the camera's motion alone would have it.
        scale: short side in units of 256 pixels.

    Returns:
        (N, T) complex64.
    """
    first, second = np.triu_indices(xy.shape[2], 1)
    place, expected = (as_complex(values) for values in (xy, offset))
    apart = expected[..., first] - expected[..., second]
    usable = known[..., first] & known[..., second] & (np.abs(apart) > APART * scale)
    found, count = place[..., first] - place[..., second], usable.sum(-1)
    # Real and imaginary parts have a median each.
    turn = (found / np.where(usable, apart, 1))[..., None].view(np.float32)
    ordered = np.sort(np.where(usable[..., None], turn, np.inf), axis=2)
    middle = np.maximum(count - 1, 0)[..., None, None] // 2
    median = np.take_along_axis(ordered, middle, axis=2).view(np.complex64)[..., 0]
    median = np.where(count[..., None] > 0, median, 1)
    near = ALIKE * scale + ALIKE_SHARE * np.abs(apart)
    with_camera, with_median = (
        (usable & (np.abs(found - one * apart) < near)).sum(-1) for one in (1, median)
    )
    most = np.maximum(count, len(first) / 2) / 2
    agreed = (with_median > with_camera) & (with_median > most)
    return np.where(agreed, median[..., 0], 1).astype(np.complex64)
