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

from omni.core.records import ArrayRecord
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, as_complex, rotate_and_scale
from omni.geometry.frame_weights import frame_weights, weighted_time_offsets
from omni.tracking.chaining import LOOSE, STRICT, UNVERIFIED, Chains
from omni.tracking.fusion import FieldEstimate, bridged_path
from omni.tracking.gaps import frames_away
from omni.tracking.reconstruction import Structures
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
    "gather_candidates",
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
class Tracked(ArrayRecord):
    """Tracks whose points may take others along.

    Attributes:
        xy: (U, T, 2) positions.
        evidence: (U, T, E) float32, see EVIDENCE. Lengths are measured at a short side of 256
            pixels, so that they do not depend on the size.
    """

    xy: np.ndarray
    evidence: np.ndarray

    @classmethod
    def of_chains(
        cls, chains: Chains, camera: GlobalAffineMotion, field: FieldEstimate | None = None
    ) -> Self:
        """Chains of flows, whose gaps are bridged; the arguments are those of `bridged_path`."""
        level, scale = chains.level.T, REFERENCE_SIDE_PX / min(camera.size)
        strict, known = level == STRICT, level >= LOOSE
        sigma, error = _log_length(
            np.where(known, [chains.sigma.T, chains.error.T], np.inf) * scale
        )
        values = strict, known, level >= UNVERIFIED, sigma, error, _log_away(strict)
        links = chains.occluded, np.log(chains.stretch.clip(1, 8)), chains.num_fused.clip(0, 6) / 6
        evidence = np.stack([*values, *(each.T for each in links)], -1, dtype=np.float32)
        return cls(bridged_path(chains, camera, field), evidence)

    @classmethod
    def of_selected(cls, xy: np.ndarray, quality: np.ndarray, size: tuple[int, int]) -> Self:
        """Tracks (U, T, 2) and their `Selection.quality`, in frames of `size` (h, w)."""
        confidence, visibility, sigma = quality
        error = _log_length(sigma * (REFERENCE_SIDE_PX / min(size)))
        values = (
            confidence,
            visibility,
            1,
            error,
            error,
            _log_away(confidence > 0.5),
            1 - visibility,
            0,
            0,
        )
        return cls(xy, np.stack(np.broadcast_arrays(*values), -1, dtype=np.float32))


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
        frames: (N,) query frames.
        scale: short side of the frames in units of 256 pixels.
    """

    xy: np.ndarray
    evidence: np.ndarray
    source: np.ndarray
    valid: np.ndarray
    offset: np.ndarray
    contrast: np.ndarray
    turn: np.ndarray
    weights: np.ndarray
    frames: np.ndarray
    scale: float


def gather_candidates(
    own: Tracked,
    field: FieldEstimate | None,
    nodes: Tracked,
    source: int,
    around: Neighbours,
    frames: np.ndarray,
    structures: Structures,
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
        structures: of the video: where points are if they rest, and the camera's motion, with which
            the offset to a neighbour turns and scales.
    """
    camera, shots = structures.motion, structures.shots
    count, scale = len(frames), min(camera.size) / REFERENCE_SIDE_PX
    alone = [(OWN, own.xy, own.evidence)]
    if source == NODE:
        unknown = np.zeros_like(own.evidence)
        unknown[..., 3:5] = np.log(FAR + 0.1)
        trusted, sigma = own.evidence[..., 0] > 0, np.exp(own.evidence[..., 3])
        resting = np.moveaxis(structures.resting(own.xy, trusted, sigma, frames), 2, 0)
        still = np.broadcast_to(own.xy[np.arange(count), frames, None], own.xy.shape)
        alone += [(STILL, still, unknown), *((CAMERA, path, unknown) for path in resting)]
        if field is not None:
            seen = unknown.copy()
            seen[..., 1] = field.visibility
            alone.append((FIELD, field.xy, seen))
    sources, xy, evidence = zip(*alone, strict=True)
    places, about = (values[around.index].swapaxes(1, 2) for values in (nodes.xy, nodes.evidence))
    offset = camera.propagate_offsets(around.offset, frames)
    known = (about[..., 1] > 0.5) & around.valid[:, None]
    turn = common_turn(places, known, offset, scale)
    every = np.concatenate(
        [np.stack(xy, 2), places - rotate_and_scale(offset, turn)], 2, dtype=np.float32
    )
    weights = frame_weights(every, camera.size) * (shots == shots[frames, None])
    nothing = np.zeros((count, len(alone), 2), np.float32)
    return Candidates(
        xy=every,
        evidence=np.concatenate([np.stack(evidence, 2), about], 2),
        source=np.array(sources + (source,) * places.shape[2]),
        valid=np.concatenate([np.ones((count, len(alone)), bool), around.valid], 1),
        offset=np.concatenate([nothing, around.offset], 1),
        contrast=np.concatenate([nothing, around.contrast], 1),
        turn=turn,
        weights=weights * (np.abs(weighted_time_offsets(weights, frames)) <= HORIZON),
        frames=frames,
        scale=scale,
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


def _log_length(pixels: np.ndarray) -> np.ndarray:
    return np.log(np.minimum(pixels, FAR) + 0.1)


def _log_away(trusted: np.ndarray) -> np.ndarray:
    return np.log1p(np.minimum(frames_away(trusted), 30))
