"""The coarse flow between adjacent frames, and the operations on grids of points that follow it.

The flow is plain DIS, because smoothing it would hide the turn of a small object.

Shapes: h x w pixels, r x c points.
"""

from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import (
    REFERENCE_SIDE_PX,
    length,
    processing_size,
    remap_image,
    resize_frame,
)

__all__ = [
    "COLOR_TOLERANCE",
    "Step",
    "compare_colors",
    "count_neighbors",
    "follow_dominant_motion",
    "measure_step",
]

COLOR_TOLERANCE = 12.0
"""Difference in gray levels beyond which two colors are not the same."""

SHADING_RADIUS_PX = 4
"""Distance over which a soft shadow changes the brightness about linearly."""

MAX_SHADING = 2.0
"""Largest factor by which it does so."""

MAX_CYCLE_ERROR_PX = 1.0
"""Forward-backward error beyond which a point no longer tells how an object moves."""

SAMPLES_PER_SIDE = 21
"""Number of points along the short side from which the dominant motion is estimated."""

MIN_SIDE_PX = 32
"""Smallest side of the images that DIS is given."""


class Step(NamedTuple):
    """Two adjacent uint8 frames (h, w, 3), and both flows (h, w, 2) between them."""

    source: np.ndarray
    target: np.ndarray
    forward: np.ndarray
    backward: np.ndarray

    def reverse(self) -> Step:
        """Return the step in the opposite direction."""
        return Step(self.target, self.source, self.backward, self.forward)

    def advect(self, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Move points (r, c, 2) to the target; also return where (r, c) the flow is reliable."""
        motion = remap_image(self.forward, xy)
        moved = xy + motion
        return moved, length(motion + remap_image(self.backward, moved)) < MAX_CYCLE_ERROR_PX


def measure_step(source: np.ndarray, target: np.ndarray) -> Step:
    """Reduce two uint8 RGB frames, and compute the flows between them."""
    height, width = source.shape[:2]
    size = processing_size((height, width), min(height, width, REFERENCE_SIDE_PX))
    size = max(size[0], MIN_SIDE_PX), max(size[1], MIN_SIDE_PX)
    images = [resize_frame(np.asarray(image), size) for image in (source, target)]

    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    search.setFinestScale(0)
    search.setVariationalRefinementIterations(1)
    gray = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in images]
    forward, backward = (np.nan_to_num(search.calc(*pair, None)) for pair in (gray, gray[::-1]))  # type: ignore[call-overload]
    source, target = (cv2.GaussianBlur(image, (3, 3), 0) for image in images)
    return Step(source, target, forward, backward)


def compare_colors(predicted: np.ndarray, seen: np.ndarray, spacing: int) -> np.ndarray:
    """Return the mean absolute difference (r, c) that neither exposure nor soft shadows explain.

    Args:
        predicted: (r, c, 3) uint8 colors that are expected on a grid.
        seen: (r, c, 3) uint8 colors that are found there.
        spacing: Spacing of the grid, in pixels.
    """
    ratios = (_thin_out(seen) + 1.0) / (_thin_out(predicted) + 1.0)
    predicted = cv2.transform(predicted, np.diag(np.median(ratios, (0, 1))))

    side = 2 * (SHADING_RADIUS_PX // spacing) + 1
    seen_light, predicted_light = (
        cv2.blur(cv2.cvtColor(colors, cv2.COLOR_RGB2GRAY) + np.float32(1), (side, side))
        for colors in (seen, predicted)
    )
    shading = (seen_light / predicted_light).clip(1 / MAX_SHADING, MAX_SHADING)
    shaded = cv2.convertScaleAbs(predicted * shading[..., None])
    # The inside of a plain object looks like a shadow too, but its outline does not.
    remaining = cv2.dilate(_subtract(shaded, seen), np.ones((side, side), np.uint8))
    return np.minimum(_subtract(predicted, seen), remaining).astype(np.float32)


def follow_dominant_motion(start: np.ndarray, end: np.ndarray, usable: np.ndarray) -> np.ndarray:
    """Move all points `start` (r, c, 2) by the homography that takes most usable ones to `end`."""
    usable = _thin_out(usable)
    if usable.sum() <= 8:
        return start
    matches = _thin_out(start)[usable], _thin_out(end)[usable]
    matrix, _ = cv2.findHomography(*matches, cv2.RANSAC, 1, maxIters=100)
    return start if matrix is None else cv2.perspectiveTransform(start, matrix)


def count_neighbors(mask: np.ndarray, side: int) -> np.ndarray:
    """Count the points of a mask (r, c) in the square around each point. `side` is below 16."""
    values = mask.view(np.uint8)
    return cv2.boxFilter(values, -1, (side, side), normalize=False, borderType=cv2.BORDER_CONSTANT)


def _subtract(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    return cv2.transform(cv2.absdiff(first, second), np.full((1, 3), 1 / 3))


def _thin_out(values: np.ndarray) -> np.ndarray:
    stride = max(1, min(values.shape[:2]) // SAMPLES_PER_SIDE)
    return values[::stride, ::stride]
