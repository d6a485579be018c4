"""Fuse the frames and their depth maps into a voxel grid, and find the space that it occupies.

A voxel takes the mean color of the frames that show it. Its opacity is the fraction of the frames
that show it, among those in which nothing is in front of it.

Shapes: T frames, K depth knots, S samples per ray, h x w processing pixels.
"""

import cv2
import numpy as np
import torch

from omni.field.model.bijection import Bijection
from omni.field.model.field import OCCUPANCY_CELL_PX
from omni.field.model.volume import DENSITY_GAIN, VoxelGrid
from omni.field.training.initialization.depth_maps import MAX_POINTS, DepthTracks
from omni.geometry.coords import make_coarse_grid, pixel_centers, remap_image, tolerance_scale

__all__ = ["find_occupied_knots", "fuse_depth_maps"]

MARGIN_PX = 20
"""Margin of a slice around the tracks of its band, at a 256 px short side."""

DEFORMING_VOXEL_PX = 2.0
"""Voxel size in bands that are not planar, whose motion is too inexact for finer detail."""

MAX_VOXELS_PER_PIXEL = 16
"""Size of the volume, relative to one frame, above which its voxels grow."""

GRID_SPACING_VOXELS = 8
"""Spacing of the voxels at which the motion is evaluated exactly."""

OPACITY_RANGE = (0.01, 0.98)
"""Bounds on the initial opacity, within which it still receives a gradient."""

MIN_OCCUPIED_OPACITY = 0.15
"""Initial opacity above which a voxel is occupied."""

GROWTH_VOXELS = 5
"""Distance by which a surface can grow during the fit."""

EMPTY_LOGIT = -8.0
"""Logit of the opacity farther from any surface."""


@torch.no_grad()
def fuse_depth_maps(
    bijection: Bijection, frames: np.ndarray, depth_maps: np.ndarray, tracks: DepthTracks
) -> VoxelGrid:
    """Build the initial canonical volume on the CPU.

    Args:
        bijection: Warm-started motion, which is evaluated on its device.
        frames: (T, h, w, 3) uint8 frames.
        depth_maps: (T, h, w) uint8 knot of the surface that each pixel shows.
        tracks: Tracks that the motion was fitted to, which determine the extent of the volume.
    """
    volume = _allocate_volume(bijection, tracks, (frames.shape[1], frames.shape[2]))
    for knot in range(len(bijection.bands)):
        color, opacity = _average_observations(bijection, volume, knot, frames, depth_maps)
        logit = torch.from_numpy(opacity).clamp(*OPACITY_RANGE).logit()
        logit[torch.from_numpy(_dilate(opacity) <= MIN_OCCUPIED_OPACITY)] = EMPTY_LOGIT
        # Beyond the slice, its border is replicated.
        logit[[0, -1]] = logit[:, [0, -1]] = EMPTY_LOGIT
        values = torch.dstack([logit / DENSITY_GAIN, torch.from_numpy(color)])
        _view_slice(volume, knot).copy_(values)
    return volume


@torch.no_grad()
def find_occupied_knots(
    bijection: Bijection, volume: VoxelGrid, depth_maps: np.ndarray, samples: int
) -> torch.Tensor:
    """Choose the knots (S, T, rows, columns) at which each cell of each frame is sampled.

    The last knot is always among them. If too many others are occupied, those that the depth map
    shows nearby come first.
    """
    num_knots = len(bijection.bands)
    rows, columns = (-(-side // OCCUPANCY_CELL_PX) for side in depth_maps.shape[1:])
    centers = torch.from_numpy(pixel_centers((rows, columns)) * OCCUPANCY_CELL_PX)
    depth = torch.arange(num_knots - 1.0)[:, None, None, None].expand(-1, rows, columns, 1)
    local = torch.cat([centers.expand(num_knots - 1, -1, -1, -1), depth], -1).to(bijection.device)
    logits = (_view_slice(volume, knot)[..., 0] * DENSITY_GAIN for knot in range(num_knots - 1))
    reach, occupancy = [_dilate(logit.sigmoid().numpy()) for logit in logits], []
    for t, knots in enumerate(depth_maps):
        canonical = bijection(local, torch.tensor(t, device=local.device))[..., :2].cpu().numpy()
        priority = torch.full((rows, columns, num_knots), torch.inf)
        for knot, box in enumerate(volume.boxes[:-1].numpy()):
            opacity = remap_image(reach[knot], (canonical[knot] - box[:2]) * box[2:] + 0.5, fill=0)
            seen = cv2.blur((knots == knot).view(np.uint8) * np.uint8(255), (13, 13))
            seen = cv2.resize(seen, (columns, rows)) / np.float32(255)
            priority[..., knot] = torch.from_numpy(opacity + 2 * np.sqrt(seen))
        occupancy.append(priority.topk(samples).indices.sort().values.byte())
    return torch.stack(occupancy).movedim(-1, 0)


def _allocate_volume(bijection: Bijection, tracks: DepthTracks, size: tuple[int, int]) -> VoxelGrid:
    """Create empty slices around the tracks of each band. The last band covers every frame."""
    best, knots = tracks.weight.argmax(0), len(bijection.bands)
    local = np.column_stack([tracks.xy[best, np.arange(len(best))], tracks.depth])
    inputs = (torch.from_numpy(array).to(bijection.device) for array in (local, best))
    canonical, limits = bijection(*inputs).cpu().numpy(), bijection.bands.limits.cpu().numpy()
    extents, bounds = bijection.planes.boxes[:, 2:].cpu().numpy(), []
    for extent, (near, far) in zip(extents, limits.tolist(), strict=True):
        points = canonical[(tracks.depth >= near) & (tracks.depth <= far), :2]
        margin = MARGIN_PX * tolerance_scale(size) / extent
        box = np.percentile(points, (0.5, 99.5), axis=0) + [-margin, margin]
        bounds.append([(0, 0), (1, 1)] if far == knots - 1 else box.clip(-0.25, 1.25))
    low, high = np.moveaxis(np.array(bounds), 1, 0)
    sides = (high - low) * extents
    voxel_px = np.where(np.diff(limits) > 0, DEFORMING_VOXEL_PX, 1.0)
    count = (sides / voxel_px).prod(1).sum()
    voxel_px *= max(1, np.sqrt(count / (MAX_VOXELS_PER_PIXEL * np.prod(size))))
    shapes = np.ceil(sides[:, ::-1] / voxel_px).astype(int) + 2
    starts = np.cumsum([0, *shapes.prod(1)])
    volume = VoxelGrid(knots, int(starts[-1]))
    volume.boxes.copy_(torch.from_numpy(np.column_stack([low, extents / voxel_px])))
    volume.layout.copy_(torch.from_numpy(np.column_stack([starts[:-1], shapes])))
    return volume


def _view_slice(volume: VoxelGrid, knot: int) -> torch.Tensor:
    """Return a view (rows, columns, 4) of the voxels of one knot."""
    start, rows, columns = volume.layout[knot].tolist()
    return volume.voxels.detach()[start : start + rows * columns].view(rows, columns, 4)


def _average_observations(
    bijection: Bijection, volume: VoxelGrid, knot: int, frames: np.ndarray, depth_maps: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return a slice's mean color (H, W, 3) and how often it is seen when unoccluded (H, W)."""
    (_, height, width), box = volume.layout[knot].tolist(), volume.boxes[knot].numpy()
    grid, upsample = make_coarse_grid((height, width), GRID_SPACING_VOXELS)
    points = np.dstack([box[:2] + (grid - 0.5) / box[2:], np.full_like(grid[..., 0], knot)])
    times = torch.arange(len(frames), device=bijection.device)[:, None, None]
    # All frames at once would take gigabytes in a wide MLP.
    batches = times.split(max(1, MAX_POINTS // grid[..., 0].size))
    canonical = torch.from_numpy(points).to(times.device)
    paths = torch.cat([bijection.inverse(canonical, batch) for batch in batches]).cpu()
    own, everything = np.zeros((2, height, width, 4), np.float32)
    unoccluded = np.zeros((height, width), np.float32)
    for frame, knots, path in zip(frames, depth_maps, paths[..., :2].contiguous(), strict=True):
        xy, rgba = upsample(path.numpy()), cv2.cvtColor(frame, cv2.COLOR_RGB2RGBA)
        masked = cv2.copyTo(rgba, (knots == knot).view(np.uint8))
        behind = (knots >= knot).view(np.uint8) * np.uint8(255)
        for image, total in ((masked, own), (rgba, everything), (behind, unoccluded)):
            total += remap_image(image, xy, fill=0)
    # Where the slice is never seen, the mean of all frames is the best start for it to grow into.
    color = own + 1e-3 * everything
    return color[..., :3] / (color[..., 3:] + 1e-4), own[..., 3] / (unoccluded + 255 / 2)


def _dilate(opacity: np.ndarray) -> np.ndarray:
    return cv2.dilate(opacity, np.ones((2 * GROWTH_VOXELS + 1,) * 2, np.uint8))
