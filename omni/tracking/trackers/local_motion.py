"""The motion of the surface around each long track, from the field or else from nearby tracks.

A Jacobian describes how the surface has rotated and stretched since the track's starting frame.

Shapes: L long tracks, T frames of a window, K neighbors. Jacobians are stored row by row along the
first axis. Positions are in processing pixels. `_PX` constants apply at a 256 px short side.
"""

from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch
from scipy.spatial import cKDTree
from torch import Tensor

from omni.correspondences.interface import CONFIDENCE_RADIUS_PX
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.seeding import describe_motion
from omni.correspondences.sources import Trait, has_trait
from omni.field.reader import FieldReader, Seeds
from omni.geometry.coords import tolerance_scale
from omni.geometry.gaps import bridge_gaps
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.kernels import as_input, kernel

__all__ = [
    "MIN_SEEN_CONFIDENCE",
    "Attachment",
    "attach_to_field",
    "estimate_jacobians",
    "replace_degenerate",
]

JACOBIAN_STEP_PX = 4.0
"""Half-width of the central differences of the field."""

NUM_DEPTH_FRAMES = 8
"""Number of frames in which the depth of a long track is matched with the field's motion."""

CONFIDENCE_FLOOR = 0.02
"""Added to the weights of these frames, so that a track that none of them shows has a depth."""

MIN_SEEN_CONFIDENCE = 0.25
"""Confidence above which a track may be seen in a frame, and is more than a guess."""

MAX_MISFIT = 0.2
"""Fraction of a track's sightings and matches that a field which fits it may miss."""

MAX_POINTS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of points that the field maps at once, by device type."""

NUM_NEIGHBORS = 11
"""Number of tracks whose offsets from a track show its rotation and scale."""

NEIGHBOR_SPACING_PX = 4.0
"""Spacing to which these tracks are thinned out. On a small object, the nearest ones are closer to
each other than their errors, and show no rotation."""

TOLERANCE_PX = 1.0
"""Residual that a close neighbor on the same surface may have."""

TOLERANCE_FRACTION = 0.1
"""Fraction of a neighbor's distance that is added to `TOLERANCE_PX`."""

RIDGE_PX2 = 16.0
"""Sum of squared offsets that pulls the rotation and scale toward the identity."""

MAX_ANISOTROPY = 4.0
"""Largest sum of the ratio of a Jacobian's singular values and its reciprocal."""


class Attachment(NamedTuple):
    """Long tracks on the surfaces of the field.

    Attributes:
        tracks: The tracks. Those that the field fits move with it where they are lost.
        jacobians: (4, L, T) Jacobians of their surfaces, on the device of the field.
        is_missed: (L,) mask of the tracks that the field has failed to fit, as on a fast limb.
    """

    tracks: LongTracks
    jacobians: Tensor
    is_missed: Tensor


def estimate_jacobians(tracks: LongTracks, size: tuple[int, int]) -> Tensor:
    """Fit a rotation and scale (4, L, T) to each track's neighbors, in frames of `size` (h, w).

    Tracks with too few confident neighbors get the identity.
    """
    xy = tracks.xy.numpy() / np.float32(tolerance_scale(size))
    starts = tracks.starts.numpy()
    x, y = (as_input(xy[..., axis], np.float32) for axis in range(2))
    confidence = as_input(tracks.confidence.numpy(), np.float32)

    entries = np.zeros((4, *x.shape), np.float32)
    entries[::3] = 1
    for t in np.unique(starts).tolist():
        seen = np.flatnonzero(confidence[:, t] > 0.5)
        cells = np.floor(xy[seen, t] / NEIGHBOR_SPACING_PX).astype(np.int64)
        _, one_per_cell = np.unique((cells[:, 0] << 32) + cells[:, 1], return_index=True)
        candidates = seen[one_per_cell]
        if len(candidates) <= NUM_NEIGHBORS:
            continue
        rows = seen[starts[seen] == t]
        features = describe_motion(xy, t)
        ranks = range(2, NUM_NEIGHBORS + 2)  # the nearest is the track itself, or too close to it
        _, nearest = cKDTree(features[candidates]).query(features[rows], ranks)
        _fit_similarity(x, y, confidence, rows, candidates[nearest], t, entries)
    return replace_degenerate(torch.from_numpy(entries))


@torch.no_grad()
def attach_to_field(tracks: LongTracks, reader: FieldReader) -> Attachment:
    """Attach each track to the surface of the field that moves most like it.

    Where that surface fails to follow the track, the Jacobian comes from the nearby tracks. So it
    does on a plain, static surface, which the field distorts to render its shadows.
    """
    device = reader.frames.device
    xy = tracks.xy.to(device)
    starts = tracks.starts.to(device)
    origins = xy[torch.arange(len(xy), device=device), starts]
    depth = _match_depth(reader, xy, tracks.confidence.to(device), origins, starts)

    # Four points around each track move with the field, to positions (4, L, T, 2).
    step = JACOBIAN_STEP_PX * tolerance_scale(reader.field.size)
    stencil = step * torch.tensor([[1.0, 0], [0, 1], [-1, 0], [0, -1]], device=device)[:, None]
    canonical = reader.to_canonical(Seeds(origins + stencil, starts, depth))
    frames = torch.arange(reader.field.num_frames, device=device)
    batch_size = max(1, MAX_POINTS[device.type] // (len(stencil) * len(xy)))
    batches = frames[:, None, None].split(batch_size)
    moved = torch.cat([reader.field.bijection.inverse(canonical, t)[..., :2] for t in batches])
    moved = moved.movedim(0, 2).contiguous()

    ahead, behind = moved.split(2)
    jacobians = (ahead - behind).movedim(3, 0).flatten(0, 1) / (2 * step)
    surface_xy = moved.mean(0).cpu()
    size = reader.field.size
    is_far = (surface_xy - tracks.xy).norm(dim=-1) > CONFIDENCE_RADIUS_PX * tolerance_scale(size)
    is_missed = _find_missed(tracks, is_far)

    is_stationary = has_trait(tracks.source, Trait.STATIONARY)
    is_unfitted = (is_far | is_missed[:, None] | is_stationary).to(device)
    jacobians = torch.where(is_unfitted, estimate_jacobians(tracks, size).to(device), jacobians)
    filled = _fill_gaps(tracks, surface_xy, is_missed)
    return Attachment(filled, replace_degenerate(jacobians), is_missed)


def replace_degenerate(jacobian: Tensor) -> Tensor:
    """Replace the Jacobians (4, N, M) that collapse or mirror a surface, as no real motion does."""
    a, b, c, d = jacobian
    identity = jacobian.new_tensor([1, 0, 0, 1])[:, None, None]
    determinant = a * d - b * c
    is_regular = jacobian.square().sum(0) < MAX_ANISOTROPY * determinant
    return torch.where(is_regular, jacobian, identity)


@kernel
def _fit_similarity(
    x: np.ndarray,
    y: np.ndarray,
    confidence: np.ndarray,
    rows: np.ndarray,
    neighbors: np.ndarray,
    start: int,
    jacobians: np.ndarray,
) -> None:
    """Fit the rotation and scale that map the initial offsets of neighbors to each frame.

    The median of the neighbors' own factors selects the inliers of a least-squares fit.

    Args:
        x: (L, T) positions of all tracks.
        y: (L, T) likewise.
        confidence: (L, T) their confidences.
        rows: (N,) tracks that start in one frame.
        neighbors: (N, K) rows of their neighbors.
        start: That frame.
        jacobians: (4, L, T) result, of which these rows are set.
    """
    count, length = neighbors.shape[1], x.shape[1]
    products = np.empty((2, count, length), np.float32)
    factors = np.empty((2, count, length), np.float32)
    sums = np.empty((3, length), np.float32)
    small, one, ridge = np.float32(1e-3), np.float32(1), np.float32(RIDGE_PX2)
    for n, row in enumerate(rows):
        for k, other in enumerate(neighbors[n]):
            u, v = x[other, start] - x[row, start], y[other, start] - y[row, start]
            inverse = one / (u * u + v * v + small)
            for t in range(length):
                dx, dy = x[other, t] - x[row, t], y[other, t] - y[row, t]
                products[0, k, t] = dx * u + dy * v
                products[1, k, t] = dy * u - dx * v
            for t in range(length):
                factors[0, k, t] = (products[0, k, t] + small) * inverse
                factors[1, k, t] = products[1, k, t] * inverse

        # A bubble sort of the upper half has no branches, so it handles many frames at once.
        for part in range(2):
            for last in range(count - 1, count // 2 - 1, -1):
                for k in range(last):
                    low, high = factors[part, k], factors[part, k + 1]
                    for t in range(length):
                        low[t], high[t] = min(low[t], high[t]), max(low[t], high[t])
        real, imaginary = factors[0, count // 2], factors[1, count // 2]

        sums[:] = 0
        for k, other in enumerate(neighbors[n]):
            u, v = x[other, start] - x[row, start], y[other, start] - y[row, start]
            squared = u * u + v * v
            inverse = np.float32((TOLERANCE_PX + TOLERANCE_FRACTION * np.sqrt(squared)) ** -2)
            for t in range(length):
                dx = x[other, t] - x[row, t] - (real[t] * u - imaginary[t] * v)
                dy = y[other, t] - y[row, t] - (real[t] * v + imaginary[t] * u)
                misfit = one + (dx * dx + dy * dy) * inverse
                weight = confidence[other, t] / (misfit * misfit)
                sums[0, t] += weight * products[0, k, t]
                sums[1, t] += weight * products[1, k, t]
                sums[2, t] += weight * squared
        for t in range(length):
            cosine = (sums[0, t] + ridge) / (sums[2, t] + ridge)
            sine = sums[1, t] / (sums[2, t] + ridge)
            jacobians[0, row, t] = jacobians[3, row, t] = cosine
            jacobians[1, row, t], jacobians[2, row, t] = -sine, sine


def _find_missed(tracks: LongTracks, is_far: Tensor) -> Tensor:
    """Return a mask (L,) of the tracks that are often found far (L, T) from their surfaces."""
    weight = tracks.confidence * (tracks.is_confident | has_trait(tracks.source, Trait.MATCHED))
    return (weight * is_far).sum(1) > MAX_MISFIT * weight.sum(1)


def _fill_gaps(tracks: LongTracks, surface_xy: Tensor, is_missed: Tensor) -> LongTracks:
    """Move lost chains and guessed matches with their surfaces (L, T, 2), unless missed (L,).

    The paths are shifted in place, so that they meet the tracks at both ends of each gap.
    """
    keep = tracks.is_confident | ~has_trait(tracks.source, Trait.CHAINED)
    keep &= (tracks.confidence > MIN_SEEN_CONFIDENCE) | ~has_trait(tracks.source, Trait.MATCHED)
    keep |= ~tracks.is_confident.any(1, keepdim=True)  # the surface of such a track is unknown
    keep |= is_missed[:, None]

    surface_xy += torch.from_numpy(bridge_gaps((tracks.xy - surface_xy).numpy(), keep.numpy()))
    xy = torch.where(keep[..., None] | ~surface_xy.isfinite(), tracks.xy, surface_xy)
    return replace(tracks, xy=xy)


def _match_depth(
    reader: FieldReader, xy: Tensor, confidence: Tensor, origins: Tensor, starts: Tensor
) -> Tensor:
    """Return the depth knot (L,) at which the field moves most like each long track (L, T, 2)."""
    frames = torch.from_numpy(evenly_spaced_indices(xy.shape[1], NUM_DEPTH_FRAMES)).to(xy.device)
    scale = tolerance_scale(reader.field.size)
    knots = torch.arange(len(reader.field.bijection.bands), device=xy.device).float()
    target = xy[:, frames]
    weight = confidence[:, frames] + CONFIDENCE_FLOOR

    errors = []
    batch_size = max(1, MAX_POINTS[xy.device.type] // weight.numel())
    for depths in knots[:, None, None].split(batch_size):
        points = origins[:, None].expand(len(depths), -1, -1, -1)
        moved = reader.move(Seeds(points, starts[:, None], depths), frames)[..., :2]
        distance = (moved - target).norm(dim=-1) / scale
        errors.append((weight * distance.log1p()).sum(2))
    return torch.cat(errors).nan_to_num(torch.inf).min(0).indices.float()
