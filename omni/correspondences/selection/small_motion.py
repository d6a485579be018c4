"""Choose between candidates that are closer together than the selection network can resolve.

The network tells surfaces apart. Within a pixel, all candidates look alike to it, and it prefers
the one without noise: the static scene. That is right for a point at rest, but it erases creep,
growth and vibration. The query's patch, compared over the whole track, does resolve the difference.

Shapes: N points, T frames, P samples of a patch. Positions are in processing pixels.
"""

import numpy as np

from omni.correspondences.interface import OWN, Selection
from omni.correspondences.selection.candidates import RELIABLE, Candidates
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import length, pixel_centers, tolerance_scale

__all__ = ["resolve_small_motion"]

RESOLUTION_PX = 1.5
"""Distance within which the patch decides, at a 256 px short side."""

PATCH_OFFSETS_PX = 15 / 7 * (pixel_centers((7, 7)).reshape(-1, 2) - 3.5)
"""Offsets (P, 2) of the samples. Their fractional parts are evenly spread, because interpolation
smooths noise, which would otherwise favor any position between pixels."""

MAX_ERROR_RATIO = 0.8
"""Ratio of the squared color errors below which the flow chain wins. A chain that merely follows
the noise of the images explains only a few percent of it."""

ROUNDING_VARIANCE = 1 / 6
"""Squared error, in gray levels, between two rounded samples of the same color."""


def resolve_small_motion(tracks: Selection, candidates: Candidates, video: np.ndarray) -> None:
    """Select in place each point's own flow chain, where it is close and matches clearly better.

    Args:
        tracks: Choice of the network among the candidates.
        candidates: Candidates of N points.
        video: (T, h, w, 3) uint8 frames.
    """
    chain, starts = candidates.xy[:, :, OWN], candidates.frames
    close = length(chain - tracks.xy) < RESOLUTION_PX * tolerance_scale(video.shape[1:3])
    close &= candidates.features[:, :, OWN, RELIABLE] > 0
    close[np.arange(len(starts)), starts] = False
    template = np.empty((len(starts), 1, len(PATCH_OFFSETS_PX)), np.float32)
    for t in np.unique(starts):
        template[starts == t] = _sample_patches(video[t], chain[starts == t, t, None])
    paths, errors = np.stack([chain, tracks.xy], 2), np.zeros((len(starts), 2))
    for t in np.flatnonzero(close.any(0)):
        rows = close[:, t]
        difference = _sample_patches(video[t], paths[rows, t]) - template[rows]
        errors[rows] += difference.var(-1) + ROUNDING_VARIANCE
    chosen = close & (errors[:, :1] < MAX_ERROR_RATIO * errors[:, 1:])
    tracks.xy[chosen] = chain[chosen]
    displaced = chosen & (tracks.source[..., 0] != OWN)
    tracks.source[displaced] = np.insert(tracks.source[displaced, :1], 0, OWN, axis=1)


def _sample_patches(image: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the gray levels (..., P) around positions (..., 2) in an RGB image."""
    return sample_colors(image, xy, PATCH_OFFSETS_PX) @ np.full(3, 1 / 3, np.float32)
