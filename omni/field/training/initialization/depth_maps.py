"""Estimate the depth knot of the surface that each pixel shows, from the warm-started motion.

These depth maps initialize the volume. During rendering they remain a prior, which keeps surfaces
opaque whose colors the motion does not explain, such as fast limbs.

Shapes: T frames, K depth knots, N tracks, h x w processing pixels.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.field.model.bijection import Bijection
from omni.geometry.coords import make_coarse_grid, remap_image, tolerance_scale

__all__ = ["MAX_POINTS", "DepthTracks", "estimate_depth_map"]

COMPARED_GAPS = (1, 2, 4)
"""Frame gaps at which the motion at a knot is checked against the images."""

GRID_SPACING_PX = 8
"""Spacing of the points at which the motion is evaluated exactly."""

MAX_POINTS = 2**18
"""Number of such points that are mapped at once."""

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
    """The pixels that may show a knot.

    Attributes:
        knot: The knot.
        box: Their rows and columns.
        grid: (r, c, 3) points at that depth, which cover the box.
        distance: (r, c) their distances from the knot's tracks, at a 256 px short side.
        upsample: Interpolates values on the grid at the pixels.
    """

    knot: int
    box: tuple[slice, slice]
    grid: np.ndarray
    distance: np.ndarray
    upsample: Callable[[np.ndarray], np.ndarray]


def estimate_depth_map(
    t: int,
    frames: np.ndarray,
    objects: np.ndarray | None,
    bijection: Bijection,
    tracks: DepthTracks,
) -> np.ndarray:
    """Give each pixel of a frame the knot of nearby tracks whose motion preserves its color best.

    Args:
        t: Frame index.
        frames: (T, h, w, 3) uint8 frames.
        objects: (T, h, w) labels of the segmented objects, or None.
        bijection: Motion of all frames, which is evaluated on its device.
        tracks: Tracks that the motion was fitted to.

    Returns:
        (h, w) uint8 knots. Pixels far from all tracks get the last one.
    """
    size, labels = (frames.shape[1], frames.shape[2]), bijection.bands.labels.tolist()
    knots, lowest = np.full(size, len(labels) - 1, np.uint8), np.full(size, np.inf, np.float32)
    sides = _list_compared_frames(t, len(frames))
    targets = [s for side in sides for s in side]
    areas = list(_list_areas(tracks, t, len(labels), size))
    paths = _move_grids(bijection, [area.grid for area in areas], t, targets) if areas else []
    for (knot, box, _, distance, upsample), path in zip(areas, paths, strict=True):
        maps = zip(targets, map(upsample, path), strict=True)
        warped = {s: remap_image(frames[s], xy) for s, xy in maps}
        # A pixel that is about to be occluded still matches the earlier frames, and vice versa.
        errors = [_compute_color_error(frames[t][box], [warped[s] for s in side]) for side in sides]
        cost = np.min(errors, 0) + DISTANCE_COST * upsample(distance)
        if objects is not None:
            cost += np.float32(OTHER_OBJECT_COST) * (objects[t][box] != labels[knot])
        np.putmask(knots[box], cost < lowest[box], knot)
        np.minimum(lowest[box], cost, out=lowest[box])
    return knots


def _list_areas(
    tracks: DepthTracks, t: int, num_knots: int, size: tuple[int, int]
) -> Iterator[_Area]:
    """Yield the surroundings of the tracks of each knot that has enough of them in a frame."""
    scale = tolerance_scale(size)
    for knot in range(num_knots):
        points = tracks.xy[t, (np.rint(tracks.depth) == knot) & (tracks.weight[t] > 0.02)]
        if len(points) < 3:
            continue
        margin = MAX_DISTANCE_PX * scale
        bounds = np.clip([points.min(0) - margin, points.max(0) + margin], 0, size[::-1])
        (left, top), (right, bottom) = bounds.astype(int)
        grid, upsample = make_coarse_grid((bottom - top, right - left), GRID_SPACING_PX)
        grid += (left, top)
        distance = np.mean(cKDTree(points).query(grid, 3)[0], -1).astype(np.float32) / scale
        grid = np.dstack([grid, np.full_like(distance, knot)])
        yield _Area(knot, np.s_[top:bottom, left:right], grid, distance, upsample)


@torch.no_grad()
def _move_grids(
    bijection: Bijection, grids: list[np.ndarray], t: int, targets: list[int]
) -> list[np.ndarray]:
    """Map grids (r, c, 3) of a frame to positions (F, r, c, 2) in others.

    They share one call, which costs a GPU hundreds of kernel launches whatever its size.
    """
    times = torch.tensor([t, *targets], device=bijection.device)
    flat = [grid.reshape(-1, 3) for grid in grids]
    batches = (
        torch.from_numpy(np.concatenate(flat)).to(times.device).split(MAX_POINTS // len(times))
    )
    moved = [bijection.inverse(bijection(batch, times[0]), times[1:, None]) for batch in batches]
    paths = torch.cat(moved, 1)[..., :2].contiguous().cpu().split(list(map(len, flat)), 1)
    return [
        path.unflatten(1, grid.shape[:2]).numpy() for path, grid in zip(paths, grids, strict=True)
    ]


def _list_compared_frames(t: int, num_frames: int) -> list[list[int]]:
    """List the earlier and the later frames to compare with; avoid a side with a single frame."""
    sides = [
        [t + sign * gap for gap in COMPARED_GAPS if 0 <= t + sign * gap < num_frames]
        for sign in (-1, 1)
    ]
    return [side for side in sides if len(side) >= min(2, max(map(len, sides)))]


def _compute_color_error(image: np.ndarray, others: list[np.ndarray]) -> np.ndarray:
    """Return the blurred, truncated mean difference (h, w) of uint8 images, in gray levels."""
    total = np.zeros(image.shape[:2], np.float32)
    for other in others:
        difference = cv2.cvtColor(cv2.absdiff(image, other), cv2.COLOR_RGB2GRAY)
        total += np.minimum(difference, MAX_COLOR_ERROR)
    return cv2.GaussianBlur(total / len(others), (5, 5), 1.0)
