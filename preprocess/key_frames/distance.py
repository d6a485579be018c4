"""Find how far the next key frame may be, for flow to match it with the last one.

A grid of points is chained from the last key frame. A frame is too far once any of these holds:

- An object has traveled, turned or deformed too much relative to the camera.
- The whole view has moved too far.
- Too many points have changed their color, as unreliable flow makes them.

Only what changes the colors counts, so the arbitrary flow of plain surfaces calls for nothing.

Source: the selection by flow of Teed and Deng, "DROID-SLAM", NeurIPS 2021.

Shapes: r x c points.
"""

from collections.abc import Sequence

import cv2
import numpy as np

from omni.geometry.coords import inside, length, pixel_centers, remap_image
from omni.preprocess.key_frames.steps import (
    COLOR_TOLERANCE,
    Step,
    compare_colors,
    count_neighbors,
    follow_dominant_motion,
)

__all__ = ["count_close_frames"]

GRID_SPACING_PX = 4
"""Spacing of the points."""

MIN_OBJECT_POINTS = 4
"""Number of points among 5 x 5 from which something counts as an object."""

CAMERA_FACTOR = 3.0
"""Motion that is allowed to the whole view, relative to that of an object."""

TURN_PER_PX = 0.009
"""Rotation, in radians, that is allowed per pixel of the allowed motion."""

STRAIN_PER_PX = 0.01875
"""Relative stretch that is allowed per pixel of the allowed motion."""

CHANGED_FRACTION_PER_PX = 0.008
"""The same for the fraction of the points that have changed their color."""


def count_close_frames(steps: Sequence[Step], motion: float) -> int:
    """Count the steps from a key frame before the first that leads too far.

    Args:
        steps: Consecutive steps, of which the first starts at the key frame.
        motion: Distance that an object may travel between two key frames.
    """
    key = steps[0].source
    start = pixel_centers(key.shape[:2], GRID_SPACING_PX)
    colors = remap_image(key, start)
    xy = start
    is_reliable = np.ones(xy.shape[:2], bool)
    for count, step in enumerate(steps):
        xy, is_consistent = step.advect(xy)
        is_reliable &= is_consistent
        if _is_far(step.target, start, xy, colors, is_reliable, motion):
            return count
    return len(steps)


def _is_far(
    image: np.ndarray,
    start: np.ndarray,
    xy: np.ndarray,
    colors: np.ndarray,
    is_reliable: np.ndarray,
    motion: float,
) -> bool:
    """Judge an image to which points with `colors` have moved from `start` to `xy` (r, c, 2)."""
    if np.median(length(xy - start)) > CAMERA_FACTOR * motion:
        return True

    change = compare_colors(colors, remap_image(image, xy), GRID_SPACING_PX)
    is_in_view = inside(xy, image.shape[:2])
    is_same = change < COLOR_TOLERANCE
    if (is_in_view & ~is_same).mean() > CHANGED_FRACTION_PER_PX * motion:
        return True

    is_tracked = is_in_view & is_same & is_reliable
    static = follow_dominant_motion(start, xy, is_tracked)
    static_change = compare_colors(colors, remap_image(image, static), GRID_SPACING_PX)
    is_evident = static_change - change > COLOR_TOLERANCE
    turn, strain = _measure_distortion((xy - static) / GRID_SPACING_PX)
    exceeds = (turn > TURN_PER_PX * motion) | (strain > STRAIN_PER_PX * motion)
    exceeds |= length(xy - static) > motion
    return bool(count_neighbors(exceeds & is_tracked & is_evident, 5).max() >= MIN_OBJECT_POINTS)


def _measure_distortion(motion: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the rotation and the strain (r, c) of displacements (r, c, 2) in cells of the grid.

    Both need two derivatives. The Jacobian has rank one at a motion boundary, which gives neither.
    """
    along_y, along_x = np.gradient(motion, axis=(0, 1))
    du_dx, dv_dx = np.moveaxis(along_x, -1, 0)
    du_dy, dv_dy = np.moveaxis(along_y, -1, 0)

    curl = np.abs(dv_dx - du_dy) / 2
    divergence = np.abs(du_dx + dv_dy) / 2
    shear = np.hypot(du_dx - dv_dy, du_dy + dv_dx) / 2
    strain = np.abs(np.hypot(curl, divergence) - shear)  # the smaller singular value
    turn = curl - np.hypot(shear, divergence)
    # Noise does not agree with its neighbors.
    return cv2.medianBlur(turn, 3), cv2.medianBlur(strain, 3)
