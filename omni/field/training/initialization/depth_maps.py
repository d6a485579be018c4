"""Estimate the depth knot of the surface that each pixel shows, from the warm-started motion.

These depth maps initialize the volume. During rendering they remain a prior, which keeps surfaces
opaque whose colors the motion does not explain, such as fast limbs.

Shapes: T frames, B frames of a batch, K depth knots, N tracks, h x w processing pixels.
"""

from collections.abc import Iterator
from dataclasses import dataclass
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

COMPARED_GAPS = (1, 2, 4)
"""Frame gaps at which the motion at a knot is checked against the images."""

LUMA_WEIGHTS = 0.299, 0.587, 0.114
"""Weights of the channels in a color difference."""

BLUR_TAPS = 0.0545, 0.2442, 0.4026, 0.2442, 0.0545
"""Gaussian filter, of one pixel, that averages these differences."""

NUM_NEAREST = 3
"""Number of a knot's tracks whose distances from a pixel are averaged."""

MAX_COLOR_ERROR = 30
"""Value at which color differences are truncated, in gray levels."""

DISTANCE_COST = 0.4
"""Cost in gray levels per pixel of distance to a knot's nearest tracks."""

MAX_DISTANCE_PX = 32.0
"""Distance from its tracks up to which a knot is examined."""

OTHER_OBJECT_COST = 4.0
"""Cost in gray levels of giving a pixel to a knot of another segmented object."""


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
        knot: The knot.
        box: Their rows and columns.
        nodes: (r, c, 3) points at that depth, which cover the box.
        cost: (B, r, c) cost of their distances from the knot's tracks.
    """

    knot: int
    box: tuple[slice, slice]
    nodes: Tensor
    cost: Tensor


_EXCLUDED_COST = 1e3
"""Cost from which a pixel does not get a knot."""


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
        (B, h, w) uint8 knots on that device. Pixels far from all tracks get the last one.
    """
    device = video.device
    labels = bijection.bands.labels.tolist()
    images = video[batch].movedim(-1, 0).contiguous().float()
    shown = None if objects is None else torch.tensor(objects[batch]).to(device)
    knots = video.new_full(images.shape[1:], len(labels) - 1)
    lowest = torch.full_like(images[0], _EXCLUDED_COST)
    times = torch.arange(len(video), device=device)[batch]
    targets, shares = _list_compared_frames(times, len(video))
    size = video.shape[1], video.shape[2]
    if not (areas := list(_list_areas(tracks, batch, len(labels), size, device))):
        return knots
    # The areas share their calls, each of which costs a GPU hundreds of kernel launches.
    nodes = [area.nodes.flatten(0, 1) for area in areas]
    moved = [
        bijection.inverse(bijection(part, times[:, None]), targets[..., None])[..., :2]
        for part in torch.cat(nodes).split(max(1, MAX_NODES // targets.numel()))
    ]
    for area, path in zip(
        areas, torch.cat(moved, -2).split(list(map(len, nodes)), -2), strict=True
    ):
        best = lowest[:, *area.box]
        errors = []
        for side, frames, share in zip(path, targets, shares, strict=True):
            xy = interpolate_nodes(side.unflatten(-2, area.nodes.shape[:2]), best.shape[1:])
            seen = sample_video(video, xy, frames[..., None, None]).movedim(-1, 0)
            errors.append(_average_error(seen.sub_(images[:, None, :, *area.box]), share))
        # A pixel that is about to be occluded still matches the earlier frames, and vice versa.
        cost = (
            torch.minimum(*errors) + interpolate_nodes(area.cost[..., None], best.shape[1:])[..., 0]
        )
        if shown is not None:
            cost.add_(shown[:, *area.box] != labels[area.knot], alpha=OTHER_OBJECT_COST)
        knots[:, *area.box].masked_fill_(cost < best, area.knot)
        best.clamp_(max=cost)
    return knots


def _list_areas(
    tracks: DepthTracks, batch: slice, num_knots: int, size: tuple[int, int], device: torch.device
) -> Iterator[_Area]:
    """Yield the surroundings of the tracks of each knot, in the frames that have enough of them."""
    scale = tolerance_scale(size)
    lattice = make_nodes(size, device)
    margin = MAX_DISTANCE_PX * scale + CELL_PX / 2
    order = np.argsort(np.rint(tracks.depth), kind="stable")
    bounds = np.rint(tracks.depth)[order].searchsorted(np.arange(num_knots + 1)).tolist()
    members = list(map(slice, bounds[:-1], bounds[1:]))
    xy = tracks.xy[batch, order]
    seen = tracks.weight[batch, order, None] > 0.02
    boxes = np.empty((num_knots, 2, len(xy), 2), np.float32)
    for (low, high), rows in zip(boxes, members, strict=True):
        used = seen[:, rows] & (seen[:, rows].sum(1, keepdims=True) >= NUM_NEAREST)
        low[:] = xy[:, rows].min(1, initial=np.inf, where=used) - margin
        high[:] = xy[:, rows].max(1, initial=-np.inf, where=used) + margin
    arrays = np.where(seen, xy, -1e6), boxes[..., None, None, :]
    positions, limits = (torch.tensor(values).float().to(device) for values in arrays)
    for knot, (low, high) in enumerate(boxes / CELL_PX):
        cells = np.clip(
            [np.floor(low.min(0)), np.ceil(high.max(0))], 0, np.subtract(lattice.shape[1::-1], 1)
        )
        (left, top), (right, bottom) = cells.astype(int).tolist()
        if left >= right or top >= bottom:
            continue
        nodes = lattice[top : bottom + 1, left : right + 1]
        points = positions[:, members[knot]]
        start, end = limits[knot]
        queries = nodes.expand(len(xy), -1, -1, -1).reshape(-1, 2)
        sets = torch.arange(len(queries), device=device) // (len(queries) // len(xy))
        nearest = points[sets[:, None], NearestPoints(points).find(sets, queries, NUM_NEAREST)]
        distance = (nearest - queries[:, None]).norm(dim=-1).mean(1).view(-1, *nodes.shape[:2])
        # The factor excludes all pixels of the cells around a node.
        outside = ((nodes < start) | (nodes > end)).any(-1) * (8 * CELL_PX**2 * _EXCLUDED_COST)
        box = np.s_[CELL_PX * top : CELL_PX * bottom, CELL_PX * left : CELL_PX * right]
        cost = DISTANCE_COST / scale * distance + outside
        yield _Area(knot, box, F.pad(nodes, (0, 1), value=knot), cost)


def _list_compared_frames(times: Tensor, num_frames: int) -> tuple[Tensor, Tensor]:
    """Return the earlier and the later frames (2, gaps, B) of frames (B,), and their weights.

    A side with a single frame says little, and is replaced by the other one if that has more.
    """
    gaps = times.new_tensor(COMPARED_GAPS)[:, None]
    frames = torch.stack([times - gaps, times + gaps])
    count = ((frames >= 0) & (frames < num_frames)).sum(1, keepdim=True)
    frames = frames.where(count >= count.amax(0).clamp(max=2), frames.flip(0))
    exists = (frames >= 0) & (frames < num_frames)
    return frames * exists, exists / exists.sum(1, keepdim=True)


def _average_error(differences: Tensor, share: Tensor) -> Tensor:
    """Truncate, average and blur differences (3, gaps, B, h, w), which are overwritten."""
    red, green, blue = differences.abs_()
    a, b, c = LUMA_WEIGHTS
    error = red.mul_(a).add_(green, alpha=b).add_(blue, alpha=c).clamp_(max=MAX_COLOR_ERROR)
    error = F.pad(
        error.mul_(share[..., None, None]).sum(0), (len(BLUR_TAPS) // 2,) * 4, "replicate"
    )
    for axis in (1, 2):
        first, *others = error.unfold(axis, len(BLUR_TAPS), 1).unbind(-1)
        error = BLUR_TAPS[0] * first
        for shifted, tap in zip(others, BLUR_TAPS[1:], strict=True):
            error.add_(shifted, alpha=tap)
    return error
