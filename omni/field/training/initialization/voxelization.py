"""Voxelize the frames with their depth maps, and find the space that the surfaces occupy.

A voxel takes the mean color of the frames that show it. Its opacity is the fraction of the frames
that show it, among the frames in which nothing is in front of it.

Shapes: T frames, K depth knots, S samples per ray, h x w processing pixels, H x W voxels in the
slice of one knot, r x c lattice nodes.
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
from omni.geometry.coords import normalize, pixel_centers, tolerance_scale
from omni.runtime.threads import chunk_slices, map_on_device

__all__ = ["EXTENT_PERCENTILES", "find_occupied_knots", "voxelize_depth_maps"]

MARGIN_PX = 20
"""Margin of a slice around the tracks of its band, at a 256 px short side."""

EXTENT_PERCENTILES = (0.5, 99.5)
"""Percentiles of the track positions that give the extent of a band, without its outliers."""

SLICE_RANGE = (-0.25, 1.25)
"""Bounds on the canonical x and y of a slice, which may extend beyond the unit square."""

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
"""Logit of the opacity of voxels that are more than `GROWTH_VOXELS` from any surface."""

DEPTH_MAP_PRIORITY = 2
"""Weight of the depth map against the opacity of the voxels, in choosing the knots of a cell."""

UNSEEN_COLOR_WEIGHT = 1e-3
"""Weight of a frame's color in a voxel that the frame does not show.

Where a slice is never seen, the mean of all frames is the best start for a surface to grow into.
"""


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
    size = frames.shape[1], frames.shape[2]
    volume = _allocate_volume(bijection, tracks, size).to(frames.device)
    average = partial(_average_observations, bijection, volume, frames, depth_maps)
    slices = map_on_device(average, range(len(bijection.bands)), frames.device)

    for knot, (color, opacity) in enumerate(slices):
        logit = opacity.clamp(*OPACITY_RANGE).logit()
        logit.masked_fill_(_dilate(opacity) <= MIN_OCCUPIED_OPACITY, EMPTY_LOGIT)
        # Beyond the slice, its border is replicated, so the border must be empty.
        logit[[0, -1]] = EMPTY_LOGIT
        logit[:, [0, -1]] = EMPTY_LOGIT
        values = torch.dstack([logit / DENSITY_GAIN, *color])
        _view_slice(volume, knot).copy_(values)
    return volume


@torch.no_grad()
def find_occupied_knots(
    bijection: Bijection, volume: VoxelGrid, depth_maps: Tensor, shape: tuple[int, ...]
) -> Tensor:
    """Choose the knots (S, T, rows, columns) at which each cell of each frame is sampled.

    The last knot is always chosen. If too many others are occupied, the knots that the depth map
    shows nearby come first.

    Args:
        bijection: Warm-started motion.
        volume: Result of `voxelize_depth_maps`.
        depth_maps: (T, h, w) uint8 knot of the surface that each pixel shows.
        shape: Shape of `Field.occupancy`, and of the result.
    """
    device = bijection.device
    _, height, width = depth_maps.shape
    samples, num_frames, rows, columns = shape
    num_optional = len(bijection.bands) - 1  # all knots but the last

    centers = torch.from_numpy(pixel_centers((rows, columns)) * OCCUPANCY_CELL_PX)
    depth = torch.arange(float(num_optional))[:, None, None, None].expand(-1, rows, columns, 1)
    local = torch.cat([centers.expand(num_optional, -1, -1, -1), depth], -1).to(device)

    logits = (_view_slice(volume, knot)[..., 0] * DENSITY_GAIN for knot in range(num_optional))
    grown_opacities = [_dilate(logit.sigmoid()) for logit in logits]
    row_means = _make_window_means(height, rows).to(device)
    column_means = _make_window_means(width, columns).to(device)

    def average_nearby(masks: Tensor) -> Tensor:
        return row_means @ masks.view(torch.uint8).float() @ column_means.T

    @torch.no_grad()
    def choose(batch: slice) -> Tensor:
        times = torch.arange(num_frames, device=device)[batch, None, None]
        canonical = bijection(local[:, None], times)[..., :2]
        priorities = []
        for knot, grown_opacity in enumerate(grown_opacities):
            opacity = _sample_slice(grown_opacity, volume.boxes[knot], canonical[knot])
            nearby_fraction = average_nearby(depth_maps[batch] == knot)
            priorities.append(opacity + DEPTH_MAP_PRIORITY * nearby_fraction.sqrt())

        priority = F.pad(torch.stack(priorities, -1), (0, 1), value=torch.inf)  # the last knot
        chosen = priority.topk(samples).indices
        return chosen.sort().values.byte()

    batches = chunk_slices(num_frames, max(1, MAX_NODES // depth.numel()))
    return torch.cat(list(map_on_device(choose, batches, device))).movedim(-1, 0)


def _sample_slice(values: Tensor, box: Tensor, canonical: Tensor) -> Tensor:
    """Interpolate one value per voxel of a slice, giving 0 outside the slice.

    Args:
        values: (H, W) values of the voxels.
        box: (4,) the slice's row of `VoxelGrid.boxes`.
        canonical: (frames, rows, columns, 2) canonical positions.
    """
    origin, voxels_per_unit = box.split(2)
    height, width = values.shape
    grid = normalize((canonical - origin) * voxels_per_unit + 0.5, (height, width))
    images = values.expand(len(grid), 1, -1, -1)
    return F.grid_sample(images, grid, align_corners=False)[:, 0]


def _make_window_means(side: int, cells: int) -> Tensor:
    """Return the matrix (cells, side) that averages the pixels around each cell along one axis."""
    around_pixels = cv2.blur(np.eye(side, dtype=np.float32), (1, NEARBY_PX))
    around_cells = cv2.resize(around_pixels, (side, cells))
    return torch.from_numpy(around_cells).clamp(min=0)


def _allocate_volume(bijection: Bijection, tracks: DepthTracks, size: tuple[int, int]) -> VoxelGrid:
    """Create empty slices around the tracks of each band. The last band covers every frame."""
    num_knots = len(bijection.bands)
    canonical_xy = _find_canonical_positions(bijection, tracks)
    limits = bijection.bands.limits.cpu().numpy()
    square_sides_px = bijection.planes.boxes[:, 2:].cpu().numpy()

    bounds = []
    for px_per_unit, (near, far) in zip(square_sides_px, limits.tolist(), strict=True):
        in_band = (tracks.depth >= near) & (tracks.depth <= far)
        margin = MARGIN_PX * tolerance_scale(size) / px_per_unit
        box = np.percentile(canonical_xy[in_band], EXTENT_PERCENTILES, axis=0) + [-margin, margin]
        is_last_band = far == num_knots - 1
        bounds.append([(0, 0), (1, 1)] if is_last_band else box.clip(*SLICE_RANGE))
    low, high = np.moveaxis(np.array(bounds), 1, 0)
    slice_sides_px = (high - low) * square_sides_px

    is_deforming = np.diff(limits) > 0
    voxel_px = np.where(is_deforming, DEFORMING_VOXEL_PX, 1.0)
    num_voxels = (slice_sides_px / voxel_px).prod(1).sum()
    max_voxels = MAX_VOXELS_PER_PIXEL * np.prod(size)
    voxel_px *= max(1, np.sqrt(num_voxels / max_voxels))

    shapes = np.ceil(slice_sides_px[:, ::-1] / voxel_px).astype(int) + 2
    starts = np.cumsum([0, *shapes.prod(1)])
    voxels_per_unit = square_sides_px / voxel_px
    volume = VoxelGrid(num_knots, num_voxels=int(starts[-1]))
    volume.boxes.copy_(torch.from_numpy(np.column_stack([low, voxels_per_unit])))
    volume.layout.copy_(torch.from_numpy(np.column_stack([starts[:-1], shapes])))
    return volume


def _find_canonical_positions(bijection: Bijection, tracks: DepthTracks) -> np.ndarray:
    """Return the canonical x and y (tracks, 2) of each track, mapped from its query frame."""
    query_frames = tracks.weight.argmax(0)
    queries = tracks.xy[query_frames, np.arange(len(query_frames))]
    local = torch.from_numpy(np.column_stack([queries, tracks.depth])).to(bijection.device)
    times = torch.from_numpy(query_frames).to(bijection.device)
    return bijection(local, times).cpu().numpy()[:, :2]


def _view_slice(volume: VoxelGrid, knot: int) -> Tensor:
    """Return a view (H, W, 4) of the voxels of one knot."""
    start, rows, columns = volume.layout[knot].tolist()
    return volume.voxels.detach()[start : start + rows * columns].view(rows, columns, 4)


@torch.no_grad()
def _average_observations(
    bijection: Bijection, volume: VoxelGrid, frames: Tensor, depth_maps: Tensor, knot: int
) -> tuple[Tensor, Tensor]:
    """Return a slice's mean color (3, H, W) and how often it is seen when unoccluded (H, W)."""
    _, height, width = volume.layout[knot].tolist()
    paths = _project_slice(bijection, knot, volume.boxes[knot], (height, width), len(frames))

    # Most slices cover a small part of a frame, and under a pan a frame shows a part of the others.
    # Both are therefore cropped to their overlap.
    frame_size = frames.shape[1], frames.shape[2]
    in_view = _find_cells_in_view(paths, frame_size).byte().cpu().numpy()
    low, high = _find_covered_pixels(paths, frame_size)
    largest_crop = int((high - low).prod(1).max())
    batch_size = count_batch_frames(max(height * width, largest_crop), frames.device)

    totals = paths.new_zeros(6, height, width)  # the channels of `_observe_knot`
    for batch in chunk_slices(len(frames), batch_size):
        x, y, columns, rows = cv2.boundingRect(in_view[batch].max(0))
        if not rows:
            continue
        nodes = paths[batch, y : y + rows + 1, x : x + columns + 1]
        part = totals[:, CELL_PX * y : CELL_PX * (y + rows), CELL_PX * x : CELL_PX * (x + columns)]

        left, top = low[batch].min(0).tolist()
        right, bottom = high[batch].max(0).tolist()
        crop = np.s_[batch, top:bottom, left:right]
        observations = _observe_knot(frames[crop], depth_maps[crop], knot)

        grid = normalize(nodes - paths.new_tensor([left, top]), (bottom - top, right - left))
        grid = interpolate_nodes(grid, part.shape[1:])
        part += F.grid_sample(observations, grid, align_corners=False).sum(0)

    weighted_color = totals[:3]
    weight, seen, unoccluded = totals[3:]
    color = weighted_color / (255 * weight + 1e-4)
    opacity = seen / (unoccluded + 0.5)
    return color, opacity


def _project_slice(
    bijection: Bijection, knot: int, box: Tensor, shape: tuple[int, int], num_frames: int
) -> Tensor:
    """Return the positions (T, r, c, 2) in every frame of a lattice over the slice of a knot.

    The slice has the `shape` (H, W), and `box` (4,) is its row of `VoxelGrid.boxes`.
    """
    origin, voxels_per_unit = box.split(2)
    canonical_xy = origin + (make_nodes(shape, box.device) - 0.5) / voxels_per_unit
    canonical = F.pad(canonical_xy, (0, 1), value=knot)

    rows, columns, _ = canonical.shape
    times = torch.arange(num_frames, device=box.device)[:, None, None]
    batches = times.split(max(1, MAX_NODES // (rows * columns)))
    return torch.cat([bijection.inverse(canonical, batch)[..., :2] for batch in batches])


def _observe_knot(frames: Tensor, depth_maps: Tensor, knot: int) -> Tensor:
    """Return what each pixel of frames (n, h, w, 3) contributes to the slice of a knot.

    Returns:
        (n, 6, h, w) channels: the weighted red, green and blue, their weight, whether the pixel
        shows the knot, and whether nothing is in front of the knot.
    """
    knots_behind = depth_maps.float().sub_(knot)
    seen = 1 - knots_behind.abs().clamp_(max=1)
    unoccluded = knots_behind.add_(1).clamp_(0, 1)
    weight = seen + UNSEEN_COLOR_WEIGHT
    colors = frames.movedim(-1, 0).contiguous()
    return torch.stack([*(weight * colors), weight, seen, unoccluded], 1)


def _find_covered_pixels(paths: Tensor, size: tuple[int, int]) -> tuple[np.ndarray, np.ndarray]:
    """Return the start and the stop (T, 2), as (x, y), of the pixels around nodes (T, r, c, 2)."""
    height, width = size
    last_pixel = np.array([width - 1, height - 1])
    low, high = paths.nan_to_num().flatten(1, 2).aminmax(dim=1)
    start = (low.cpu().numpy() - 1).clip(0, last_pixel).astype(int)
    stop = (high.cpu().numpy() + 1).clip(0, last_pixel).astype(int) + 1
    return start, stop


def _find_cells_in_view(paths: Tensor, size: tuple[int, int]) -> Tensor:
    """Flag the cells (T, r - 1, c - 1) between nodes (T, r, c, 2) that may touch a frame (h, w)."""
    height, width = size
    x, y = paths.unbind(-1)
    # A cell is out of view if its four corners are beyond the same border of the frame.
    node_beyond = torch.stack([x < -1, y < -1, x > width + 1, y > height + 1])
    edge_beyond = node_beyond[..., 1:, :] & node_beyond[..., :-1, :]
    cell_beyond = edge_beyond[..., 1:] & edge_beyond[..., :-1]
    return ~cell_beyond.any(0)


def _dilate(opacity: Tensor) -> Tensor:
    """Return the largest opacity (H, W) within `GROWTH_VOXELS` of each voxel, axis by axis."""
    for _ in range(2):
        opacity = F.max_pool1d(opacity, 2 * GROWTH_VOXELS + 1, stride=1, padding=GROWTH_VOXELS).T
    return opacity
