"""Gather K track hypotheses per point, and compute the features by which they are scored.

The first candidate is always the point's own flow chain. The others come from the static scene and
the tracks of nearby grid nodes. `omni.correspondences.selection.network` selects among them.

A candidate is one hypothesis for a point's whole track. A flow chain is a track made by composing
optical flows from frame to frame. A node is a point of a coarse regular grid in the query frame. A
frame weight measures how much motion a frame adds, so that pauses count little.

Shapes: N points, T frames, K candidates, F features, C neighbors, U source tracks, E track
features. Positions are in processing pixels. `_PX` constants apply at a 256 px short side.
"""

from dataclasses import dataclass
from typing import Self

import numpy as np
import torch

from omni.correspondences.appearance import (
    COLOR_ERROR_CHANNELS,
    compute_appearance_features,
    compute_distinctness,
)
from omni.correspondences.flow.chaining import LOOSE, STRICT, UNVERIFIED, Chains, complete_chains
from omni.correspondences.interface import CAMERA, NODE, OWN, SOURCES, STATIC
from omni.correspondences.scene.reconstruction import ReconstructionCache
from omni.correspondences.selection.nodes import Neighbors
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, as_complex, length, rotate_and_scale
from omni.geometry.frame_weights import frame_weights, weighted_time_offsets
from omni.geometry.gaps import count_frames_to_known
from omni.geometry.records import ArrayRecord

__all__ = [
    "TRACK_FEATURES",
    "Candidates",
    "SourceTracks",
    "compute_candidate_features",
    "gather_candidates",
]

TRACK_FEATURES = (
    "reliable",  # the point is visible and accurately located
    "visible",
    "reached",  # some flow chain reaches this frame
    "log_sigma",
    "log_error",  # forward-backward error
    "log_gap",  # frames to the nearest reliable one
    "occluded",  # fraction of the flows that detect an occlusion
    "log_stretch",  # largest stretch along the chain
    "num_merged",  # number of agreeing flows, scaled to [0, 1]
)
"""Per-frame features that a candidate inherits from its source track, in order."""

RELIABLE = TRACK_FEATURES.index("reliable")
VISIBLE = TRACK_FEATURES.index("visible")
LOG_SIGMA = TRACK_FEATURES.index("log_sigma")
LOG_ERROR = TRACK_FEATURES.index("log_error")

MIN_BASELINE_PX = 2.0
"""Minimum distance between two nodes that are used to estimate rotation and scale."""

INLIER_TOLERANCE_PX = 1.0
"""Residual up to which a pair of nodes agrees with a similarity transform."""

INLIER_TOLERANCE_FRACTION = 0.1
"""Additional tolerance, relative to the distance between the two nodes."""

HORIZON_FRAMES = 110
"""Frames on each side of the query that enter a candidate's temporal averages. This is the length
of the longest training clips; over hundreds of frames, even good candidates drift."""

MAX_DISTANCE_PX = 20.0
"""Value at which distance features are clamped, which is also the error of a lost chain."""

MAX_FLAT_DISTANCE_PX = 1.0
"""Mean distance from the reliable part of a chain in a flat region, beyond which the screen-fixed
and static-scene candidates are invalid."""

LOG_OFFSET_PX = 0.1
"""Added to a distance to keep its logarithm finite. Changing it requires retraining."""

MAX_GAP_FRAMES = 30
"""Value at which the time to the nearest reliable frame is clamped."""

DIVERGENCE_GAPS_FRAMES = (1, 4)
"""Times from the query at which a candidate's distance from the point's own chain is sampled."""


@dataclass
class SourceTracks(ArrayRecord):
    """Complete tracks from which candidates are derived.

    Attributes:
        xy: (U, T, 2) positions.
        features: (U, T, E) float32 values of `TRACK_FEATURES`, with lengths at a 256 px short side.
    """

    xy: np.ndarray
    features: np.ndarray

    @classmethod
    def from_chains(cls, chains: Chains, camera: GlobalAffineMotion) -> Self:
        """Create source tracks from flow chains, filling their gaps with `complete_chains`."""
        level, scale = chains.level.T, REFERENCE_SIDE_PX / min(camera.size)
        strict, known = level == STRICT, level >= LOOSE
        sigma, error = _log_length(
            np.where(known, [chains.sigma.T, chains.error.T], np.inf) * scale
        )
        values = strict, known, level >= UNVERIFIED, sigma, error, _log_gap(strict)
        # The limits bound the network inputs. Changing them requires retraining.
        link_statistics = (
            chains.occluded,
            np.log(chains.stretch.clip(1, 8)),
            chains.num_merged.clip(0, 6) / 6,
        )
        features = np.stack(
            [*values, *(array.T for array in link_statistics)], -1, dtype=np.float32
        )
        return cls(complete_chains(chains, camera), features)


@dataclass
class Candidates:
    """K track hypotheses for each of N points in T frames.

    Attributes:
        xy: (N, T, K, 2) positions.
        features: (N, T, K, E) values of `TRACK_FEATURES`.
        source: (K,) indices into `SOURCES`.
        valid: (N, K) mask of the candidates that exist.
        offset: (N, K, 2) offset from the query to the candidate's node; 0 for other sources.
        contrast: (N, K, 2) color contrast between the query and that node; see `Neighbors`.
        similarity: (N, T) local rotation and scale since the query, relative to the global motion,
            as a complex64 factor.
        weights: (N, T) frame weights: small in pauses, 0 beyond `HORIZON_FRAMES` and in other
            shots.
        frames: (N,) query frames.
        scale: Short side of the frames divided by 256.
    """

    xy: np.ndarray
    features: np.ndarray
    source: np.ndarray
    valid: np.ndarray
    offset: np.ndarray
    contrast: np.ndarray
    similarity: np.ndarray
    weights: np.ndarray
    frames: np.ndarray
    scale: float


def gather_candidates(
    own: SourceTracks,
    nodes: SourceTracks,
    neighbors: Neighbors,
    frames: np.ndarray,
    reconstructions: ReconstructionCache,
    flat: np.ndarray,
) -> Candidates:
    """Assemble the candidates of N points.

    Args:
        own: The points' own flow chains.
        nodes: Flow chains of the grid nodes that `neighbors.index` refers to.
        neighbors: Nodes around each point.
        frames: (N,) query frames.
        reconstructions: Static scene and global motion of the video.
        flat: (N,) mask of the queries in a flat region; see `omni.preprocess.flat_regions`.
    """
    camera, shots = reconstructions.motion, reconstructions.shots
    count, scale = len(frames), min(camera.size) / REFERENCE_SIDE_PX
    direct = [(OWN, own.xy, own.features)]
    unknown = np.zeros_like(own.features)
    unknown[..., [LOG_SIGMA, LOG_ERROR]] = np.log(MAX_DISTANCE_PX + LOG_OFFSET_PX)
    reliable, sigma = own.features[..., RELIABLE] > 0, np.exp(own.features[..., LOG_SIGMA])
    reprojected = np.moveaxis(
        reconstructions.static_hypotheses(own.xy, reliable, sigma, frames), 2, 0
    )
    fixed = np.broadcast_to(own.xy[np.arange(count), frames, None], own.xy.shape)
    direct += [(STATIC, fixed, unknown), *((CAMERA, path, unknown) for path in reprojected)]
    sources, xy, features = zip(*direct, strict=True)
    node_xy, node_features = (
        values[neighbors.index].swapaxes(1, 2) for values in (nodes.xy, nodes.features)
    )
    offset = camera.propagate_offsets(neighbors.offset, frames)
    known = (node_features[..., VISIBLE] > 0.5) & neighbors.valid[:, None]
    similarity = estimate_local_similarity(node_xy, known, offset, scale)
    all_xy = np.concatenate(
        [np.stack(xy, 2), node_xy - rotate_and_scale(offset, similarity)], 2, dtype=np.float32
    )
    weights = frame_weights(all_xy, camera.size) * (shots == shots[frames, None])
    zeros = np.zeros((count, len(direct), 2), np.float32)
    # Inside a flat region, a position that stays behind keeps its color and looks perfect to the
    # network. The chain follows the region's outline, so it is the only evidence.
    verified = reliable * weights
    distance = length(np.stack(xy, 2) - own.xy[:, :, None]) / scale
    excess = np.einsum("ntk,nt->nk", distance - MAX_FLAT_DISTANCE_PX, verified)
    refuted = flat[:, None] & (excess > 0)
    return Candidates(
        xy=all_xy,
        features=np.concatenate([np.stack(features, 2), node_features], 2),
        source=np.array(sources + (NODE,) * node_xy.shape[2]),
        valid=np.concatenate([~refuted, neighbors.valid], 1),
        offset=np.concatenate([zeros, neighbors.offset], 1),
        contrast=np.concatenate([zeros, neighbors.contrast], 1),
        similarity=similarity,
        weights=weights * (np.abs(weighted_time_offsets(weights, frames)) <= HORIZON_FRAMES),
        frames=frames,
        scale=scale,
    )


def compute_candidate_features(candidates: Candidates, video: np.ndarray) -> torch.Tensor:
    """Compute the (N, T, K, F) float32 features of candidates in a (T, h, w, 3) uint8 video.

    They cover each candidate's track statistics, appearance, source, and distance from the point's
    own chain. Lengths are scaled to a 256 px short side and time is measured in frame weights, so
    features do not depend on resolution or pauses. The trained weights fix their order.
    """
    xy, track_features, weights = candidates.xy, candidates.features, candidates.weights
    frames, scale, points = candidates.frames, np.float32(candidates.scale), np.arange(len(xy))
    reliable = track_features[:, :, OWN, RELIABLE]
    chain_distance = np.minimum(length(xy - xy[:, :, [OWN]]) / scale, MAX_DISTANCE_PX)
    reliable_weights = reliable * weights
    mean_chain_distance = np.einsum("ntk,nt->nk", chain_distance, reliable_weights) / (
        reliable_weights.sum(1)[:, None] + 1
    )
    elapsed = weighted_time_offsets(weights, frames)
    valid_elapsed = np.where(weights > 0, elapsed, np.inf)
    divergence = [
        np.maximum(
            *(
                chain_distance[points, np.abs(valid_elapsed - step).argmin(1)]
                for step in (-gap, gap)
            )
        )
        for gap in DIVERGENCE_GAPS_FRAMES
    ]
    appearance = compute_appearance_features(
        video, xy, frames, reliable > 0.5, candidates.similarity
    )
    appearance[..., COLOR_ERROR_CHANNELS] = np.log1p(appearance[..., COLOR_ERROR_CHANNELS])
    per_track = [
        *np.log(np.stack([mean_chain_distance, *divergence]) + LOG_OFFSET_PX),
        np.log1p(length(candidates.offset) / scale),
        *np.log(candidates.contrast.transpose(2, 0, 1) + 2),
        np.log1p(compute_distinctness(video, xy[points, frames, OWN], frames))[:, None],
        *np.eye(len(SOURCES))[:, None, candidates.source],
    ]
    per_frame = [np.log(chain_distance + LOG_OFFSET_PX), np.log1p(np.abs(elapsed))[..., None]]
    varying, constant = (
        np.stack(np.broadcast_arrays(*values), -1, dtype=np.float32)
        for values in (per_frame, per_track)
    )
    repeated = np.broadcast_to(constant[:, None], (*xy.shape[:3], len(per_track)))
    features = np.concatenate([track_features, appearance, varying, repeated], -1, dtype=np.float32)
    return torch.from_numpy(features).contiguous()


def estimate_local_similarity(
    xy: np.ndarray, known: np.ndarray, offset: np.ndarray, scale: float
) -> np.ndarray:
    """Estimate the rotation and scale of the surface around each point from pairs of nodes.

    Takes the median over all pairs (Theil-Sen). Falls back to 1 if the global motion fits as many
    pairs or no majority agrees, as at an object boundary.

    Args:
        xy: (N, T, C, 2) node positions.
        known: (N, T, C) mask of the usable positions.
        offset: (N, T, C, 2) offsets from the point to the nodes under the global motion alone.
        scale: Short side of the frames divided by 256.

    Returns:
        (N, T) complex64 factors that multiply offsets `x + iy`.
    """
    first, second = np.triu_indices(xy.shape[2], 1)
    position, expected = (as_complex(values) for values in (xy, offset))
    baseline = expected[..., first] - expected[..., second]
    usable = known[..., first] & known[..., second] & (np.abs(baseline) > MIN_BASELINE_PX * scale)
    observed, count = position[..., first] - position[..., second], usable.sum(-1)
    # Take separate medians of the real and imaginary parts.
    ratio = (observed / np.where(usable, baseline, 1))[..., None].view(np.float32)
    ordered = np.sort(np.where(usable[..., None], ratio, np.inf), axis=2)
    middle = np.maximum(count - 1, 0)[..., None, None] // 2
    median = np.take_along_axis(ordered, middle, axis=2).view(np.complex64)[..., 0]
    median = np.where(count[..., None] > 0, median, 1)
    tolerance = INLIER_TOLERANCE_PX * scale + INLIER_TOLERANCE_FRACTION * np.abs(baseline)
    camera_votes, median_votes = (
        (usable & (np.abs(observed - factor * baseline) < tolerance)).sum(-1)
        for factor in (1, median)
    )
    # Require over half of the usable pairs, and over a quarter of all pairs.
    majority = np.maximum(count, len(first) / 2) / 2
    agreed = (median_votes > camera_votes) & (median_votes > majority)
    return np.where(agreed, median[..., 0], 1).astype(np.complex64)


def _log_length(pixels: np.ndarray) -> np.ndarray:
    """Encode a distance in pixels as a bounded logarithm."""
    return np.log(np.minimum(pixels, MAX_DISTANCE_PX) + LOG_OFFSET_PX)


def _log_gap(reliable: np.ndarray) -> np.ndarray:
    """Encode the time to the nearest reliable frame as a bounded logarithm."""
    return np.log1p(np.minimum(count_frames_to_known(reliable), MAX_GAP_FRAMES))
