"""Predict a frame from the two ends of its interval, and measure how it departs from that.

A surface that both ends show is predicted to move at a constant velocity, apart from a homography
for camera shake. One end alone gives no velocity, so a surface that only one shows is predicted to
rest. A point departs from the prediction in one of two ways:

- In color, if neither end shows it: a surface comes and goes, or is too fast for the flow.
- In position, if it is far from its predicted place, as at a turning point.

Colors may differ by noise, exposure and smooth shading. Only a coherent region of points counts.

Shapes: r x c points.
"""

from collections.abc import Sequence
from typing import NamedTuple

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

__all__ = ["Departure", "measure_departure"]

GRID_SPACING_PX = 2
"""Spacing of the points."""

OFFSET_PER_PX = 0.25
"""Distance from its predicted place that is allowed to a point, per pixel of the allowed motion."""

EMERGING_OFFSET_PER_PX = 0.125
"""That distance for a surface that an end does not show. It needs several key frames while it is in
view, or it gets no tracks."""

MAX_COVERED_SPEED = 0.7
"""Its mean speed along the flow toward the end that hides it, relative to that toward the other."""

CONTRAST_FACTOR = 0.25
"""Fraction of the range of the colors in 5 x 5 pixels that an error of the flow can explain."""

NOISE_FACTOR = 4.0
"""Multiple of the median color error of a frame that noise can explain."""

REGION_SIDE = 7
"""Side of the square, in points, in which departing points are counted."""

MIN_REGION_POINTS = 18
"""Number of them that make a region. The seam along a moving outline has fewer."""

MIN_EMERGING_POINTS = 12
"""That number for a surface that one end shows. Its flow is confirmed, unlike that of a seam."""


class Departure(NamedTuple):
    """How a frame departs from its prediction.

    Attributes:
        total: Sum of the errors in position or color, relative to their tolerances, in the regions
            that depart. It is 0 if there are none.
        is_transient: Whether the frame shows a moving surface that an end does not show.
    """

    total: float
    is_transient: bool


class _Match(NamedTuple):
    """The points of a frame in one end of its interval.

    Attributes:
        xy: (r, c, 2) positions along the flow.
        travel: (r, c) their distances from the positions of a static scene.
        speed: (r, c) these distances per frame.
        is_reliable: (r, c) mask of the points whose flow is consistent all the way.
        error: (r, c) color error along the flow.
        static_error: (r, c) color error if the point moves with the camera. An object drags the
            flow of the background beside it along.
        is_in_view: (r, c) mask of the points that the end could show.
    """

    xy: np.ndarray
    travel: np.ndarray
    speed: np.ndarray
    is_reliable: np.ndarray
    error: np.ndarray
    static_error: np.ndarray
    is_in_view: np.ndarray


def measure_departure(steps: Sequence[Step], index: int, motion: float) -> Departure:
    """Compare a frame with its prediction.

    Args:
        steps: The steps from one end of its interval to the other.
        index: Number of steps from the start to the frame, which is neither end.
        motion: Distance that an object may travel between two key frames.
    """
    image = steps[index].source
    xy = pixel_centers(image.shape[:2], GRID_SPACING_PX)
    colors = remap_image(image, xy)
    before = _match(xy, colors, [step.reverse() for step in reversed(steps[:index])])
    after = _match(xy, colors, steps[index:])

    noise = np.median(np.minimum(before.error, after.error))
    tolerance = max(COLOR_TOLERANCE, NOISE_FACTOR * noise)
    error = np.min([before.error, before.static_error, after.error, after.static_error], 0)
    is_in_view = before.is_in_view & after.is_in_view

    is_tracked = before.is_reliable & after.is_reliable
    is_tracked &= np.maximum(before.error, after.error) < tolerance
    steady = before.xy + index / len(steps) * (after.xy - before.xy)
    predicted = follow_dominant_motion(steady, xy, is_tracked)
    # The flow of a plain surface or of a soft shadow is arbitrary, but changes no colors.
    is_evident = (
        compare_colors(remap_image(image, predicted), colors, GRID_SPACING_PX) > tolerance / 2
    )
    offset = length(predicted - xy) * (is_tracked & is_evident)

    in_color = error / tolerance * is_in_view
    total = _sum_regions(np.maximum(in_color, offset / (OFFSET_PER_PX * motion)))

    min_travel = EMERGING_OFFSET_PER_PX * motion
    transient = _sum_regions(in_color * (np.minimum(before.travel, after.travel) > min_travel))
    # Flow that just misses a sharp highlight gives a large error too.
    contrast = remap_image(
        cv2.morphologyEx(image, cv2.MORPH_GRADIENT, np.ones((5, 5), np.uint8)), xy
    )
    strict_tolerance = np.maximum(tolerance, CONTRAST_FACTOR * contrast.mean(-1))
    for end, other in (before, after), (after, before):
        is_moving = end.is_reliable & (end.static_error > end.error + tolerance / 2)
        is_missing = np.minimum(other.error, other.static_error) > strict_tolerance
        # A reflection changes its colors too, but the flow does not stop at an occluder then.
        is_covered = other.speed < MAX_COVERED_SPEED * end.speed
        travel = end.travel * (is_moving & is_missing & is_covered & is_in_view)
        transient += _sum_regions(travel / min_travel, MIN_EMERGING_POINTS)
    return Departure(total, is_transient=transient > 0)


def _sum_regions(departure: np.ndarray, min_points: int = MIN_REGION_POINTS) -> float:
    """Sum the values (r, c) above 1 that have enough such neighbors."""
    departs = departure > 1
    is_region = count_neighbors(departs, REGION_SIDE) >= min_points
    return float(departure[departs & is_region].sum())


def _match(xy: np.ndarray, colors: np.ndarray, steps: Sequence[Step]) -> _Match:
    """Follow points (r, c, 2) with uint8 colors (r, c, 3) through steps."""
    end = steps[-1].target
    moved = xy
    is_reliable = np.ones(xy.shape[:2], bool)
    for step in steps:
        moved, is_consistent = step.advect(moved)
        is_reliable &= is_consistent & inside(moved, end.shape[:2])
    static = follow_dominant_motion(xy, moved, is_reliable)
    travel = length(moved - static)
    return _Match(
        xy=moved,
        travel=travel,
        speed=travel / len(steps),
        is_reliable=is_reliable,
        error=compare_colors(remap_image(end, moved), colors, GRID_SPACING_PX),
        static_error=compare_colors(remap_image(end, static), colors, GRID_SPACING_PX),
        is_in_view=inside(static, end.shape[:2]),
    )
