"""Extend a field from the key frames that it was fitted to, to all frames, without training.

Its parameters are interpolated in time, which keeps every coupling invertible. Each depth band then
gets the affine correction that the filled long tracks ask for: shake, and changes of speed.

Shapes: T frames, M tracks, F frames from one key frame to the next. Positions are in processing
pixels, and frames count from the start of the window.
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

__all__ = ["fill_field", "interpolate_field"]

MAX_TRACKS = 2000
"""Number of tracks from which the corrections between two key frames are estimated."""

RIGIDITY_PX = 45.0
"""Distance from a band's center at which one track counts as much as the prior of no distortion."""


@torch.no_grad()
def interpolate_field(field: Field, key_frames: np.ndarray) -> Field:
    """Return a field of every frame, given one of the ascending `key_frames`, which start at 0."""
    count = int(key_frames[-1]) + 1
    device = field.gain.device
    times = np.interp(np.arange(count), key_frames, np.arange(len(key_frames)))
    at = torch.from_numpy(times).float().to(device)
    bijection = copy.deepcopy(field.bijection)
    bijection.planes.motion = interpolate_rows(bijection.planes.motion, at)
    for layer in bijection.couplings:
        layer.resample(at)  # type: ignore[operator]
    full = Field(field.size, len(field.occupancy), bijection, field.volume)
    full.gain = torch.nn.Parameter(interpolate_rows(field.gain, at), requires_grad=False)
    full.occupancy = field.occupancy[:, at.round().long()].contiguous()
    return full


@torch.no_grad()
def fill_field(
    reader: FieldReader, key_frames: np.ndarray, tracks: LongTracks, graph: FlowGraph
) -> dict[str, Tensor]:
    """Return the entries of its state dict in which a field differs from `interpolate_field`.

    Args:
        reader: The fitted field of some key frames.
        key_frames: Their indices in the video.
        tracks: Long tracks in all T frames from the first of them to the last.
        graph: Flows of the whole video.
    """
    start = int(key_frames[0])
    device = reader.frames.device
    field = interpolate_field(reader.field, key_frames - start)
    keys = (key_frames - start).tolist()
    motion = field.bijection.planes.motion.cpu().clone()
    bands = field.bijection.bands
    band_of_knot = bands.limits[:, 0].cpu()
    seen = tracks.is_confident
    for k, (first, last) in enumerate(pairwise(keys)):
        rows = (seen[:, first] & seen[:, last]).nonzero()[:, 0]
        if last - first < 2 or not len(rows):
            continue
        xy = tracks.xy[rows[:: 1 + len(rows) // MAX_TRACKS], first : last + 1]
        origins = xy[:, 0].to(device)
        time = torch.full((len(xy),), k, device=device)
        depth = reader.locate(origins, time)
        times = torch.arange(first, last + 1, device=device)
        canonical = reader.to_canonical(Seeds(origins, time, depth))
        predicted = field.bijection.inverse(canonical[:, None], times)[..., :2].cpu()
        band = band_of_knot[bands.find_knot(depth).cpu()]
        for label, correction in _fit_corrections(
            predicted, xy, band, band_of_knot, field.size
        ).items():
            cells = slice(first + 1, last), band_of_knot == label, slice(6)
            affine = motion[cells].unflatten(2, (2, 3))
            change = correction[1:-1, None]
            affine = affine + change[..., :2] @ affine
            affine[..., 2] += change[..., 2]
            motion[cells] = affine.flatten(2)
    occupancy = _warp_occupancy(reader.field.occupancy.cpu(), key_frames, graph)
    return {"bijection.planes.motion": motion, "occupancy": occupancy}


def _fit_corrections(
    predicted: Tensor, tracked: Tensor, band: Tensor, bands: Tensor, size: tuple[int, int]
) -> dict[float, Tensor]:
    """Return by band the affine displacements (F, 2, 3) from paths (M, F, 2) toward tracks."""
    scale = tolerance_scale(size)
    # What the field misses at the next key frame is its own error, and no motion in between.
    miss = (predicted - tracked)[:, -1:]
    wanted = tracked - predicted + miss * torch.linspace(0, 1, tracked.shape[1])[:, None]
    trust = (1 + (miss / scale).square().sum(2)) ** -2
    prior = torch.tensor([(RIGIDITY_PX * scale) ** 2] * 2 + [1.0]).diag()

    def fit(rows: Tensor, base: Tensor) -> Tensor:
        xy = predicted[rows].transpose(0, 1)
        weight = trust[rows]
        residual = wanted[rows].transpose(0, 1) - xy @ base[..., :2].mT - base[:, None, :, 2]
        center = xy.sum(1, keepdim=True) / max(1, xy.shape[1])
        design = torch.nn.functional.pad(xy - center, (0, 1), value=1)
        for _ in range(3):
            weighted = (weight * design).mT
            solution = torch.linalg.solve(weighted @ design + prior, weighted @ residual)
            error = (residual - design @ solution) / scale
            weight = trust[rows] / (1 + error.square().sum(2, keepdim=True))
        solution[:, 2:] -= center @ solution[:, :2]
        return base + solution.mT

    # A band without tracks shakes with the camera.
    camera = fit(band >= 0, torch.zeros(tracked.shape[1], 2, 3))
    return {label: fit(band == label, camera) for label in bands.unique().tolist()}


def _warp_occupancy(occupancy: Tensor, key_frames: np.ndarray, graph: FlowGraph) -> Tensor:
    """Give each cell of each frame the samples of its place in the nearest key frame."""
    samples, _, rows, columns = occupancy.shape
    cells = OCCUPANCY_CELL_PX * pixel_centers((rows, columns)).reshape(-1, 2)
    frames = []
    for t in range(key_frames[0], key_frames[-1] + 1):
        k = int(np.abs(key_frames - t).argmin())
        y, x = graph.locate_pixels(graph.follow(t, int(key_frames[k]), cells)[0])
        frames.append(occupancy[:, k][:, y // OCCUPANCY_CELL_PX, x // OCCUPANCY_CELL_PX])
        graph.release()
    return torch.stack(frames, 1).view(samples, -1, rows, columns)
