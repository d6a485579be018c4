"""Features of candidates, from which the selection network scores them.

They are what is known of a candidate by itself: its evidence, how it looks beside the query, how
far it is from the point's own chain and from the field, and where it comes from. What the
candidates have in common the network finds. Lengths are measured at a short side of 256 pixels, so
that features do not depend on the size of the video. Their order is that of the weights of the
trained network.

Letters: N points, T frames, K candidates, F features.
"""

import numpy as np
import torch

from omni.maths import REFERENCE_SIDE, length
from omni.tracking.appearance import differences, distinctness
from omni.tracking.selection.candidates import FAR, FIELD, OWN, SOURCES, Candidates

__all__ = ["candidate_features"]

LONGEST = 80

GAPS = (1, 4)
"""Frames from the query at which the distance from the own chain is measured."""


def candidate_features(
    candidates: Candidates, video: np.ndarray, frames: np.ndarray
) -> torch.Tensor:
    """Features `(N, T, K, F)` float32 of all candidates.

    Args:
        candidates: of N points.
        video: (T, h, w, 3) uint8.
        frames: (N,) query frames.
    """
    xy, evidence, weights = candidates.xy, candidates.evidence, candidates.weights
    scale, points = np.float32(min(video.shape[1:3]) / REFERENCE_SIDE), np.arange(len(frames))
    trusted = evidence[:, :, OWN, 0]
    apart = np.minimum(length(xy - xy[:, :, [OWN]]) / scale, FAR)
    along = np.einsum("ntk,nt->nk", apart, trusted * weights) / ((trusted * weights).sum(1)[:, None] + 1)
    since = weights.cumsum(1)
    since -= since[points, frames, None]
    diverged = [
        np.maximum(*(apart[points, np.abs(since - step).argmin(1)] for step in (-gap, gap)))
        for gap in GAPS
    ]
    astray, seen = np.full_like(apart, FAR), np.full_like(trusted, 0.5)
    for k in np.flatnonzero(candidates.source == FIELD):
        astray, seen = np.minimum(length(xy - xy[:, :, [k]]) / scale, FAR), evidence[:, :, k, 1]
    looks = differences(video, xy, frames, trusted > 0.5, candidates.turn)
    looks[..., [0, 1, 3]] = np.log1p(looks[..., [0, 1, 3]])
    of_track = [
        *(np.log(np.stack([along, *diverged, np.einsum("ntk,nt->nk", astray, weights)/weights.sum(1)[:,None]], -1) + 0.1).transpose(2, 0, 1)),
        np.log1p(length(candidates.offset) / scale),
        *np.log(candidates.contrast.transpose(2, 0, 1) + 2),
        np.log1p(distinctness(video, xy[points, frames, OWN], frames))[:, None],
        *np.eye(len(SOURCES))[:, None, candidates.source],
    ]
    count, lengths = evidence.shape[-1] + looks.shape[-1], np.stack([apart, astray], -1)
    values = np.empty((*xy.shape[:3], count + 4 + len(of_track)), np.float32)
    values[..., : evidence.shape[-1]], values[..., evidence.shape[-1] : count] = evidence, looks
    values[..., count : count + 2] = np.log(lengths + 0.1)
    away = np.minimum(np.abs(since), LONGEST)
    values[..., count + 2], values[..., count + 3] = np.log1p(away)[..., None], seen[..., None]
    for column, value in enumerate(of_track, count + 4):
        values[..., column] = value[:, None]
    return torch.from_numpy(values)
