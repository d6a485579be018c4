"""Find the static pixels of a frame, which are the only ones that may fill another's borders."""

import cv2
import numpy as np

from omni.apps.shared.masks.motion_cues import FLOW_TOLERANCE_PX, GRID_STEP_PX, iterate_residuals
from omni.correspondences import FlowGraph
from omni.geometry.coords import length, pixel_centers, remap_image, transform_points
from omni.geometry.region import Region
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["find_moving_objects", "find_static_pixels"]

MAX_STATIC_SPEED_PX = 0.5
"""Residual speed, in processing pixels per frame, below which a pixel counts as static."""

OBJECT_GAPS = (1, 4, 16)
"""Frame offsets at which the outline of a labeled object is compared."""

MIN_STATIC_OVERLAP = 0.85
"""Fraction of a static object that the camera motion maps onto the same object."""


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
    for other in (t + step for gap in flow_graph.typical_gaps[:2] for step in (-gap, gap)):
        moved, error = flow_graph.follow(t, other, points)
        if np.isfinite(error).all():
            expected = transform_points(
                np.linalg.solve(camera[other], camera[t]), region.to_original(points)
            )
            deviation += length(region.to_original(moved) - expected)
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
    own = np.asarray(labels[t])
    points = region.to_original(pixel_centers(region.size))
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
    for gap, reliable, distance in iterate_residuals(
        t, flow_graph, grid.reshape(-1, 2), np.flatnonzero(unmasked.ravel())
    ):
        speed = np.where(reliable, np.maximum(speed, (distance - FLOW_TOLERANCE_PX) / gap), speed)
    # Flow is unreliable at the boundaries of moving objects.
    return cv2.dilate(speed.reshape(size), np.ones((3, 3), np.uint8))
