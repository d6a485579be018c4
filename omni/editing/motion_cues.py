"""Separate moving objects from the background by their optical flow.

A homography models the background motion between two frames. Pixels whose flow deviates from it
move independently. This distinguishes objects that have similar colors.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.core.region import Region
from omni.editing.mask_refinement import discount_logits
from omni.geometry.coords import inside, length, pixel_centers, remap_image, transform_points
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.flow_graph import FlowGraph

__all__ = [
    "compute_motion_logits",
    "find_moving_objects",
    "find_static_pixels",
    "suppress_boundary_logits",
]

GRID_STEP_PX = 2
"""Spacing of the grid on which flow is sampled, in processing pixels."""

FLOW_TOLERANCE_PX = 1.5
"""Largest forward-backward error of reliable flow, and the RANSAC inlier threshold."""

MAX_FIT_POINTS = 800
"""Number of background pixels sampled to fit a homography."""

MIN_FIT_POINTS = 50
"""Minimum number of reliable pixels for a homography or histogram."""

MIN_INLIER_FRACTION = 0.4
"""Homographies with a lower fraction of inliers are discarded."""

NUM_BINS = 24
"""Number of logarithmic histogram bins from `MIN_RESIDUAL_PX` to `MAX_RESIDUAL_PX`."""

MIN_RESIDUAL_PX = 0.25

MAX_RESIDUAL_PX = 64.0

MAX_STATIC_SPEED_PX = 0.5
"""Residual speed, in processing pixels per frame, below which a pixel counts as static."""

MAX_MOTION_LOGIT = 4.0
"""Largest magnitude of the logit that motion contributes."""

OBJECT_GAPS = (1, 4, 16)
"""Frame offsets at which the outline of a labeled object is compared."""

MIN_STATIC_OVERLAP = 0.85
"""Fraction of a static object that the camera motion maps onto the same object."""


def compute_motion_logits(t: int, flow_graph: FlowGraph, logits: np.ndarray) -> np.ndarray:
    """Compute foreground logits from the motion of each pixel relative to the background.

    Args:
        t: Index of the frame.
        flow_graph: Stored flows.
        logits: (H, W) float32 coarse foreground logits.

    Returns:
        Logits on a grid with spacing `GRID_STEP_PX`; 0 where flow is unreliable or uninformative.
    """
    grid = pixel_centers(flow_graph.size, GRID_STEP_PX)
    size = grid.shape[:2]
    region = cv2.resize(logits, size[::-1], interpolation=cv2.INTER_AREA).ravel() > 0
    residual = np.full(region.shape, -1, np.float32)
    for _, reliable, distance in _iterate_residuals(
        t, flow_graph, grid.reshape(-1, 2), np.flatnonzero(~region)
    ):
        residual = np.where(reliable, np.maximum(residual, distance), residual)
    bins = np.log2(np.clip(residual, MIN_RESIDUAL_PX, MAX_RESIDUAL_PX) / MIN_RESIDUAL_PX) * (
        (NUM_BINS - 1) / np.log2(MAX_RESIDUAL_PX / MIN_RESIDUAL_PX)
    )
    bins, known = bins.astype(int), residual >= 0
    if min((known & region).sum(), (known & ~region).sum()) < MIN_FIT_POINTS:
        return np.zeros(size, np.float32)
    foreground, background = (
        gaussian_filter1d(np.bincount(bins[selection], minlength=NUM_BINS) / selection.sum(), 1)
        for selection in (known & region, known & ~region)
    )
    ratio = np.log((foreground + 1e-3) / (background + 1e-3)).clip(
        -MAX_MOTION_LOGIT, MAX_MOTION_LOGIT
    )
    return discount_logits(np.where(known, ratio[bins], 0).astype(np.float32), region).reshape(size)


def suppress_boundary_logits(logits: np.ndarray) -> np.ndarray:
    """Zero a 2D grid of motion logits next to sign changes, where flow is unreliable."""
    kernel = np.ones((3, 3), np.uint8)
    return np.maximum(cv2.erode(logits, kernel), 0) + np.minimum(cv2.dilate(logits, kernel), 0)


def _estimate_residual_speed(t: int, flow_graph: FlowGraph, masked: np.ndarray) -> np.ndarray:
    """Estimate the speed of each pixel relative to the background.

    Args:
        t: Index of the frame.
        flow_graph: Stored flows.
        masked: (H, W) bool mask of the pixels to exclude from the background fit.

    Returns:
        Speeds in processing pixels per frame, on a float32 grid with spacing `GRID_STEP_PX`; 0
        where flow is unreliable.
    """
    grid = pixel_centers(flow_graph.size, GRID_STEP_PX)
    size = grid.shape[:2]
    unmasked = cv2.resize(masked.astype(np.uint8), size[::-1], interpolation=cv2.INTER_NEAREST) == 0
    speed = np.zeros(unmasked.size, np.float32)
    for gap, reliable, distance in _iterate_residuals(
        t, flow_graph, grid.reshape(-1, 2), np.flatnonzero(unmasked.ravel())
    ):
        speed = np.where(reliable, np.maximum(speed, (distance - FLOW_TOLERANCE_PX) / gap), speed)
    # Flow is unreliable at the boundaries of moving objects.
    return cv2.dilate(speed.reshape(size), np.ones((3, 3), np.uint8))


def find_static_pixels(
    t: int, flow_graph: FlowGraph, region: Region, camera: np.ndarray
) -> np.ndarray:
    """Return the (H, W) bool mask of the video's pixels that are not known to move on their own.

    Args:
        t: Index of the frame.
        flow_graph: Stored flows.
        region: Part of the video that the flows cover.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
    """
    grid = pixel_centers(flow_graph.size, GRID_STEP_PX)
    points = grid.reshape(-1, 2)
    deviation = np.zeros(len(points))
    for other in (t + step for gap in flow_graph.gaps[:2] for step in (-gap, gap)):
        if flow_graph.has_pair(t, other):
            expected = transform_points(
                np.linalg.solve(camera[other], camera[t]), region.to_original(points)
            )
            deviation += length(
                region.to_original(flow_graph.advect(t, other, points)[0]) - expected
            )
    # Fit only the half that follows the camera best, or a large object could pass as background.
    speed = _estimate_residual_speed(
        t, flow_graph, (deviation > np.median(deviation)).reshape(grid.shape[:2])
    )
    return region.paste(cv2.resize(speed, region.extent[::-1]) < MAX_STATIC_SPEED_PX, True)


def find_moving_objects(
    t: int, labels: np.ndarray, shots: np.ndarray, region: Region, camera: np.ndarray
) -> np.ndarray:
    """Mark the labeled objects (h, w) of a frame, except those that are seen to stay in place.

    Unlike `find_static_pixels`, this also finds objects on which the flow fails.

    Args:
        t: Index of the frame.
        labels: (T, h, w) uint8 labels of the processed region.
        shots: (T,) shot of each frame.
        region: The processed region.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
    """
    own, points = np.asarray(labels[t]), region.to_original(pixel_centers(region.size))
    same, compared = np.zeros((2, 256))
    for s in (t + step for gap in OBJECT_GAPS for step in (-gap, gap)):
        if 0 <= s < len(labels) and shots[s] == shots[t]:
            xy = transform_points(np.linalg.solve(camera[s], camera[t]), points)
            found = remap_image(
                labels[s], region.to_processing(xy), UNKNOWN_LABEL, cv2.INTER_NEAREST
            )
            same += np.bincount(own[found == own], minlength=256)
            compared += np.bincount(own[found != UNKNOWN_LABEL], minlength=256)
    moves = same <= MIN_STATIC_OVERLAP * compared
    moves[[0, UNKNOWN_LABEL]] = False
    return cv2.dilate(moves[own].view(np.uint8), np.ones((5, 5), np.uint8)) > 0


def _iterate_residuals(
    t: int, flow_graph: FlowGraph, points: np.ndarray, background: np.ndarray
) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
    """Compare each stored flow from frame `t` with a homography fitted to `points[background]`.

    Yields:
        The frame gap, an (N,) mask of reliable flow, and the (N,) residuals in pixels.
    """
    samples = background[
        np.linspace(0, len(background) - 1, min(MAX_FIT_POINTS, len(background))).astype(int)
    ]
    for other in (t + step for gap in flow_graph.gaps for step in (-gap, gap)):
        if not (0 <= other < flow_graph.num_frames and flow_graph.has_pair(t, other)):
            continue
        flow_xy, error = flow_graph.advect(t, other, points)
        reliable = (error < FLOW_TOLERANCE_PX) & inside(flow_xy, flow_graph.size)
        fitted = samples[reliable[samples]]
        if len(fitted) < MIN_FIT_POINTS:
            continue
        homography, inliers = cv2.findHomography(
            points[fitted], flow_xy[fitted], cv2.RANSAC, FLOW_TOLERANCE_PX
        )
        if homography is not None and inliers.mean() >= MIN_INLIER_FRACTION:
            expected = cv2.perspectiveTransform(points[None], homography)[0]
            yield abs(other - t), reliable, length(flow_xy - expected)
