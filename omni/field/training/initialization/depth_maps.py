"""Estimate the depth knot of the surface that each pixel shows, from the warm-started motion.

These depth maps initialize the volume. During rendering they remain a prior, which keeps surfaces
opaque whose colors the motion does not explain, such as fast limbs.

Shapes: T frames, B frames of a batch, K depth knots, N tracks, h x w processing pixels,
r x c lattice nodes, G compared frame gaps.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.field.model.bijection import Bijection
from omni.field.training.initialization.lattice import (
    CELL_PX,
    MAX_NODES,
    interpolate_nodes,
    make_nodes,
)
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import tolerance_scale
from omni.geometry.nearest import NearestPoints

__all__ = ["DepthTracks", "estimate_depth_maps"]

COMPARED_GAPS = (1, 3)
"""Frame gaps at which the motion at a knot is checked against the images."""

LUMA_WEIGHTS = 0.299, 0.587, 0.114
"""Weights of the channels in a color difference."""

BLUR_TAPS = 0.0545, 0.2442, 0.4026, 0.2442, 0.0545
"""Gaussian filter with a sigma of one pixel, which smooths the color differences."""

NUM_NEAREST = 3
"""Number of a knot's tracks whose distances from a pixel are averaged."""

MAX_COLOR_ERROR = 30
"""Value at which color differences are truncated, in gray levels."""

DISTANCE_COST = 0.4
"""Cost in gray levels per pixel of distance to a knot's nearest tracks."""

MAX_DISTANCE_PX = 32.0
"""Distance from its tracks up to which a knot is examined, at a 256 px short side."""

OTHER_OBJECT_COST = 4.0
"""Cost in gray levels of giving a pixel to a knot of another segmented object."""

MIN_TRACK_WEIGHT = 0.02
"""Weight above which a track position counts as visible."""

_EXCLUDED_COST = 1e3
"""Cost from which a pixel does not get a knot."""

_EXCLUDED_NODE_COST = 8 * CELL_PX**2 * _EXCLUDED_COST
"""Cost of a node that, once interpolated, excludes all pixels of the cells around it."""

_FAR_AWAY_PX = -1e6
"""Coordinate given to occluded tracks, so that every visible track is nearer to a pixel."""


@dataclass(frozen=True)
class DepthTracks:
    """Tracks with their depths.

    Attributes:
        xy: (T, N, 2) float32 positions in processing pixels.
        weight: (T, N) weights in [0, 1]; 0 where a track is occluded or unreliable.
        depth: (N,) depths in knots.
    """

    xy: np.ndarray
    weight: np.ndarray
    depth: np.ndarray


class _Area(NamedTuple):
    """The pixels that may show a knot in any frame of a batch.

    Attributes:
        knot: Index of the depth knot.
        box: Rows and columns of the pixels.
        nodes: (r, c, 3) lattice points at the depth of the knot, which cover the box.
        cost: (B, r, c) cost of each node's distance from the knot's tracks.
    """

    knot: int
    box: tuple[slice, slice]
    nodes: Tensor
    cost: Tensor


@torch.no_grad()
def estimate_depth_maps(
    batch: slice,
    video: Tensor,
    objects: np.ndarray | None,
    bijection: Bijection,
    tracks: DepthTracks,
) -> Tensor:
    """Give each pixel the knot of nearby tracks whose motion preserves its color best.

    Args:
        batch: B consecutive frames.
        video: (T, h, w, 3) uint8 frames, on the device of the motion.
        objects: (T, h, w) labels of the segmented objects, or None.
        bijection: Motion of all frames.
        tracks: Tracks that the motion was fitted to.

    Returns:
        (B, h, w) uint8 knots on that device. Pixels far from all tracks get the last knot.
    """
    device = video.device
    size = video.shape[1], video.shape[2]
    knot_labels = bijection.bands.labels.tolist()
    num_knots = len(knot_labels)
    images = video[batch].movedim(-1, 0).contiguous().float()
    pixel_labels = None if objects is None else torch.tensor(objects[batch]).to(device)

    knots = video.new_full(images.shape[1:], num_knots - 1)
    areas = list(_list_areas(tracks, batch, num_knots, size, device))
    if not areas:
        return knots

    times = torch.arange(len(video), device=device)[batch]
    targets, target_weights = _list_compared_frames(times, len(video))
    paths = _move_nodes(bijection, areas, times, targets)

    lowest_cost = torch.full_like(images[0], _EXCLUDED_COST)
    for area, path in zip(areas, paths, strict=True):
        colors = images[..., *area.box]
        # A pixel that is about to be occluded still matches the earlier frames, and vice versa.
        cost = _measure_color_error(video, colors, path, targets, target_weights).amin(0)
        cost = cost + interpolate_nodes(area.cost[..., None], colors.shape[-2:])[..., 0]
        if pixel_labels is not None:
            is_other_object = pixel_labels[:, *area.box] != knot_labels[area.knot]
            cost.add_(is_other_object, alpha=OTHER_OBJECT_COST)

        lowest_in_box = lowest_cost[:, *area.box]
        knots[:, *area.box].masked_fill_(cost < lowest_in_box, area.knot)
        lowest_in_box.clamp_(max=cost)
    return knots


def _list_areas(
    tracks: DepthTracks, batch: slice, num_knots: int, size: tuple[int, int], device: torch.device
) -> Iterator[_Area]:
    """Yield the surroundings of the tracks of each knot, in the frames that have enough of them."""
    # Sorting makes the tracks of each knot a slice.
    track_knots = np.rint(tracks.depth)
    order = np.argsort(track_knots, kind="stable")
    starts = track_knots[order].searchsorted(np.arange(num_knots + 1)).tolist()
    members = [slice(start, stop) for start, stop in pairwise(starts)]
    xy = tracks.xy[batch, order]
    visible = tracks.weight[batch, order, None] > MIN_TRACK_WEIGHT

    scale = tolerance_scale(size)
    boxes = _bound_tracks(xy, visible, members, margin=MAX_DISTANCE_PX * scale + CELL_PX / 2)
    positions = torch.tensor(np.where(visible, xy, _FAR_AWAY_PX)).float().to(device)
    device_boxes = torch.tensor(boxes[..., None, None, :]).float().to(device)

    lattice = make_nodes(size, device)
    rows, columns, _ = lattice.shape
    for knot, (low, high) in enumerate(boxes / CELL_PX):
        corners = np.clip([np.floor(low.min(0)), np.ceil(high.max(0))], 0, (columns - 1, rows - 1))
        (left, top), (right, bottom) = corners.astype(int).tolist()
        if left >= right or top >= bottom:
            continue

        nodes = lattice[top : bottom + 1, left : right + 1]
        distance = _measure_track_distance(nodes, positions[:, members[knot]])
        frame_low, frame_high = device_boxes[knot]
        is_outside = ((nodes < frame_low) | (nodes > frame_high)).any(-1)
        yield _Area(
            knot=knot,
            box=np.s_[CELL_PX * top : CELL_PX * bottom, CELL_PX * left : CELL_PX * right],
            nodes=F.pad(nodes, (0, 1), value=knot),
            cost=DISTANCE_COST / scale * distance + is_outside * _EXCLUDED_NODE_COST,
        )


def _bound_tracks(
    xy: np.ndarray, visible: np.ndarray, members: list[slice], margin: float
) -> np.ndarray:
    """Find the bounding box of the visible tracks of each knot in each frame.

    Args:
        xy: (B, N, 2) track positions.
        visible: (B, N, 1) mask of the visible positions.
        members: Tracks of each of the K knots.
        margin: Distance in pixels by which the boxes are enlarged.

    Returns:
        (K, 2, B, 2) low and high corners. With fewer than `NUM_NEAREST` tracks, a box is empty.
    """
    boxes = np.empty((len(members), 2, len(xy), 2), np.float32)
    for (low, high), tracks in zip(boxes, members, strict=True):
        has_enough = visible[:, tracks].sum(1, keepdims=True) >= NUM_NEAREST
        used = visible[:, tracks] & has_enough
        low[:] = xy[:, tracks].min(1, initial=np.inf, where=used) - margin
        high[:] = xy[:, tracks].max(1, initial=-np.inf, where=used) + margin
    return boxes


def _measure_track_distance(nodes: Tensor, xy: Tensor) -> Tensor:
    """Return the mean distance (B, r, c) of nodes (r, c, 2) from the nearest tracks (B, n, 2)."""
    rows, columns, _ = nodes.shape
    queries = nodes.expand(len(xy), -1, -1, -1).reshape(-1, 2)
    frames = torch.arange(len(queries), device=nodes.device) // (rows * columns)
    nearest = NearestPoints(xy).find(frames, queries, NUM_NEAREST)
    offsets = xy[frames[:, None], nearest] - queries[:, None]
    return offsets.norm(dim=-1).mean(1).view(-1, rows, columns)


def _list_compared_frames(times: Tensor, num_frames: int) -> tuple[Tensor, Tensor]:
    """Return the earlier and the later frames (2, G, B) of frames (B,), and their weights.

    A side with a single frame says little, and is replaced by the other side if that has more.
    Frames beyond the video become frame 0, with a weight of 0.
    """
    gaps = times.new_tensor(COMPARED_GAPS)[:, None]
    frames = torch.stack([times - gaps, times + gaps])
    count = ((frames >= 0) & (frames < num_frames)).sum(1, keepdim=True)
    has_enough = count >= count.amax(0).clamp(max=2)
    frames = frames.where(has_enough, frames.flip(0))

    exists = (frames >= 0) & (frames < num_frames)
    return frames * exists, exists / exists.sum(1, keepdim=True)


def _move_nodes(
    bijection: Bijection, areas: list[_Area], times: Tensor, targets: Tensor
) -> list[Tensor]:
    """Map each area's nodes from frames (B,) to targets (2, G, B), giving (2, G, B, r, c, 2)."""
    # The areas share their calls, each of which costs a GPU hundreds of kernel launches.
    nodes = [area.nodes.flatten(0, 1) for area in areas]
    chunk_size = max(1, MAX_NODES // targets.numel())
    moved = []
    for chunk in torch.cat(nodes).split(chunk_size):
        canonical = bijection(chunk, times[:, None])
        moved.append(bijection.inverse(canonical, targets[..., None])[..., :2])

    paths = torch.cat(moved, -2).split([len(points) for points in nodes], -2)
    return [
        path.unflatten(-2, area.nodes.shape[:2]) for area, path in zip(areas, paths, strict=True)
    ]


def _measure_color_error(
    video: Tensor, colors: Tensor, nodes: Tensor, frames: Tensor, weight: Tensor
) -> Tensor:
    """Compare the pixels of a box with the positions that they move to in other frames.

    Args:
        video: (T, h, w, 3) uint8 frames.
        colors: (3, B, rows, columns) colors of the box.
        nodes: (2, G, B, r, c, 2) positions of the box's nodes in earlier and in later frames.
        frames: (2, G, B) indices of these frames.
        weight: (2, G, B) their weights, which sum to 1 over G.

    Returns:
        (2, B, rows, columns) truncated, averaged and blurred differences, in gray levels.
    """
    xy = interpolate_nodes(nodes, colors.shape[-2:])
    warped = sample_video(video, xy, frames[..., None, None]).movedim(-1, 0)
    red, green, blue = warped.sub_(colors[:, None, None]).abs_()

    red_weight, green_weight, blue_weight = LUMA_WEIGHTS
    error = red.mul_(red_weight).add_(green, alpha=green_weight).add_(blue, alpha=blue_weight)
    error.clamp_(max=MAX_COLOR_ERROR)
    return _blur(error.mul_(weight[..., None, None]).sum(1))


def _blur(images: Tensor) -> Tensor:
    """Filter images (2, B, h, w) with `BLUR_TAPS` along both axes, replicating the border."""
    radius = len(BLUR_TAPS) // 2
    images = F.pad(images, (radius, radius, radius, radius), mode="replicate")
    for axis in (2, 3):
        first, *others = images.unfold(axis, len(BLUR_TAPS), 1).unbind(-1)
        images = BLUR_TAPS[0] * first
        for shifted, tap in zip(others, BLUR_TAPS[1:], strict=True):
            images.add_(shifted, alpha=tap)
    return images
