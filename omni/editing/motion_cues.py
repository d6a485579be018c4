"""Which pixels move with a thing, and which with its surroundings.

A second thing that looks like the first, or a foot that looks like the ground, is told apart by its
motion. A homography follows the surroundings from a frame to others; what it takes elsewhere than
the flow does, moves on its own.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.editing.mask_refinement import discounted
from omni.geometry.coords import Region, inside, length, mapped, pixel_centers
from omni.tracking.flow_graph import Links

__all__ = ["by_motion", "own_speed", "still_pixels", "unmixed"]

STEP = 2
"""Distance of the processing pixels that are followed."""

CYCLE = 1.5
"""Forward-backward error in pixels up to which flow counts."""

POINTS, FEWEST, INLIERS = 800, 50, 0.4
"""Pixels to which a homography is fitted, the fewest, and the least share that it must meet."""

BINS, LEAST, MOST = 24, 0.25, 64.0
"""Groups of distances on a logarithmic scale, and the first and the last distance in pixels."""

OWN = 0.5
"""Processing pixels a frame from which something moves on its own."""

LARGEST = 4.0
"""Largest log-odds by motion alone."""


def by_motion(t: int, links: Links, odds: np.ndarray) -> np.ndarray:
    """Log-odds (r, c) that pixels belong to a region, by how far they move beside its surroundings.

    Args:
        t: the frame, counted from 0.
        links: stored flows.
        odds: (H, W) float32 log-odds, from coarse knowledge.

    Returns:
        at every STEP-th processing pixel; 0 where no flow counts, or motion tells nothing.
    """
    grid = pixel_centers(links.size, STEP)
    size = grid.shape[:2]
    region = cv2.resize(odds, size[::-1], interpolation=cv2.INTER_AREA).ravel() > 0
    away = np.full(region.shape, -1, np.float32)
    for _, sure, distance in _departures(t, links, grid.reshape(-1, 2), np.flatnonzero(~region)):
        away = np.where(sure, np.maximum(away, distance), away)
    group = np.log2(np.clip(away, LEAST, MOST) / LEAST) * ((BINS - 1) / np.log2(MOST / LEAST))
    group, known = group.astype(int), away >= 0
    if min((known & region).sum(), (known & ~region).sum()) < FEWEST:
        return np.zeros(size, np.float32)
    within, beside = (
        gaussian_filter1d(np.bincount(group[part], minlength=BINS) / part.sum(), 1)
        for part in (known & region, known & ~region)
    )
    ratio = np.log((within + 1e-3) / (beside + 1e-3)).clip(-LARGEST, LARGEST)
    return discounted(np.where(known, ratio[group], 0).astype(np.float32), region).reshape(size)


def unmixed(odds: np.ndarray) -> np.ndarray:
    """Log-odds (r, c) by motion, without those next to a border, over which flow is smeared."""
    box = np.ones((3, 3), np.uint8)
    return np.maximum(cv2.erode(odds, box), 0) + np.minimum(cv2.dilate(odds, box), 0)


def own_speed(t: int, links: Links, masked: np.ndarray) -> np.ndarray:
    """How fast pixels move beside the surroundings of what is masked.

    Args:
        t: the frame, counted from 0.
        links: stored flows.
        masked: (H, W) bool.

    Returns:
        (r, c) float32 at every STEP-th processing pixel, in those pixels per frame, 0 where no flow
        counts.
    """
    grid = pixel_centers(links.size, STEP)
    size = grid.shape[:2]
    around = cv2.resize(masked.astype(np.uint8), size[::-1], interpolation=cv2.INTER_NEAREST) == 0
    speed = np.zeros(around.size, np.float32)
    for gap, sure, distance in _departures(
        t, links, grid.reshape(-1, 2), np.flatnonzero(around.ravel())
    ):
        speed = np.where(sure, np.maximum(speed, (distance - CYCLE) / gap), speed)
    # Flow is smeared over the borders of what moves.
    return cv2.dilate(speed.reshape(size), np.ones((3, 3), np.uint8))


def still_pixels(t: int, links: Links, region: Region, camera: np.ndarray) -> np.ndarray:
    """Return the (H, W) bool mask of the video's pixels that are not known to move on their own.

    Args:
        t: Index of the frame.
        links: Stored flows.
        region: Part of the video that the flows cover.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
    """
    grid = pixel_centers(links.size, STEP)
    points = grid.reshape(-1, 2)
    deviation = np.zeros(len(points))
    for other in (t + step for gap in links.gaps[:2] for step in (-gap, gap)):
        if links.stored(t, other):
            expected = mapped(np.linalg.solve(camera[other], camera[t]), region.original(points))
            deviation += length(region.original(links.follow(t, other, points)[0]) - expected)
    # Fit only the half that follows the camera best, or a large object could pass as background.
    speed = own_speed(t, links, (deviation > np.median(deviation)).reshape(grid.shape[:2]))
    return region.laid(cv2.resize(speed, region.extent[::-1]) < OWN, True)


def _departures(
    t: int, links: Links, points: np.ndarray, beside: np.ndarray
) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
    """For each stored flow: its gap, where (n,) it counts, and how far (n,) points (n, 2) are in
    pixels from where they would be if they moved as those `beside` do.
    """
    some = beside[np.linspace(0, len(beside) - 1, min(POINTS, len(beside))).astype(int)]
    for other in (t + step for gap in links.gaps for step in (-gap, gap)):
        if not (0 <= other < links.num_frames and links.stored(t, other)):
            continue
        there, error = links.follow(t, other, points)
        sure = (error < CYCLE) & inside(there, links.size)
        fitted = some[sure[some]]
        if len(fitted) < FEWEST:
            continue
        homography, met = cv2.findHomography(points[fitted], there[fitted], cv2.RANSAC, CYCLE)
        if homography is not None and met.mean() >= INLIERS:
            expected = cv2.perspectiveTransform(points[None], homography)[0]
            yield abs(other - t), sure, length(there - expected)
