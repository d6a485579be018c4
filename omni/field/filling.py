"""Extend a field from the key frames that it was fitted to, to all frames, without training.

Its parameters are interpolated in time, which keeps every coupling invertible. Each depth band then
gets an affine correction toward the long tracks, which exist in every frame. It restores the motion
that interpolation misses: camera shake, and changes of speed.

Shapes: T frames, K depth knots, S samples per ray, M tracks, F frames from one key frame to the
next. Positions are in processing pixels, and frames count from the start of the window.
"""

import copy
from itertools import pairwise

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.long_tracks import LongTracks
from omni.field.model.field import OCCUPANCY_CELL_PX, Field
from omni.field.reader import FieldReader, Seeds
from omni.geometry.coords import pixel_centers, tolerance_scale
from omni.geometry.splines import interpolate_rows

__all__ = ["FILLED_BUFFERS", "fill_field", "interpolate_field"]

FILLED_BUFFERS = "bijection.planes.motion", "occupancy"
"""Entries of the state dict in which the results of `fill_field` and `interpolate_field` differ."""

MAX_TRACKS = 2000
"""Number of tracks from which the corrections between two key frames are estimated."""

RIGIDITY_PX = 45.0
"""Distance from a band's center at which one track counts as much as the prior of no distortion."""

NUM_ROBUST_ITERATIONS = 3
"""Number of iterations of reweighted least squares that fit a correction."""


@torch.no_grad()
def interpolate_field(field: Field, key_frames: np.ndarray) -> Field:
    """Interpolate a field of key frames in time, giving a field of every frame.

    Args:
        field: Field with one frame per key frame. The result shares its canonical volume.
        key_frames: Ascending indices of the key frames, starting at 0.
    """
    num_frames = int(key_frames[-1]) + 1
    key_indices = np.interp(np.arange(num_frames), key_frames, np.arange(len(key_frames)))
    times = torch.from_numpy(key_indices).float().to(field.gain.device)

    bijection = copy.deepcopy(field.bijection)
    bijection.planes.motion = interpolate_rows(bijection.planes.motion, times)
    for layer in bijection.couplings:
        layer.resample(times)  # type: ignore[operator]

    full = Field(field.size, len(field.occupancy), bijection, field.volume)
    full.gain = torch.nn.Parameter(interpolate_rows(field.gain, times), requires_grad=False)
    full.occupancy = field.occupancy[:, times.round().long()].contiguous()
    return full


@torch.no_grad()
def fill_field(
    reader: FieldReader, key_frames: np.ndarray, tracks: LongTracks, graph: FlowGraph
) -> Field:
    """Estimate the motion of the bands and the occupancy grid between the key frames of a field.

    Args:
        reader: Fitted field of the key frames of a window.
        key_frames: Indices of the key frames in the video.
        tracks: Long tracks in all T frames from the first key frame to the last.
        graph: Flows of the whole video.

    Returns:
        The field of all T frames.
    """
    local_keys = key_frames - int(key_frames[0])
    field = interpolate_field(reader.field, local_keys)
    motion = field.bijection.planes.motion.cpu().clone()
    bands = field.bijection.bands
    band_of_knot = bands.limits[:, 0].cpu()  # a band is identified by its first knot
    device = reader.frames.device
    confident = tracks.is_confident

    for key_index, (first, last) in enumerate(pairwise(local_keys.tolist())):
        rows = (confident[:, first] & confident[:, last]).nonzero()[:, 0]
        if last - first < 2 or not len(rows):
            continue
        stride = 1 + len(rows) // MAX_TRACKS
        tracked = tracks.xy[rows[::stride], first : last + 1]

        # The fitted field counts time in key frames, and the interpolated field in frames.
        origins = tracked[:, 0].to(device)
        key_time = torch.full((len(tracked),), key_index, device=device)
        depth = reader.locate(origins, key_time)
        canonical = reader.to_canonical(Seeds(origins, key_time, depth))
        frames = torch.arange(first, last + 1, device=device)
        predicted = field.bijection.inverse(canonical[:, None], frames)[..., :2].cpu()

        band_of_track = band_of_knot[bands.find_knot(depth).cpu()]
        corrections = _fit_corrections(predicted, tracked, band_of_track, band_of_knot, field.size)
        for band, correction in corrections.items():
            # The key frames at both ends keep their fitted motion.
            _apply_correction(motion[first + 1 : last], band_of_knot == band, correction[1:-1])

    occupancy = _warp_occupancy(reader.field.occupancy.cpu(), key_frames, graph)
    field.load_state_dict(dict(zip(FILLED_BUFFERS, (motion, occupancy), strict=True)), strict=False)
    return field


def _fit_corrections(
    predicted: Tensor,
    tracked: Tensor,
    band_of_track: Tensor,
    band_of_knot: Tensor,
    size: tuple[int, int],
) -> dict[float, Tensor]:
    """Fit the affine displacements that move the field's paths toward the long tracks.

    Args:
        predicted: (M, F, 2) paths in the interpolated field.
        tracked: (M, F, 2) long tracks, which start at the same positions.
        band_of_track: (M,) band that each track lies in.
        band_of_knot: (K,) band that each knot belongs to.
        size: Processing size (h, w).

    Returns:
        The displacements (F, 2, 3) of each band.
    """
    scale = tolerance_scale(size)
    num_frames = tracked.shape[1]

    # A residual at the next key frame is an error of the field, not motion between the key frames.
    end_residual = (predicted - tracked)[:, -1:]
    displacement = tracked - predicted + end_residual * torch.linspace(0, 1, num_frames)[:, None]
    confidence = (1 + (end_residual / scale).square().sum(2)) ** -2

    rigidity = (RIGIDITY_PX * scale) ** 2
    prior = torch.tensor([rigidity, rigidity, 1.0]).diag()

    def fit(rows: Tensor, base: Tensor) -> Tensor:
        """Fit the tracks of a mask (M,), with a prior toward the displacements `base` (F, 2, 3)."""
        xy = predicted[rows].transpose(0, 1)
        base_linear = base[..., :2]
        base_shift = base[:, None, :, 2]
        residual = displacement[rows].transpose(0, 1) - xy @ base_linear.mT - base_shift
        center = xy.sum(1, keepdim=True) / max(1, xy.shape[1])
        design = torch.nn.functional.pad(xy - center, (0, 1), value=1)

        weight = confidence[rows]
        for _ in range(NUM_ROBUST_ITERATIONS):
            weighted = (weight * design).mT
            solution = torch.linalg.solve(weighted @ design + prior, weighted @ residual)
            error = (residual - design @ solution) / scale
            weight = confidence[rows] / (1 + error.square().sum(2, keepdim=True))

        solution[:, 2:] -= center @ solution[:, :2]  # the shift was relative to the center
        return base + solution.mT

    # A band without tracks shakes with the camera.
    all_tracks = band_of_track >= 0
    camera = fit(all_tracks, base=torch.zeros(num_frames, 2, 3))
    return {band: fit(band_of_track == band, camera) for band in band_of_knot.unique().tolist()}


def _apply_correction(motion: Tensor, knots: Tensor, correction: Tensor) -> None:
    """Compose homographies with affine displacements, in place.

    Args:
        motion: (F, K, 8) part of `PlaneCoupling.motion`. The first six values are an affine matrix.
        knots: (K,) mask of the knots to correct.
        correction: (F, 2, 3) displacement in each frame.
    """
    linear = correction[:, None, :, :2]
    shift = correction[:, None, :, 2]
    affine = motion[:, knots, :6].unflatten(2, (2, 3))
    affine = affine + linear @ affine
    affine[..., 2] += shift
    motion[:, knots, :6] = affine.flatten(2)


def _warp_occupancy(occupancy: Tensor, key_frames: np.ndarray, graph: FlowGraph) -> Tensor:
    """Warp the occupancy of the nearest key frame to each frame, giving (S, T, rows, columns)."""
    samples, _, rows, columns = occupancy.shape
    centers = OCCUPANCY_CELL_PX * pixel_centers((rows, columns)).reshape(-1, 2)

    warped = []
    for frame in range(key_frames[0], key_frames[-1] + 1):
        nearest = int(np.abs(key_frames - frame).argmin())
        key_xy, _ = graph.follow(frame, int(key_frames[nearest]), centers)
        y, x = graph.locate_pixels(key_xy)
        warped.append(occupancy[:, nearest][:, y // OCCUPANCY_CELL_PX, x // OCCUPANCY_CELL_PX])
        graph.release()
    return torch.stack(warped, 1).view(samples, -1, rows, columns)
