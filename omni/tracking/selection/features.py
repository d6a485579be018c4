"""Compute the input features of the selection network.

They cover each candidate's track statistics, appearance, source, and distance from the point's own
chain. Lengths are scaled to a 256 px short side and time is measured in frame weights, so features
do not depend on resolution or pauses. The trained weights fix their order.

A candidate is one hypothesis for a point's whole track. A flow chain is a track made by composing
optical flows from frame to frame. The point's own chain starts at its query. A frame weight
measures how much motion a frame adds, so that pauses count little.

Shapes: N points, T frames, K candidates, F features.
"""

import numpy as np
import torch

from omni.geometry.coords import length
from omni.geometry.frame_weights import weighted_time_offsets
from omni.tracking.appearance import (
    COLOR_ERROR_CHANNELS,
    compute_appearance_features,
    compute_distinctness,
)
from omni.tracking.selection.candidates import (
    LOG_OFFSET_PX,
    MAX_DISTANCE_PX,
    OWN,
    RELIABLE,
    SOURCES,
    Candidates,
)

__all__ = ["compute_candidate_features"]

DIVERGENCE_GAPS_FRAMES = (1, 4)
"""Times from the query at which a candidate's distance from the point's own chain is sampled."""


def compute_candidate_features(candidates: Candidates, video: np.ndarray) -> torch.Tensor:
    """Compute the (N, T, K, F) float32 features of candidates in a (T, h, w, 3) uint8 video."""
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
