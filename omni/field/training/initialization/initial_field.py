"""Build the initial field of a window from its long tracks.

Shapes: T frames, h x w processing pixels.
"""

import numpy as np
import torch
from torch import Tensor

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.model.bijection import Bijection
from omni.field.model.field import Field
from omni.field.training.initialization.depth_maps import DepthTracks, estimate_depth_maps
from omni.field.training.initialization.distillation import distill_volume
from omni.field.training.initialization.homography import apply_homographies, to_matrices
from omni.field.training.initialization.lattice import count_batch_frames
from omni.field.training.initialization.pseudo_depth import PseudoDepth, estimate_pseudo_depth
from omni.field.training.initialization.voxelization import find_occupied_knots, voxelize_depth_maps
from omni.field.training.initialization.warm_start import warm_start
from omni.field.training.loop import CheckpointFile
from omni.geometry.coords import tolerance_scale
from omni.runtime.progress import progress_bar
from omni.runtime.seeding import PrivateGenerator
from omni.runtime.threads import chunk_slices, map_on_device

__all__ = ["initialize_field"]

MARGIN_PX = 20
"""Margin of a band's unit square around its tracks, at a 256 px short side."""

MIN_EXTENT_PX = 256
"""Smallest side of that square, which keeps the grid cells of small objects larger than the
spacing of their tracks."""

MAX_RADIUS = 1.5
"""Largest distance of that square's border from its center, relative to the frame's long side."""

RIGID_RESIDUAL_PX = 1.0
"""Deviation from a plane at which a band has unit stiffness. Bands that deviate less are stiffer,
so that they do not deform to follow the noise of their tracks."""

STIFFNESS_RANGE = (1.0, 100.0)

PLANAR_STIFFNESS = 5.0
"""Further factor on the stiffness of a band with a single knot."""


def initialize_field(
    frames: np.ndarray,
    objects: np.ndarray | None,
    tracks: LongTracks,
    config: Config,
    device: torch.device,
    checkpoint: CheckpointFile | None = None,
) -> tuple[Field, Tensor]:
    """Estimate a pseudo-depth, fit the motion to the tracks, and fuse the frames into a volume.

    Args:
        frames: (T, h, w, 3) uint8 frames of one shot.
        objects: (T, h, w) labels of the segmented objects, or None.
        tracks: At least one track through these frames.
        config: Settings of the run.
        device: Device to train on.
        checkpoint: File of the warm start.

    Returns:
        The field and the uint8 pseudo-depth (T, h, w) of every pixel, on that device.
    """
    size = frames.shape[1], frames.shape[2]
    pseudo_depth = estimate_pseudo_depth(tracks, frames, objects, config)
    bijection = _make_bijection(pseudo_depth, size, config).to(device)
    depth = torch.from_numpy(pseudo_depth.depth).to(device)
    depth = warm_start(bijection, tracks, depth, size, config, checkpoint)
    located = DepthTracks(
        tracks.xy.numpy().swapaxes(0, 1), pseudo_depth.weight, depth.cpu().numpy()
    )
    with progress_bar("initial volume", len(frames), unit="frames") as bar:
        video = torch.from_numpy(frames).to(device)
        batches = chunk_slices(len(frames), count_batch_frames(size[0] * size[1], device))
        inputs = (video, objects, bijection, located)
        parts = []
        for part in map_on_device(lambda k: estimate_depth_maps(k, *inputs), batches, device):
            parts.append(part)
            bar.update(len(part))
        depth_maps = torch.cat(parts)
        voxels = voxelize_depth_maps(bijection, video, depth_maps, located)
        field = Field(size, config.model.samples, bijection, voxels)
        field.occupancy.copy_(
            find_occupied_knots(bijection, voxels, depth_maps, len(field.occupancy))
        )
    field.to(device)
    if config.model.volume == "hash":
        field.volume = distill_volume(field, config)
    return field, depth_maps


def _make_bijection(pseudo_depth: PseudoDepth, size: tuple[int, int], config: Config) -> Bijection:
    """Create a bijection that moves each band like its plane."""
    scale = tolerance_scale(size)
    num_knots = pseudo_depth.knots[-1].stop
    with PrivateGenerator(config.seed):
        bijection = Bijection(len(pseudo_depth.weight), num_knots, config.model)
    bands = bijection.bands
    planes = bijection.planes
    radius = MAX_RADIUS * max(size) / scale
    corners = (np.array([(0, 0), (1, 0), (0, 1), (1, 1)]) * size[::-1] / scale).T
    for group, knots in zip(pseudo_depth.groups, pseudo_depth.knots, strict=True):
        best = pseudo_depth.weight[:, group.members].argmax(0)
        points = np.percentile(group.points[best, :, np.arange(len(best))], (0.5, 99.5), axis=0)
        if knots.stop == num_knots:  # every ray ends in this band
            to_plane = np.linalg.inv(to_matrices(group.motion))
            points = np.vstack([points, *apply_homographies(to_plane, corners).mT])
        low, high = np.clip([points.min(0), points.max(0)], -radius, radius)
        extent = np.maximum(high - low + 2 * MARGIN_PX, MIN_EXTENT_PX)
        to_pixels = [1, 1, scale, 1, 1, scale, 1 / scale, 1 / scale]
        planes.motion[:, knots] = torch.from_numpy(group.motion * to_pixels).float()[:, None]
        planes.boxes[knots,] = scale * torch.tensor([*(low + high - extent) / 2, *extent]).float()
        bands.limits[knots,] = torch.tensor([knots[0], knots[-1]]).float()
        bands.labels[knots,] = group.label
        factor = PLANAR_STIFFNESS if len(knots) == 1 else 1
        stiffness = (RIGID_RESIDUAL_PX / (group.residual + 1e-3)) ** 2
        bands.stiffness[knots,] = float(np.clip(stiffness, *STIFFNESS_RANGE)) * factor
    return bijection
