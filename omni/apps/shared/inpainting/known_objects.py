"""Keep the pixels of other objects out of a hole, unless those objects are behind it.

An alignment that follows the background, or a wrong depth band, may land on an object that passes
in the source frame. Its pixels belong in the hole only if the object's motion brings them there.

Shapes: h x w cells of a frame, R x C cells around a hole. Positions are in cells.
"""

from collections.abc import Callable
from functools import cache, lru_cache
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.inpainting.footage import CACHED_FRAMES, Footage, Hole, HoleAlignment
from omni.correspondences import FlowGraph
from omni.geometry.coords import length, remap_image, transform_points
from omni.geometry.labels import dilate, resize_nearest
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["KnownObjects", "find_other_objects"]

CACHED_HOLES = 4
"""Number of holes whose backdrop is kept. Several threads fill one each."""

MAX_OTHER_OVERLAP = 0.3
"""A run's object is distinct from the masked ones if they cover less than this fraction of it."""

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

MIN_SURROUNDING_FRACTION = 0.75
"""Fraction of the rim of a hole that an object must form for the hole to lie on it."""


def find_other_objects(store: Store, t: int, mask: np.ndarray) -> np.ndarray:
    """Return the labels (h, w) of a run's objects in frame `t` that a mask (H, W) leaves out."""
    if store.labels is None:
        return np.zeros(store.size, np.uint8)
    labels = store.labels[t]
    masked = resize_nearest(store.region.crop(mask), store.size) > 0
    covered = np.bincount(labels[masked], minlength=256)
    is_other = covered < MAX_OTHER_OVERLAP * np.bincount(labels.ravel(), minlength=256)
    is_other[UNKNOWN_LABEL] = False
    return labels * is_other[labels]


class _ObjectMotion(NamedTuple):
    """An object's motion (3, 3) to an adjacent frame, and how far its parts deviate from that."""

    matrix: np.ndarray
    deviation: float


class KnownObjects:
    """Labeled objects that remain in the video.

    Args:
        footage: The masked video.
        graph: Stored flows.
        read_labels: Returns the uint8 labels (h, w) of a frame, which are 0 outside the objects.
    """

    def __init__(
        self, footage: Footage, graph: FlowGraph, read_labels: Callable[[int], np.ndarray]
    ):
        self._footage = footage
        self._graph = graph
        self._get_labels = lru_cache(CACHED_FRAMES)(read_labels)
        self._get_grown = lru_cache(CACHED_FRAMES)(self._grow_labels)
        self._get_step = cache(self._fit_step)
        # All alignments of a hole ask for the same.
        self._get_motion = lru_cache(CACHED_FRAMES)(self._follow)
        self._get_backdrop = lru_cache(CACHED_HOLES)(self._find_backdrop)

    def find_misplaced(self, hole: Hole, alignment: HoleAlignment) -> np.ndarray:
        """Mark the cells (R, C) that an alignment takes from an object that is not at them."""
        found = remap_image(self._get_grown(alignment.source), alignment.xy, 0, cv2.INTER_NEAREST)
        misplaced = np.zeros_like(hole.cells)
        labels = set(np.flatnonzero(np.bincount(found[hole.cells])).tolist()) - {0}
        if labels:
            labels.discard(self._get_backdrop(hole))
        for label in labels:
            cells = found == label
            if (motion := self._get_motion(label, alignment.source, hole.t)) is None:
                misplaced |= cells
            else:
                xy = cv2.transform(alignment.xy, motion.matrix[:2])
                misplaced |= cells & (length(xy - hole.grid) > motion.deviation)
        return misplaced

    def find_foreign(self, hole: Hole) -> np.ndarray:
        """Mark the cells (R, C) around a hole whose texture must not be continued into it."""
        return ~np.isin(self._get_grown(hole.t)[hole.box], (0, self._get_backdrop(hole)))

    def _find_backdrop(self, hole: Hole) -> int:
        """Return the label of the object that surrounds a hole, as a shirt does a logo, or 0."""
        rim = dilate(hole.cells, 1) & ~hole.cells
        counts = np.bincount(self._get_labels(hole.t)[hole.box][rim], minlength=1)
        return int(counts.argmax()) if counts.max() > MIN_SURROUNDING_FRACTION * rim.sum() else 0

    def _grow_labels(self, t: int) -> np.ndarray:
        """Extend the labels of a frame over the soft edges of the objects."""
        labels = self._get_labels(t)
        radius = 1 + self._footage.margin_px // self._footage.cell_px
        grown = cv2.dilate(labels, np.ones((2 * radius + 1,) * 2, np.uint8))
        return np.where(labels > 0, labels, grown)

    def _follow(self, label: int, source: int, target: int) -> _ObjectMotion | None:
        """Compose the motion of an object between two frames; return None if it is unknown.

        While the object is hidden, it keeps its last motion.
        """
        direction = 1 if target > source else -1
        step = self._get_step(label, source - direction, source)
        matrix = np.eye(3)
        variance = 0.0
        for t in range(source, target, direction):
            if (step := self._get_step(label, t, t + direction) or step) is None:
                return None
            matrix = step.matrix @ matrix
            variance = variance + step.deviation**2
        return _ObjectMotion(
            matrix, TOLERANCE_CELLS + variance**0.5 + DRIFT_CELLS * abs(target - source)
        )

    def _fit_step(self, label: int, t: int, s: int) -> _ObjectMotion | None:
        """Estimate the motion of an object from frame `t` to `s`, by its flow or its outline.

        Flow tends to miss small, fast objects, whereas an occlusion displaces the centroid.
        """
        frames = range(len(self._footage.frames))
        if not (t in frames and s in frames and self._graph.has_pair(t, s)):
            return None
        before = self._footage.grid[self._get_labels(t) == label]
        after = self._footage.grid[self._get_labels(s) == label]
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
        return _ObjectMotion(shift, 0.0)

    def _is_on(self, label: int, t: int, xy: np.ndarray) -> np.ndarray:
        """Test whether positions (N, 2) of frame `t` are on an object."""
        return remap_image(self._get_labels(t), xy[None], 0, cv2.INTER_NEAREST)[0] == label

    def _fit_flow(self, label: int, t: int, s: int, start: np.ndarray) -> _ObjectMotion | None:
        """Fit a similarity to the reliable flow of points (N, 2) that stay on an object."""
        footage = self._footage
        end, confidence = self._graph.compose(t, s, footage.to_processing(start))
        end = footage.from_processing(end)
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
        return _ObjectMotion(matrix, float(np.percentile(residuals, 80)))
