"""Which pixels move with a thing, and which with its surroundings.

A second thing that looks like the first, or a foot that looks like the ground, is told apart by its
motion. A homography follows the surroundings from a frame to others; what it takes elsewhere than
the flow does, moves on its own.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.core.region import Region
from omni.editing.mask_refinement import discount_logits
from omni.geometry.coords import inside, length, pixel_centers, transform_points
from omni.tracking.flow_graph import FlowGraph

__all__ = [
    "compute_motion_logits",
    "estimate_residual_speed",
    "find_static_pixels",
    "suppress_boundary_logits",
]

GRID_STEP_PX = 2
"""Distance of the processing pixels that are followed."""

FLOW_TOLERANCE_PX = 1.5
"""Forward-backward error in pixels up to which flow counts."""

MAX_FIT_POINTS, MIN_FIT_POINTS, MIN_INLIER_FRACTION = 800, 50, 0.4
"""Pixels to which a homography is fitted, the fewest, and the least share that it must meet."""

NUM_BINS, MIN_RESIDUAL_PX, MAX_RESIDUAL_PX = 24, 0.25, 64.0
"""Groups of distances on a logarithmic scale, and the first and the last distance in pixels."""

MAX_STATIC_SPEED_PX = 0.5
"""Processing pixels a frame from which something moves on its own."""

MAX_MOTION_LOGIT = 4.0
"""Largest log-odds by motion alone."""


def compute_motion_logits(t: int, links: FlowGraph, odds: np.ndarray) -> np.ndarray:
    """Log-odds (r, c) that pixels belong to a region, by how far they move beside its surroundings.

    Args:
        t: the frame, counted from 0.
        links: stored flows.
        odds: (H, W) float32 log-odds, from coarse knowledge.

    Returns:
        at every STEP-th processing pixel; 0 where no flow counts, or motion tells nothing.
    """
    grid = pixel_centers(links.size, GRID_STEP_PX)
    size = grid.shape[:2]
    region = cv2.resize(odds, size[::-1], interpolation=cv2.INTER_AREA).ravel() > 0
    away = np.full(region.shape, -1, np.float32)
    for _, sure, distance in _iterate_residuals(
        t, links, grid.reshape(-1, 2), np.flatnonzero(~region)
    ):
        away = np.where(sure, np.maximum(away, distance), away)
    group = np.log2(np.clip(away, MIN_RESIDUAL_PX, MAX_RESIDUAL_PX) / MIN_RESIDUAL_PX) * (
        (NUM_BINS - 1) / np.log2(MAX_RESIDUAL_PX / MIN_RESIDUAL_PX)
    )
    group, known = group.astype(int), away >= 0
    if min((known & region).sum(), (known & ~region).sum()) < MIN_FIT_POINTS:
        return np.zeros(size, np.float32)
    within, beside = (
        gaussian_filter1d(np.bincount(group[part], minlength=NUM_BINS) / part.sum(), 1)
        for part in (known & region, known & ~region)
    )
    ratio = np.log((within + 1e-3) / (beside + 1e-3)).clip(-MAX_MOTION_LOGIT, MAX_MOTION_LOGIT)
    return discount_logits(np.where(known, ratio[group], 0).astype(np.float32), region).reshape(
        size
    )


def suppress_boundary_logits(odds: np.ndarray) -> np.ndarray:
    """Log-odds (r, c) by motion, without those next to a border, over which flow is smeared."""
    box = np.ones((3, 3), np.uint8)
    return np.maximum(cv2.erode(odds, box), 0) + np.minimum(cv2.dilate(odds, box), 0)


def estimate_residual_speed(t: int, links: FlowGraph, masked: np.ndarray) -> np.ndarray:
    """How fast pixels move beside the surroundings of what is masked.

    Args:
        t: the frame, counted from 0.
        links: stored flows.
        masked: (H, W) bool.

    Returns:
        (r, c) float32 at every STEP-th processing pixel, in those pixels per frame, 0 where no flow
        counts.
    """
    grid = pixel_centers(links.size, GRID_STEP_PX)
    size = grid.shape[:2]
    around = cv2.resize(masked.astype(np.uint8), size[::-1], interpolation=cv2.INTER_NEAREST) == 0
    speed = np.zeros(around.size, np.float32)
    for gap, sure, distance in _iterate_residuals(
        t, links, grid.reshape(-1, 2), np.flatnonzero(around.ravel())
    ):
        speed = np.where(sure, np.maximum(speed, (distance - FLOW_TOLERANCE_PX) / gap), speed)
    # Flow is smeared over the borders of what moves.
    return cv2.dilate(speed.reshape(size), np.ones((3, 3), np.uint8))


def find_static_pixels(t: int, links: FlowGraph, region: Region, camera: np.ndarray) -> np.ndarray:
    """Return the (H, W) bool mask of the video's pixels that are not known to move on their own.

    Args:
        t: Index of the frame.
        links: Stored flows.
        region: Part of the video that the flows cover.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
    """
    grid = pixel_centers(links.size, GRID_STEP_PX)
    points = grid.reshape(-1, 2)
    deviation = np.zeros(len(points))
    for other in (t + step for gap in links.gaps[:2] for step in (-gap, gap)):
        if links.has_pair(t, other):
            expected = transform_points(
                np.linalg.solve(camera[other], camera[t]), region.to_original(points)
            )
            deviation += length(region.to_original(links.advect(t, other, points)[0]) - expected)
    # Fit only the half that follows the camera best, or a large object could pass as background.
    speed = estimate_residual_speed(
        t, links, (deviation > np.median(deviation)).reshape(grid.shape[:2])
    )
    return region.paste(cv2.resize(speed, region.extent[::-1]) < MAX_STATIC_SPEED_PX, True)


def _iterate_residuals(
    t: int, links: FlowGraph, points: np.ndarray, beside: np.ndarray
) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
    """For each stored flow: its gap, where (n,) it counts, and how far (n,) points (n, 2) are in
    pixels from where they would be if they moved as those `beside` do.
    """
    some = beside[np.linspace(0, len(beside) - 1, min(MAX_FIT_POINTS, len(beside))).astype(int)]
    for other in (t + step for gap in links.gaps for step in (-gap, gap)):
        if not (0 <= other < links.num_frames and links.has_pair(t, other)):
            continue
        there, error = links.advect(t, other, points)
        sure = (error < FLOW_TOLERANCE_PX) & inside(there, links.size)
        fitted = some[sure[some]]
        if len(fitted) < MIN_FIT_POINTS:
            continue
        homography, met = cv2.findHomography(
            points[fitted], there[fitted], cv2.RANSAC, FLOW_TOLERANCE_PX
        )
        if homography is not None and met.mean() >= MIN_INLIER_FRACTION:
            expected = cv2.perspectiveTransform(points[None], homography)[0]
            yield abs(other - t), sure, length(there - expected)
