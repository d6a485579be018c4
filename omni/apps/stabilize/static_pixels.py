"""Find the static pixels of a frame, which are the only ones that may fill another's borders."""

from collections.abc import Iterator

import cv2
import numpy as np

from omni.apps.shared.inpainting.transients import (
    MIN_VOTES,
    find_transients,
    list_neighbors,
    make_view,
)
from omni.apps.shared.masks.motion_cues import (
    FLOW_TOLERANCE_PX,
    GRID_STEP_PX,
    MIN_FIT_POINTS,
    iterate_residuals,
)
from omni.apps.shared.regions import keep_connected, measure_distance
from omni.correspondences import FlowGraph
from omni.geometry.coords import (
    inside,
    length,
    pixel_centers,
    remap_image,
    tolerance_scale,
    transform_points,
)
from omni.geometry.labels import dilate, dilate_square, erode_square, resize_nearest
from omni.geometry.region import Region
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["find_background", "find_moving_objects", "find_near_scenery"]

MAX_STATIC_SPEED_PX = 0.5
"""Residual speed, in processing pixels per frame, below which a pixel counts as static."""

OBJECT_GAPS = (1, 4, 16)
"""Frame offsets at which the outline of a labeled object is compared."""

MIN_STATIC_OVERLAP = 0.85
"""Fraction of a static object that the camera motion maps onto the same object."""

VIEW_GAPS = (3, 7, 15)
"""Frame offsets at which the colors of a frame are compared."""

PARALLAX_PX = 0.3
"""Misalignment per frame that this comparison tolerates, at a 256 px short side."""

TRANSIENT_MARGIN_PX = 4
"""Margin for the faint edges of what the comparison finds, at a 256 px short side."""

MIN_TRANSIENT_AREA_PX2 = 60
"""Area that such a find needs unless it adjoins a moving object, at a 256 px short side."""

MIN_CONFIRMED_FRACTION = 0.05
"""Fraction of a region with deviating flow whose colors must deviate too."""

SHADOW_RADIUS = 1.0
"""Distance within which any change may be an object's shadow, per square root of its area."""

EPIPOLAR_STEP_PX = 6
"""Spacing of the points whose flow is tested for parallax, in processing pixels."""

MIN_SCENERY_FRACTION = 0.02
"""Fraction of the frame that must show parallax for that to excuse a deviating flow."""


def find_background(store: Store, flow_graph: FlowGraph, camera: np.ndarray, t: int) -> np.ndarray:
    """Return the (H, W) bool mask of the video's pixels that show no moving object or shadow.

    Args:
        store: Frames and labels of the video.
        flow_graph: Stored flows.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
        t: Index of the frame.
    """
    region = store.region
    scale = tolerance_scale(store.size)
    views = [
        make_view(store.frames[s], xy, PARALLAX_PX * abs(s - t))
        for s, xy in _follow_camera(t, VIEW_GAPS, store.shots, region, camera)
    ]
    transients = find_transients(np.asarray(store.frames[t]), views)
    # Flow is arbitrary in a clear sky, so colors must confirm it wherever they can be compared.
    is_compared = np.sum([view.valid for view in views], 0) >= MIN_VOTES
    by_flow = _find_moving_pixels(t, flow_graph, region, camera)
    moving = keep_connected(by_flow, transients | ~is_compared, min_fraction=MIN_CONFIRMED_FRACTION)
    objects = np.zeros_like(moving)
    if store.labels is not None:
        objects = find_moving_objects(t, store.labels, store.shots, region, camera)
    moving |= objects
    # Lone specks are fine texture that parallax or the lens has displaced.
    grown = dilate(transients, TRANSIENT_MARGIN_PX * scale) | moving
    moving |= keep_connected(grown, transients | moving, min_area=MIN_TRANSIENT_AREA_PX2 * scale**2)
    if store.objects is not None and store.masks is None:  # all large moving objects are labeled
        distance = measure_distance(objects, exact=False)
        apart = distance > SHADOW_RADIUS * np.sqrt(objects.sum())
        moving &= ~find_near_scenery(t, flow_graph, moving & apart, ~moving)
    return ~region.paste(resize_nearest(moving, region.extent) > 0)


def find_near_scenery(
    t: int, flow_graph: FlowGraph, suspects: np.ndarray, static: np.ndarray
) -> np.ndarray:
    """Mark the `suspects` (h, w) that are static, and only deviate from `static` by parallax.

    They must share one epipolar geometry with it. Since any single object that moves straight does
    so too, they must also be too many to have been overlooked as an object.
    """
    grid = pixel_centers(flow_graph.size, EPIPOLAR_STEP_PX)
    is_suspect, is_static = (
        resize_nearest(mask, grid.shape[:2]) > 0 for mask in (suspects, static)
    )
    if is_suspect.mean() < MIN_SCENERY_FRACTION:
        return np.zeros_like(suspects)
    agrees, contradicts = np.zeros((2, *is_suspect.shape), bool)
    for s in (t + step for gap in flow_graph.typical_gaps[:2] for step in (-gap, gap)):
        end, error = flow_graph.follow(t, s, grid.reshape(-1, 2))
        reliable = (error < FLOW_TOLERANCE_PX) & inside(end, flow_graph.size)
        used = reliable.reshape(is_suspect.shape) & (is_suspect | is_static)
        if used.sum() < MIN_FIT_POINTS:
            continue
        _, inliers = cv2.findFundamentalMat(
            grid[used], end[used.ravel()], cv2.FM_RANSAC, FLOW_TOLERANCE_PX, 0.99, 200
        )
        if inliers is not None:
            agrees[used] |= inliers[:, 0] > 0
            contradicts[used] |= inliers[:, 0] == 0
    if (is_suspect & agrees & ~contradicts).mean() < MIN_SCENERY_FRACTION:
        return np.zeros_like(suspects)
    # Single outliers are errors of the flow at the edges of the scenery.
    movers = dilate_square(erode_square(is_suspect & contradicts, 1), 2)
    return suspects & (resize_nearest(movers, flow_graph.size) == 0)


def _follow_camera(
    t: int, gaps: tuple[int, ...], shots: np.ndarray, region: Region, camera: np.ndarray
) -> Iterator[tuple[int, np.ndarray]]:
    """Yield the frames at `gaps` from `t`, with its processing pixels (h, w, 2) in them."""
    points = region.to_original(pixel_centers(region.size))
    for s in list_neighbors(t, gaps, shots):
        xy = cv2.perspectiveTransform(points, np.linalg.solve(camera[s], camera[t]))
        yield s, region.to_processing(xy)


def _find_moving_pixels(
    t: int, flow_graph: FlowGraph, region: Region, camera: np.ndarray
) -> np.ndarray:
    """Mark the processing pixels (h, w) whose flow deviates from that of the `camera`."""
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
    background = np.flatnonzero(~(deviation > np.median(deviation)))
    speed = np.zeros(len(points), np.float32)
    for gap, reliable, distance in iterate_residuals(t, flow_graph, points, background):
        speed = np.where(reliable, np.maximum(speed, (distance - FLOW_TOLERANCE_PX) / gap), speed)
    # Flow is unreliable at the boundaries of moving objects.
    grown = cv2.dilate(speed.reshape(grid.shape[:2]), np.ones((3, 3), np.uint8))
    return cv2.resize(grown, region.size[::-1]) >= MAX_STATIC_SPEED_PX


def find_moving_objects(
    t: int, labels: np.ndarray, shots: np.ndarray, region: Region, camera: np.ndarray
) -> np.ndarray:
    """Mark the labeled objects (h, w) of a frame, except those that are seen to stay in place.

    Unlike `_find_moving_pixels`, this also finds objects on which the flow fails.

    Args:
        t: Index of the frame.
        labels: (T, h, w) uint8 labels of the processed region.
        shots: (T,) shot of each frame.
        region: The processed region.
        camera: (T, 3, 3) matrices that align the background, in pixels of the video.
    """
    own = np.asarray(labels[t])
    same, compared = np.zeros((2, 256))
    for s, xy in _follow_camera(t, OBJECT_GAPS, shots, region, camera):
        found = remap_image(labels[s], xy, UNKNOWN_LABEL, cv2.INTER_NEAREST)
        same += np.bincount(own[found == own], minlength=256)
        compared += np.bincount(own[found != UNKNOWN_LABEL], minlength=256)
    moves = same <= MIN_STATIC_OVERLAP * compared
    moves[[0, UNKNOWN_LABEL]] = False
    return dilate_square(moves[own], 2)
