"""Fuse the frames and their depth maps into a voxel grid, and find the space that it occupies.

A voxel takes the mean color of the frames that show it. Its opacity is the fraction of the frames
that show it, among those in which nothing is in front of it.

Shapes: T frames, K depth knots, S samples per ray, h x w processing pixels.
"""

from functools import partial

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.field.model.bijection import Bijection
from omni.field.model.field import OCCUPANCY_CELL_PX
from omni.field.model.volume import DENSITY_GAIN, VoxelGrid
from omni.field.training.initialization.depth_maps import DepthTracks
from omni.field.training.initialization.lattice import (
    CELL_PX,
    MAX_NODES,
    count_batch_frames,
    interpolate_nodes,
    make_nodes,
)
from omni.geometry.coords import (
    normalize,
    pixel_centers,
    tolerance_scale,
)
from omni.runtime.threads import chunk_slices, map_on_device

__all__ = ["find_occupied_knots", "voxelize_depth_maps"]

MARGIN_PX = 20
"""Margin of a slice around the tracks of its band, at a 256 px short side."""

DEFORMING_VOXEL_PX = 2.0
"""Voxel size in bands that are not planar, whose motion is too inexact for finer detail."""

MAX_VOXELS_PER_PIXEL = 16
"""Size of the volume, relative to one frame, above which its voxels grow."""

OPACITY_RANGE = (0.01, 0.98)
"""Bounds on the initial opacity, within which it still receives a gradient."""

MIN_OCCUPIED_OPACITY = 0.15
"""Initial opacity above which a voxel is occupied."""

GROWTH_VOXELS = 5
"""Distance by which a surface can grow during the fit."""

NEARBY_PX = 13
"""Side of the window around a cell in which the knots of the depth map count."""

EMPTY_LOGIT = -8.0
"""Logit of the opacity farther from any surface."""


@torch.no_grad()
def voxelize_depth_maps(
    bijection: Bijection, frames: Tensor, depth_maps: Tensor, tracks: DepthTracks
) -> VoxelGrid:
    """Build the initial canonical volume, on the device that all tensors share.

    Args:
        bijection: Warm-started motion.
        frames: (T, h, w, 3) uint8 frames.
        depth_maps: (T, h, w) uint8 knot of the surface that each pixel shows.
        tracks: Tracks that the motion was fitted to, which determine the extent of the volume.
    """
    volume = _allocate_volume(bijection, tracks, (frames.shape[1], frames.shape[2]))
    average = partial(
        _average_observations, bijection, volume.to(frames.device), frames, depth_maps
    )
    for knot, (color, opacity) in enumerate(
        map_on_device(average, range(len(bijection.bands)), frames.device)
    ):
        logit = opacity.clamp(*OPACITY_RANGE).logit()
        logit.masked_fill_(_dilate(opacity) <= MIN_OCCUPIED_OPACITY, EMPTY_LOGIT)
        # Beyond the slice, its border is replicated.
        logit[[0, -1]] = logit[:, [0, -1]] = EMPTY_LOGIT
        values = torch.dstack([logit / DENSITY_GAIN, *color])
        _view_slice(volume, knot).copy_(values)
    return volume


@torch.no_grad()
def find_occupied_knots(
    bijection: Bijection, volume: VoxelGrid, depth_maps: Tensor, samples: int
) -> Tensor:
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
    reach = [_dilate(logit.sigmoid()) for logit in logits]
    device = local.device
    down, across = (_make_window_means(side).to(device) for side in depth_maps.shape[1:])

    @torch.no_grad()
    def choose(batch: slice) -> Tensor:
        times = torch.arange(len(depth_maps), device=device)[batch, None, None]
        canonical = bijection(local[:, None], times)[..., :2]
        priorities = []
        for knot, box in enumerate(volume.boxes[:-1]):
            xy = (canonical[knot] - box[:2]) * box[2:] + 0.5
            image = reach[knot].expand(len(xy), 1, -1, -1)
            height, width = reach[knot].shape
            grid = normalize(xy, (height, width))
            opacity = F.grid_sample(image, grid, align_corners=False)[:, 0]
            seen = down @ (depth_maps[batch] == knot).view(torch.uint8).float() @ across.T
            priorities.append(opacity + 2 * seen.sqrt())
        priority = F.pad(torch.stack(priorities, -1), (0, 1), value=torch.inf)
        return priority.topk(samples).indices.sort().values.byte()

    batches = chunk_slices(len(depth_maps), max(1, MAX_NODES // depth.numel()))
    return torch.cat(list(map_on_device(choose, batches, device))).movedim(-1, 0)


def _make_window_means(side: int) -> Tensor:
    """Return the matrix (cells, side) that averages the pixels around each cell along one axis."""
    means = cv2.blur(np.eye(side, dtype=np.float32), (1, NEARBY_PX))
    return torch.from_numpy(cv2.resize(means, (side, -(-side // OCCUPANCY_CELL_PX)))).clamp(min=0)


def _allocate_volume(bijection: Bijection, tracks: DepthTracks, size: tuple[int, int]) -> VoxelGrid:
    """Create empty slices around the tracks of each band. The last band covers every frame."""
    best = tracks.weight.argmax(0)
    knots = len(bijection.bands)
    local = np.column_stack([tracks.xy[best, np.arange(len(best))], tracks.depth])
    inputs = (torch.from_numpy(array).to(bijection.device) for array in (local, best))
    canonical = bijection(*inputs).cpu().numpy()
    limits = bijection.bands.limits.cpu().numpy()
    extents = bijection.planes.boxes[:, 2:].cpu().numpy()
    bounds = []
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


def _view_slice(volume: VoxelGrid, knot: int) -> Tensor:
    """Return a view (rows, columns, 4) of the voxels of one knot."""
    start, rows, columns = volume.layout[knot].tolist()
    return volume.voxels.detach()[start : start + rows * columns].view(rows, columns, 4)


@torch.no_grad()
def _average_observations(
    bijection: Bijection, volume: VoxelGrid, frames: Tensor, depth_maps: Tensor, knot: int
) -> tuple[Tensor, Tensor]:
    """Return a slice's mean color (3, H, W) and how often it is seen when unoccluded (H, W)."""
    size = tuple(volume.layout[knot, 1:].tolist())
    box = volume.boxes[knot]
    device = frames.device
    canonical = F.pad(box[:2] + (make_nodes(size, device) - 0.5) / box[2:], (0, 1), value=knot)
    times = torch.arange(len(frames), device=device)[:, None, None]
    batches = times.split(max(1, MAX_NODES // canonical[..., 0].numel()))
    paths = torch.cat([bijection.inverse(canonical, batch)[..., :2] for batch in batches])
    # Most slices cover a small part of a frame, and under a pan a frame shows a part of the others.
    in_view = _find_cells_in_view(paths, frames.shape[1:3]).byte().cpu().numpy()
    last = np.subtract(depth_maps.shape[:0:-1], 1)
    low, high = (v.cpu().numpy() for v in paths.nan_to_num().flatten(1, 2).aminmax(dim=1))
    low = (low - 1).clip(0, last).astype(int)
    high = (high + 1).clip(0, last).astype(int) + 1
    totals = paths.new_zeros(6, *size)
    pixels = max(size[0] * size[1], int((high - low).prod(1).max()))
    for batch in chunk_slices(len(frames), count_batch_frames(pixels, device)):
        x, y, columns, rows = cv2.boundingRect(in_view[batch].max(0))
        if not rows:
            continue
        nodes = paths[batch, y : y + rows + 1, x : x + columns + 1]
        part = totals[:, CELL_PX * y : CELL_PX * (y + rows), CELL_PX * x : CELL_PX * (x + columns)]
        left, top = low[batch].min(0).tolist()
        right, bottom = high[batch].max(0).tolist()
        crop = np.s_[batch, top:bottom, left:right]
        behind = depth_maps[crop].float().sub_(knot)
        seen = 1 - behind.abs().clamp_(max=1)
        # Where the slice is never seen, the mean of all frames is the best start to grow into.
        weight = seen + 1e-3
        colors = frames[crop].movedim(-1, 0).contiguous()
        images = torch.stack([*(weight * colors), weight, seen, behind.add_(1).clamp_(0, 1)], 1)
        grid = normalize(nodes - paths.new_tensor([left, top]), (bottom - top, right - left))
        grid = interpolate_nodes(grid, part.shape[1:])
        part += F.grid_sample(images, grid, align_corners=False).sum(0)
    weight, seen, unoccluded = totals[3:]
    return totals[:3] / (255 * weight + 1e-4), seen / (unoccluded + 0.5)


def _find_cells_in_view(paths: Tensor, size: tuple[int, ...]) -> Tensor:
    """Flag the cells (T, r - 1, c - 1) between nodes (T, r, c, 2) that may touch a frame (h, w)."""
    x, y = paths.unbind(-1)
    beyond = torch.stack([x < -1, y < -1, x > size[1] + 1, y > size[0] + 1])
    beyond = beyond[..., 1:, :] & beyond[..., :-1, :]
    return ~(beyond[..., 1:] & beyond[..., :-1]).any(0)


def _dilate(opacity: Tensor) -> Tensor:
    for _ in range(2):
        opacity = F.max_pool1d(opacity, 2 * GROWTH_VOXELS + 1, 1, GROWTH_VOXELS).T
    return opacity
