"""Features of candidates, from which the selection network scores them.

They are what is known of a candidate by itself: its evidence, how it looks beside the query, how
far it is from the point's own chain and from the field, and where it comes from. What the
candidates have in common the network finds. Lengths are measured at a short side of 256 pixels, so
that features do not depend on the size of the video. Time is measured in the weights of the frames,
so that they do not depend on its length, either. Their order is that of the trained network.

Letters: N points, T frames, K candidates, F features.
"""

import numpy as np
import torch

from omni.geometry.coords import length
from omni.geometry.frame_weights import weighted_time_offsets
from omni.tracking.appearance import differences, distinctness
from omni.tracking.selection.candidates import FAR, FIELD, OWN, SOURCES, Candidates

__all__ = ["candidate_features"]

GAPS = (1, 4)
"""Frames from the query at which the distance from the own chain is measured."""


def candidate_features(candidates: Candidates, video: np.ndarray) -> torch.Tensor:
    """Features `(N, T, K, F)` float32 of all candidates of N points; video (T, h, w, 3) uint8."""
    xy, evidence, weights = candidates.xy, candidates.evidence, candidates.weights
    frames, scale, points = candidates.frames, np.float32(candidates.scale), np.arange(len(xy))
    trusted = evidence[:, :, OWN, 0]
    apart = np.minimum(length(xy - xy[:, :, [OWN]]) / scale, FAR)
    known, share = trusted * weights, weights / weights.sum(1, keepdims=True)
    along = np.einsum("ntk,nt->nk", apart, known) / (known.sum(1)[:, None] + 1)
    since = weighted_time_offsets(weights, frames)
    counted = np.where(weights > 0, since, np.inf)
    diverged = [
        np.maximum(*(apart[points, np.abs(counted - step).argmin(1)] for step in (-gap, gap)))
        for gap in GAPS
    ]
    astray, seen = np.full_like(apart, FAR), np.full_like(trusted, 0.5)
    for k in np.flatnonzero(candidates.source == FIELD):
        astray, seen = np.minimum(length(xy - xy[:, :, [k]]) / scale, FAR), evidence[:, :, k, 1]
    looks = differences(video, xy, frames, trusted > 0.5, candidates.turn)
    looks[..., [0, 1, 3]] = np.log1p(looks[..., [0, 1, 3]])
    of_track = [
        *np.log(np.stack([along, *diverged, np.einsum("ntk,nt->nk", astray, share)]) + 0.1),
        np.log1p(length(candidates.offset) / scale),
        *np.log(candidates.contrast.transpose(2, 0, 1) + 2),
        np.log1p(distinctness(video, xy[points, frames, OWN], frames))[:, None],
        *np.eye(len(SOURCES))[:, None, candidates.source],
    ]
    of_frame = [
        *np.moveaxis(np.concatenate([evidence, looks], -1), -1, 0),
        *np.log(np.stack([apart, astray]) + 0.1),
        *np.stack([np.log1p(np.abs(since)), seen])[..., None],
    ]
    values = np.broadcast_arrays(*of_frame, *(value[:, None] for value in of_track))
    return torch.from_numpy(np.stack(values, dtype=np.float32)).movedim(0, -1).contiguous()
