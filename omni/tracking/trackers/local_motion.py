"""The motion of the surface around each long track, from the field or else from nearby tracks.

Its Jacobians tell how the surface turns and stretches, from the frame in which the track starts.

Shapes: L long tracks, T frames of a window, K neighbors. Jacobians are stored row by row along the
first axis. Positions are in processing pixels. `_PX` constants apply at a 256 px short side.
"""

from dataclasses import replace

import numpy as np
import torch
from scipy.spatial import cKDTree
from torch import Tensor

from omni.correspondences.interface import CUTOUT, OWN
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.seeding import describe_motion
from omni.field.reader import FieldReader, Seeds
from omni.geometry.coords import as_complex, tolerance_scale
from omni.geometry.gaps import bridge_gaps
from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["attach_to_field", "estimate_jacobians", "replace_degenerate"]

JACOBIAN_STEP_PX = 4.0
"""Half-width of the central differences of the field."""

NUM_DEPTH_FRAMES = 8
"""Number of frames in which the depth of a long track is matched with the field's motion."""

MAX_POINTS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of points that the field maps at once, by device type."""

NUM_NEIGHBORS = 11
"""Number of tracks whose offsets from a track show its rotation and scale."""

TOLERANCE_PX, TOLERANCE_FRACTION = 1.0, 0.1
"""Residual of a neighbor on the same surface: a length, plus a fraction of its distance."""

RIDGE_PX2 = 16.0
"""Sum of squared offsets that pulls the rotation and scale toward the identity."""

MAX_ANISOTROPY = 4.0
"""Largest sum of the ratio of a Jacobian's singular values and its reciprocal."""


def estimate_jacobians(tracks: LongTracks, size: tuple[int, int]) -> Tensor:
    """Fit a rotation and scale (4, L, T) to each track's neighbors, in frames of `size` (h, w).

    The median of the neighbors' own factors selects the inliers of a least-squares fit.
    """
    xy = tracks.xy.numpy() / np.float32(tolerance_scale(size))
    starts = tracks.starts.numpy()
    paths = as_complex(xy)
    confidence = tracks.confidence.numpy()
    factor = np.ones_like(paths)
    for t in np.unique(starts).tolist():
        seen = np.flatnonzero(confidence[:, t] > 0.5)
        if len(seen) <= NUM_NEIGHBORS:
            continue
        rows = seen[starts[seen] == t]
        features = describe_motion(xy, t)
        _, nearest = cKDTree(features[seen]).query(features[rows], range(2, NUM_NEIGHBORS + 2))
        neighbors = seen[nearest]
        offset = paths[neighbors] - paths[rows, None]
        start = offset[..., t, None]
        products = offset * start.conj()
        energy = np.abs(start) ** 2
        ratio = (products + 1e-3) / (energy + 1e-3)
        real, imaginary = np.sort([ratio.real, ratio.imag], 2)[:, :, NUM_NEIGHBORS // 2]
        median = real + 1j * imaginary
        residual = np.abs(offset - median[:, None] * start)
        tolerance = TOLERANCE_PX + TOLERANCE_FRACTION * np.abs(start)
        weight = confidence[neighbors] / (1 + (residual / tolerance) ** 2) ** 2
        factor[rows] = ((weight * products).sum(1) + RIDGE_PX2) / (
            (weight * energy).sum(1) + RIDGE_PX2
        )
    entries = np.stack([factor.real, -factor.imag, factor.imag, factor.real])
    return replace_degenerate(torch.from_numpy(entries))


@torch.no_grad()
def attach_to_field(tracks: LongTracks, reader: FieldReader) -> tuple[LongTracks, Tensor]:
    """Attach each track to the surface of the field that moves most like it.

    Returns:
        The tracks, whose flow chains move with that surface where they are not confident, and its
        Jacobians (4, L, T) on the device of the field.
    """
    step = JACOBIAN_STEP_PX * tolerance_scale(reader.field.size)
    device = reader.frames.device
    xy, confidence, starts = (v.to(device) for v in (tracks.xy, tracks.confidence, tracks.starts))
    origins = xy[torch.arange(len(xy), device=device), starts]
    depth = _match_depth(reader, xy, confidence, origins, starts)
    stencil = step * torch.tensor([[1.0, 0], [0, 1], [-1, 0], [0, -1]], device=device)[:, None]
    canonical = reader.to_canonical(Seeds(origins + stencil, starts, depth))
    frames = torch.arange(reader.field.num_frames, device=device)
    batches = frames[:, None, None].split(max(1, MAX_POINTS[device.type] // (4 * len(xy))))
    moved = (
        torch.cat([reader.field.bijection.inverse(canonical, t)[..., :2] for t in batches])
        .movedim(0, 2)
        .contiguous()
    )
    jacobians = (moved[:2] - moved[2:]).movedim(3, 0).flatten(0, 1) / (2 * step)

    known = tracks.is_confident | ((tracks.source != OWN) & (tracks.source != CUTOUT))
    known |= ~tracks.is_confident.any(1, keepdim=True)  # its surface is unknown
    path = moved.mean(0).cpu()
    path += torch.from_numpy(bridge_gaps((tracks.xy - path).numpy(), known.numpy()))
    filled = tracks.xy.where(known[..., None] | ~path.isfinite(), path)
    return replace(tracks, xy=filled), replace_degenerate(jacobians)


def replace_degenerate(jacobian: Tensor) -> Tensor:
    """Replace the Jacobians (4, N, M) that collapse or mirror a surface, as no real motion does."""
    a, b, c, d = jacobian
    identity = jacobian.new_tensor([1, 0, 0, 1])[:, None, None]
    return torch.where(
        jacobian.square().sum(0) < MAX_ANISOTROPY * (a * d - b * c), jacobian, identity
    )


def _match_depth(
    reader: FieldReader, xy: Tensor, confidence: Tensor, origins: Tensor, starts: Tensor
) -> Tensor:
    """Return the knot (L,) at which the field moves most like each long track (L, T, 2)."""
    frames = torch.from_numpy(evenly_spaced_indices(xy.shape[1], NUM_DEPTH_FRAMES)).to(xy.device)
    scale = tolerance_scale(reader.field.size)
    knots = torch.arange(len(reader.field.bijection.bands), device=xy.device).float()
    target = xy[:, frames]
    weight = confidence[:, frames] + 0.02
    errors = []
    for knot in knots[:, None, None].split(max(1, MAX_POINTS[xy.device.type] // weight.numel())):
        points = origins[:, None].expand(len(knot), -1, -1, -1)
        moved = reader.move(Seeds(points, starts[:, None], knot), frames)[..., :2]
        errors.append((weight * ((moved - target).norm(dim=-1) / scale).log1p()).sum(2))
    return torch.cat(errors).nan_to_num(torch.inf).min(0).indices.float()
