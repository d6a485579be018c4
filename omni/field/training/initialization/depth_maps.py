"""Estimate the depth knot of the surface that each pixel shows, from the warm-started motion.

These depth maps initialize the volume. During rendering they remain a prior, which keeps surfaces
opaque whose colors the motion does not explain, such as fast limbs.

Shapes: T frames, K depth knots, N tracks, h x w processing pixels.
"""

from dataclasses import dataclass

import cv2
import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.field.model.bijection import Bijection
from omni.geometry.coords import make_coarse_grid, remap_image, tolerance_scale

__all__ = ["DepthTracks", "estimate_depth_map"]

COMPARED_GAPS = (1, 2, 4)
"""Frame gaps at which the motion at a knot is checked against the images."""

GRID_SPACING_PX = 8
"""Spacing of the points at which the motion is evaluated exactly."""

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
    (height, width), labels = frames.shape[1:3], bijection.bands.labels.tolist()
    knots, device = np.full((height, width), len(labels) - 1, np.uint8), bijection.device
    lowest, scale = np.full((height, width), np.inf, np.float32), tolerance_scale((height, width))
    sides = _list_compared_frames(t, len(frames))
    targets = [s for side in sides for s in side]
    times = torch.tensor(targets, device=device)[:, None, None]
    for knot, label in enumerate(labels):
        points = tracks.xy[t, (np.rint(tracks.depth) == knot) & (tracks.weight[t] > 0.02)]
        if len(points) < 3:
            continue
        margin = MAX_DISTANCE_PX * scale
        bounds = np.clip([points.min(0) - margin, points.max(0) + margin], 0, (width, height))
        (left, top), (right, bottom) = bounds.astype(int)
        box = np.s_[top:bottom, left:right]
        grid, upsample = make_coarse_grid((bottom - top, right - left), GRID_SPACING_PX)
        grid += (left, top)
        distance = np.mean(cKDTree(points).query(grid, 3)[0], -1).astype(np.float32) / scale
        local = torch.from_numpy(np.dstack([grid, np.full_like(distance, knot)]))
        with torch.no_grad():
            canonical = bijection(local.to(device), torch.tensor(t, device=device))
            moved = bijection.inverse(canonical, times)[..., :2].contiguous()
        maps = zip(targets, map(upsample, moved.cpu().numpy()), strict=True)
        warped = {s: remap_image(frames[s], xy) for s, xy in maps}
        # A pixel that is about to be occluded still matches the earlier frames, and vice versa.
        errors = [_compute_color_error(frames[t][box], [warped[s] for s in side]) for side in sides]
        cost = np.min(errors, 0) + DISTANCE_COST * upsample(distance)
        if objects is not None:
            cost += np.float32(OTHER_OBJECT_COST) * (objects[t][box] != label)
        np.putmask(knots[box], cost < lowest[box], knot)
        np.minimum(lowest[box], cost, out=lowest[box])
    return knots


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
