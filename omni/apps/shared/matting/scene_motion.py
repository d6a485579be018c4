"""Align the scene around an object with other frames, from corners that are tracked outside it.

Mattes need no run, and a precision that the flow at the processing resolution does not have.
"""

from collections.abc import Iterable
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import length

__all__ = ["SceneMotion", "SceneTracks"]

SOURCE_GAPS = (1, 2, 3, 5, 8, 12, 17, 24)
"""Frame offsets of the sources, in both directions."""

MAX_TRACKING_SIDE_PX = 720
"""Short side down to which larger frames are reduced for tracking."""

NUM_CORNERS = 700
"""Number of corners that are tracked at a time."""

MAX_CYCLE_ERROR_PX = 0.5
"""Largest forward-backward error of a step, in tracked pixels."""

INLIER_PX = 1.0
"""Distance within which a corner moves with a plane, in tracked pixels."""

MIN_PLANE_CORNERS = 15
"""Number of corners that determine the homography of the main plane."""


class SceneMotion(NamedTuple):
    """The motion of the scene from one frame to others.

    Attributes:
        sources: (S,) frame indices, nearest first.
        matrices: (S, 3, 3) homographies between pixel indices (column, row).
    """

    sources: np.ndarray
    matrices: np.ndarray


class SceneTracks:
    """Lucas-Kanade tracks of the corners outside the objects. They end at cuts.

    Args:
        views: The (H, W) uint8 gray image of each frame, and its (H, W) mask of the objects.
    """

    def __init__(self, views: Iterable[tuple[np.ndarray, np.ndarray]]):
        self._ids: list[np.ndarray] = []
        self._xy: list[np.ndarray] = []
        self._step = 1.0
        ids = np.empty(0, int)
        xy = np.empty((0, 2), np.float32)
        count = 0
        previous = None
        for gray, mask in views:
            self._step = max(1.0, min(gray.shape) / MAX_TRACKING_SIDE_PX)
            zoom = 1 / self._step
            image = cv2.resize(gray, None, fx=zoom, fy=zoom, interpolation=cv2.INTER_AREA)
            free = cv2.resize(np.equal(mask, 0).view(np.uint8), image.shape[::-1])
            if previous is not None and len(xy):
                xy, is_alive = _follow(previous, image, xy, free)
                ids = ids[is_alive]
                xy = xy[is_alive]
            added = _find_corners(image, xy, free)
            ids = np.concatenate([ids, count + np.arange(len(added))])
            xy = np.concatenate([xy, added])
            count += len(added)
            self._ids.append(ids)
            self._xy.append((xy + 0.5) * self._step - 0.5)
            previous = image

    def find_motion(
        self, t: int, box: tuple[slice, slice], usable: np.ndarray
    ) -> SceneMotion | None:
        """Return the motion of the main plane around a box of frame `t`, or None if it is unknown.

        Args:
            t: Frame index.
            box: Rows and columns of the object.
            usable: (T,) bool mask of the frames that may be sources.
        """
        low, high = np.array([(side.start, side.stop) for side in box[::-1]]).T
        distance = length(self._xy[t] - self._xy[t].clip(low, high))
        near = np.argsort(distance, kind="stable")[: NUM_CORNERS // 2]
        ids = self._ids[t][near]
        xy = self._xy[t][near]
        tolerance = INLIER_PX * self._step
        matrices = {}
        for s in (t + sign * gap for gap in SOURCE_GAPS for sign in (-1, 1)):
            if not (0 <= s < len(usable) and usable[s]):
                continue
            _, own, other = np.intersect1d(ids, self._ids[s], True, return_indices=True)
            if len(own) < MIN_PLANE_CORNERS:
                continue
            target = self._xy[s][other]
            matrix, inliers = cv2.findHomography(
                xy[own], target, cv2.RANSAC, tolerance, maxIters=200
            )
            if matrix is not None and inliers.sum() >= MIN_PLANE_CORNERS:
                matrices[s] = matrix
        if not matrices:
            return None
        return SceneMotion(np.array(list(matrices)), np.array(list(matrices.values())))


def _follow(
    previous: np.ndarray, image: np.ndarray, xy: np.ndarray, free: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Track (N, 2) corners to the next image, and return which (N,) remain on its `free` pixels."""
    moved, found, _ = cv2.calcOpticalFlowPyrLK(previous, image, xy, xy.copy(), winSize=(15, 15))
    back, returned, _ = cv2.calcOpticalFlowPyrLK(
        image, previous, moved, xy.copy(), winSize=(15, 15)
    )
    pixels = np.rint(np.nan_to_num(moved)).clip(0, np.subtract(image.shape[::-1], 1)).astype(int)
    is_alive = np.all([found[:, 0], returned[:, 0], free[pixels[:, 1], pixels[:, 0]]], 0)
    return moved, is_alive & (length(back - xy) < MAX_CYCLE_ERROR_PX) & (length(moved - pixels) < 1)


def _find_corners(image: np.ndarray, xy: np.ndarray, free: np.ndarray) -> np.ndarray:
    """Return (M, 2) corners on the `free` pixels that complete the (N, 2) tracked ones."""
    if len(xy) > 0.9 * NUM_CORNERS:
        return xy[:0]
    spacing = max(3, round(0.6 * np.sqrt(image.size / NUM_CORNERS)))
    vacant = free.copy()
    for center in np.rint(xy).astype(int).tolist():
        cv2.circle(vacant, center, spacing, (0,), -1)
    corners = cv2.goodFeaturesToTrack(image, NUM_CORNERS - len(xy), 0.003, spacing, mask=vacant)
    return xy[:0] if corners is None else corners[:, 0]
