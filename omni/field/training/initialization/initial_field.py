"""Build the initial field of a window from its long tracks.

Shapes: T frames, h x w processing pixels.
"""

import numpy as np
import torch
from torch import Tensor
from tqdm import tqdm

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.model.bijection import Bijection
from omni.field.model.field import Field
from omni.field.training.initialization.depth_maps import DepthTracks, estimate_depth_maps
from omni.field.training.initialization.distillation import distill_volume
from omni.field.training.initialization.grouping import MotionGroup
from omni.field.training.initialization.homography import apply_homographies, to_matrices
from omni.field.training.initialization.lattice import count_batch_frames
from omni.field.training.initialization.pseudo_depth import PseudoDepth, estimate_pseudo_depth
from omni.field.training.initialization.voxelization import (
    EXTENT_PERCENTILES,
    find_occupied_knots,
    voxelize_depth_maps,
)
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
"""Smallest side of a band's square, which keeps the grid cells of small objects larger than the
spacing of their tracks."""

MAX_RADIUS = 1.5
"""Largest distance of a square's border from its center, relative to the frame's long side."""

RIGID_RESIDUAL_PX = 1.0
"""Deviation from a plane at which a band has unit stiffness. Bands that deviate less are stiffer,
so that they do not deform to follow the noise of their tracks."""

STIFFNESS_RANGE = (1.0, 100.0)
"""Bounds on the stiffness of a band, which is its weight in the smoothness loss."""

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
    """Estimate a pseudo-depth, fit the motion to the tracks, and voxelize the frames.

    Args:
        frames: (T, h, w, 3) uint8 frames of one shot.
        objects: (T, h, w) labels of the segmented objects, or None.
        tracks: At least one track through these frames.
        config: Settings of the run.
        device: Device to train on.
        checkpoint: File of the warm start; see `TrainingLoop.run` for the errors.

    Returns:
        The field and the uint8 pseudo-depth (T, h, w) of every pixel, on that device.
    """
    size = frames.shape[1], frames.shape[2]
    pseudo_depth = estimate_pseudo_depth(tracks, frames, objects, config)
    bijection = _make_bijection(pseudo_depth, size, config).to(device)

    depth = torch.from_numpy(pseudo_depth.depth).to(device)
    depth = warm_start(bijection, tracks, depth, size, config, checkpoint)
    depth_tracks = DepthTracks(
        xy=tracks.xy.numpy().swapaxes(0, 1), weight=pseudo_depth.weight, depth=depth.cpu().numpy()
    )

    with progress_bar("initial volume", len(frames), unit="frames") as bar:
        video = torch.from_numpy(frames).to(device)
        depth_maps = _estimate_all_depth_maps(video, objects, bijection, depth_tracks, bar)
        voxels = voxelize_depth_maps(bijection, video, depth_maps, depth_tracks)
        field = Field(size, config.model.samples, bijection, voxels)
        knots = find_occupied_knots(bijection, voxels, depth_maps, field.occupancy.shape)
        field.occupancy.copy_(knots)
    field.to(device)

    if config.model.volume == "hash":
        field.volume = distill_volume(field, config)
    return field, depth_maps


def _estimate_all_depth_maps(
    video: Tensor, objects: np.ndarray | None, bijection: Bijection, tracks: DepthTracks, bar: tqdm
) -> Tensor:
    """Run `estimate_depth_maps` on batches of frames, and return the knots (T, h, w)."""

    def estimate(batch: slice) -> Tensor:
        return estimate_depth_maps(batch, video, objects, bijection, tracks)

    num_frames, height, width, _ = video.shape
    batches = chunk_slices(num_frames, count_batch_frames(height * width, video.device))
    parts = []
    for part in map_on_device(estimate, batches, video.device):
        parts.append(part)
        bar.update(len(part))
    return torch.cat(parts)


def _make_bijection(pseudo_depth: PseudoDepth, size: tuple[int, int], config: Config) -> Bijection:
    """Create a bijection that moves each band like its plane."""
    num_frames = len(pseudo_depth.weight)
    num_knots = pseudo_depth.knots[-1].stop
    with PrivateGenerator(config.seed):
        bijection = Bijection(num_frames, num_knots, config.model)

    # The groups were fitted at a 256 px short side. Of a homography's parameters, the translation
    # is a length and the perspective is an inverse length.
    scale = tolerance_scale(size)
    to_pixels = [1, 1, scale, 1, 1, scale, 1 / scale, 1 / scale]

    for group, knots in zip(pseudo_depth.groups, pseudo_depth.knots, strict=True):
        band = slice(knots.start, knots.stop)
        motion = torch.from_numpy(group.motion * to_pixels).float()
        box = _find_plane_box(group, pseudo_depth.weight, size, is_last=knots.stop == num_knots)
        bijection.planes.motion[:, band] = motion[:, None]
        bijection.planes.boxes[band] = scale * box
        bijection.bands.limits[band] = torch.tensor([knots[0], knots[-1]]).float()
        bijection.bands.labels[band] = group.label
        bijection.bands.stiffness[band] = _choose_stiffness(group, is_planar=len(knots) == 1)
    return bijection


def _find_plane_box(
    group: MotionGroup, weight: np.ndarray, size: tuple[int, int], is_last: bool
) -> Tensor:
    """Choose the part of a group's plane that the unit square of its band covers.

    Args:
        group: Tracks of the band.
        weight: (T, N) weights of all N tracks of the window.
        size: Processing size (h, w).
        is_last: Whether this is the farthest band. Every ray ends in it, so it covers all frames.

    Returns:
        (4,) left, top, width and height, in pixels at a 256 px short side.
    """
    scale = tolerance_scale(size)
    query_frames = weight[:, group.members].argmax(0)
    queries = group.points[query_frames, :, np.arange(len(query_frames))]
    points = np.percentile(queries, EXTENT_PERCENTILES, axis=0)
    if is_last:
        height, width = size
        corners = np.array([(0, 0), (width, 0), (0, height), (width, height)]) / scale
        to_plane = np.linalg.inv(to_matrices(group.motion))
        points = np.vstack([points, *apply_homographies(to_plane, corners.T).mT])

    radius = MAX_RADIUS * max(size) / scale
    low, high = np.clip([points.min(0), points.max(0)], -radius, radius)
    extent = np.maximum(high - low + 2 * MARGIN_PX, MIN_EXTENT_PX)
    top_left = (low + high - extent) / 2
    return torch.tensor([*top_left, *extent]).float()


def _choose_stiffness(group: MotionGroup, is_planar: bool) -> float:
    """Return the weight of a group's band in the smoothness loss."""
    rigidity = (RIGID_RESIDUAL_PX / (group.residual + 1e-3)) ** 2
    stiffness = float(np.clip(rigidity, *STIFFNESS_RANGE))
    return stiffness * PLANAR_STIFFNESS if is_planar else stiffness
