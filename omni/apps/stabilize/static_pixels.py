"""Find the static pixels of a frame, which are the only ones that may fill another's borders."""

import cv2
import numpy as np

from omni.apps.shared.masks.motion_cues import (
    FLOW_TOLERANCE_PX,
    GRID_STEP_PX,
    MIN_FIT_POINTS,
    iterate_residuals,
)
from omni.apps.shared.regions import keep_connected, measure_distance
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.transients import find_transients
from omni.apps.shared.views.view import Window
from omni.correspondences import FlowGraph
from omni.geometry.coords import inside, length, pixel_centers, remap_image
from omni.geometry.labels import dilate, dilate_square, erode_square, resize_nearest
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["UNLABELED", "MotionDetector", "find_near_scenery"]

UNLABELED = 2
"""Mark of what seems to move, but is none of the objects, such as a tree near the camera."""

MAX_STATIC_SPEED_PX = 0.5
"""Residual speed, in processing pixels per frame, below which a pixel counts as static."""

OBJECT_GAPS = (1, 4, 16)
"""Frame offsets at which the outline of a labeled object is compared."""

MIN_STATIC_OVERLAP = 0.85
"""Fraction of a static object that the camera motion maps onto the same object."""

VIEW_GAPS = (3, 7, 15)
"""Frame offsets at which the colors of a frame are compared."""

DRIFT_CELLS = 0.3
"""Misalignment per frame that this comparison tolerates."""

TRANSIENT_MARGIN_CELLS = 4
"""Margin for the faint edges of what the comparison finds."""

MIN_TRANSIENT_CELLS = 60
"""Area that such a find needs unless it adjoins a moving object."""

MIN_CONFIRMED_FRACTION = 0.05
"""Fraction of a region with deviating flow whose colors must deviate too."""

SHADOW_RADIUS = 1.0
"""Distance within which any change may be an object's shadow, per square root of its area."""

EPIPOLAR_STEP_PX = 6
"""Spacing of the points whose flow is tested for parallax, in processing pixels."""

MIN_SCENERY_FRACTION = 0.02
"""Fraction of the frame that must show parallax for that to excuse a deviating flow."""


class MotionDetector:
    """Finds what moves in a run, given matrices (T, 3, 3) that align its background in pixels."""

    def __init__(self, store: Store, flow_graph: FlowGraph, camera: np.ndarray):
        self._store = store
        self._graph = flow_graph
        self._footage = Footage(store.frames, lambda t: np.zeros(store.size, bool), store.shots)
        origin, corner = store.region.to_original(np.array([[0.0, 0.0], [1.0, 1.0]]))
        to_original = np.c_[np.eye(3, 2) * (corner - origin), [*origin, 1]]
        self._aligner = Aligner(FlowTracks(self._footage, flow_graph), camera @ to_original)

    def find_moving(self, t: int) -> np.ndarray:
        """Return uint8 marks (H, W) that are 1 or `UNLABELED` on moving objects and shadows."""
        store = self._store
        window = Window(self._footage, t)
        views = self._aligner.by_plane(window, self._footage.list_neighbors(t, VIEW_GAPS))
        transients, is_compared = map(window.to_pixels, find_transients(window, views, DRIFT_CELLS))
        # Flow is arbitrary in a clear sky, so colors must confirm it wherever they can be compared.
        evidence = transients | ~is_compared
        by_flow = self._find_by_flow(t)
        moving = keep_connected(by_flow, evidence, min_fraction=MIN_CONFIRMED_FRACTION)
        objects = np.zeros_like(moving) if store.labels is None else self.find_objects(t)
        moving |= objects
        # Lone specks are fine texture that parallax or the lens has displaced.
        cell = self._footage.cell_px
        grown = dilate(transients, TRANSIENT_MARGIN_CELLS * cell) | moving
        moving |= keep_connected(grown, transients | moving, min_area=MIN_TRANSIENT_CELLS * cell**2)
        if store.objects is not None and store.masks is None:  # all large movers are labeled
            apart = measure_distance(objects, exact=False) > SHADOW_RADIUS * np.sqrt(objects.sum())
            moving &= ~find_near_scenery(t, self._graph, moving & apart, ~moving)
            moving = moving * np.where(objects, 1, UNLABELED)
        return store.region.paste(resize_nearest(moving, store.region.extent))

    def find_objects(self, t: int) -> np.ndarray:
        """Mark the labeled objects (h, w) of a frame, except those that are seen to stay in place.

        This also finds objects on which the flow fails.
        """
        labels = self._store.labels
        assert labels is not None
        own = np.asarray(labels[t])
        same, compared = np.zeros((2, 256))
        for s in self._footage.list_neighbors(t, OBJECT_GAPS):
            xy = self._follow_camera(t, s, pixel_centers(self._store.size))
            found = remap_image(labels[s], xy, UNKNOWN_LABEL, cv2.INTER_NEAREST)
            same += np.bincount(own[found == own], minlength=256)
            compared += np.bincount(own[found != UNKNOWN_LABEL], minlength=256)
        moves = same <= MIN_STATIC_OVERLAP * compared
        moves[[0, UNKNOWN_LABEL]] = False
        return dilate_square(moves[own], 2)

    def _follow_camera(self, t: int, s: int, xy: np.ndarray) -> np.ndarray:
        """Move processing pixels (R, C, 2) from frame `t` to frame `s` with the background."""
        cell = self._footage.cell_px
        return cell * cv2.perspectiveTransform(xy / cell, self._aligner.get_plane(t, s))

    def _find_by_flow(self, t: int) -> np.ndarray:
        """Mark the processing pixels (h, w) whose flow deviates from that of the camera."""
        graph = self._graph
        grid = pixel_centers(graph.size, GRID_STEP_PX)
        points = grid.reshape(-1, 2)
        deviation = np.zeros(len(points))
        for s in (t + step for gap in graph.typical_gaps[:2] for step in (-gap, gap)):
            moved, error = graph.follow(t, s, points)
            if np.isfinite(error).all() and 0 <= s < graph.num_frames:
                deviation += length(moved - self._follow_camera(t, s, grid).reshape(-1, 2))
        # Fit only the half that follows the camera best, or a large object could pass for it.
        background = np.flatnonzero(~(deviation > np.median(deviation)))
        speed = np.zeros(len(points), np.float32)
        for gap, reliable, distance in iterate_residuals(t, graph, points, background):
            residual_speed = (distance - FLOW_TOLERANCE_PX) / gap
            speed = np.where(reliable, np.maximum(speed, residual_speed), speed)
        # Flow is unreliable at the boundaries of moving objects.
        grown = cv2.dilate(speed.reshape(grid.shape[:2]), np.ones((3, 3), np.uint8))
        return cv2.resize(grown, graph.size[::-1]) >= MAX_STATIC_SPEED_PX


def find_near_scenery(
    t: int, flow_graph: FlowGraph, suspects: np.ndarray, static: np.ndarray
) -> np.ndarray:
    """Mark the `suspects` (h, w) that are static, and only deviate from `static` by parallax.

    They must share one epipolar geometry with it. Since any single object that moves straight does
    so too, they must also be too many to have been overlooked as an object.
    """
    grid = pixel_centers(flow_graph.size, EPIPOLAR_STEP_PX)
    is_suspect = resize_nearest(suspects, grid.shape[:2]) > 0
    is_static = resize_nearest(static, grid.shape[:2]) > 0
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
