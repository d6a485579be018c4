"""Estimate the overall motion of labeled objects between any two frames, in cells."""

from collections.abc import Callable
from functools import cache, lru_cache
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.views.footage import CACHED_FRAMES
from omni.apps.shared.views.tracks import FlowTracks
from omni.geometry.coords import length, remap_image, transform_points

__all__ = ["TOLERANCE_CELLS", "ObjectMotion", "ObjectMotions"]

TOLERANCE_CELLS = 1.5
"""Distance within which a point moves with an object."""

DRIFT_CELLS = 0.1
"""Growth of that distance per frame."""

MAX_MOTION_POINTS = 400
"""Number of cells of an object to which its motion is fitted."""

MIN_MOTION_POINTS = 4
"""Number of reliable points that determine a translation."""

MIN_ROTATION_POINTS = 100
"""Number of reliable points that determine a rotation and a scale as well as a translation."""

MAX_AREA_CHANGE = 0.2
"""Relative change of an object's area up to which its centroid tells its motion."""

MIN_OVERLAP_GAIN = 0.1
"""Fraction of an object that the centroid's motion must explain beyond the flow to replace it."""


class ObjectMotion(NamedTuple):
    """An object's motion (3, 3) to another frame, and how far its parts deviate from that."""

    matrix: np.ndarray
    deviation: float


class ObjectMotions:
    """The motions of labeled objects; see `KnownObjects` for the arguments.

    Attributes:
        get: Function of a label and two frames; see `_follow`.
    """

    def __init__(self, flow: FlowTracks, read_labels: Callable[[int], np.ndarray]):
        self._flow = flow
        self._get_labels = read_labels
        self._get_step = cache(self._fit_step)
        # All alignments of a hole ask for the same.
        self.get = lru_cache(CACHED_FRAMES)(self._follow)

    def _follow(self, label: int, source: int, target: int) -> ObjectMotion | None:
        """Compose the motion of an object between two frames; return None if it is unknown.

        While the object is hidden, it keeps its last motion.
        """
        if label not in self._get_labels(source) and label in self._get_labels(target):
            back = self.get(label, target, source)
            return back and back._replace(matrix=np.linalg.inv(back.matrix))
        direction = 1 if target > source else -1
        step = self._get_step(label, source - direction, source)
        matrix = np.eye(3)
        variance = 0.0
        for t in range(source, target, direction):
            if (step := self._get_step(label, t, t + direction) or step) is None:
                return None
            matrix = step.matrix @ matrix
            variance = variance + step.deviation**2
        deviation = TOLERANCE_CELLS + variance**0.5 + DRIFT_CELLS * abs(target - source)
        return ObjectMotion(matrix, deviation)

    def _fit_step(self, label: int, t: int, s: int) -> ObjectMotion | None:
        """Estimate the motion of an object from frame `t` to `s`, by its flow or its outline.

        Flow tends to miss small, fast objects, whereas an occlusion displaces the centroid.
        """
        if not self._flow.graph.has_pair(t, s):
            return None
        before = self._flow.footage.grid[self._get_labels(t) == label]
        after = self._flow.footage.grid[self._get_labels(s) == label]
        if min(len(before), len(after)) < MIN_MOTION_POINTS:
            return None
        points = before[:: 1 + len(before) // MAX_MOTION_POINTS]
        by_flow = self._fit_flow(label, t, s, points)
        if abs(len(after) / len(before) - 1) > MAX_AREA_CHANGE:
            return by_flow
        shift = np.eye(3)
        shift[:2, 2] = after.mean(0) - before.mean(0)
        if by_flow is not None:
            shifted = self._is_on(label, s, transform_points(shift, points)).mean()
            flowed = self._is_on(label, s, transform_points(by_flow.matrix, points)).mean()
            if shifted < flowed + MIN_OVERLAP_GAIN:
                return by_flow
        return ObjectMotion(shift, 0.0)

    def _is_on(self, label: int, t: int, xy: np.ndarray) -> np.ndarray:
        """Test whether positions (N, 2) of frame `t` are on an object."""
        return remap_image(self._get_labels(t), xy[None], 0, cv2.INTER_NEAREST)[0] == label

    def _fit_flow(self, label: int, t: int, s: int, start: np.ndarray) -> ObjectMotion | None:
        """Fit a similarity to the reliable flow of points (N, 2) that stay on an object."""
        end, confidence = self._flow.compose(t, s, start)
        valid = (confidence > 0.5) & self._is_on(label, s, end)
        if valid.sum() < MIN_MOTION_POINTS:
            return None
        start = start[valid]
        end = end[valid]
        matrix = np.eye(3)
        matrix[:2, 2] = np.median(end - start, 0)
        if len(start) >= MIN_ROTATION_POINTS:
            similarity, _ = cv2.estimateAffinePartial2D(
                start, end, ransacReprojThreshold=TOLERANCE_CELLS
            )
            if similarity is not None:
                matrix[:2] = similarity
        residuals = length(transform_points(matrix, start) - end)
        return ObjectMotion(matrix, float(np.percentile(residuals, 80)))
