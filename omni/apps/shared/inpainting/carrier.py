"""Find by its motion an unlabeled object that carries the masked one, as a horse does its rider.

Shapes: h x w cells of a frame, R x C cells around the masks.
"""

from collections.abc import Callable, Sequence

import cv2
import numpy as np

from omni.apps.shared.regions import close_gaps, drop_slivers, keep_connected
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.tracks import FlowTracks
from omni.geometry.coords import length, remap_image
from omni.geometry.labels import dilate, find_bounding_box

__all__ = ["find_carrier"]

SEARCH_RADIUS = 2.0
"""Distance from the masks within which a carrier is sought, per square root of their area."""

MIN_SPEED_CELLS = 1.0
"""Speed against the background that tells a carrier from it."""

SPEED_TOLERANCE = 0.5
"""Fraction of that speed by which the carrier's motion may differ from the masked object's."""

MAX_ERROR_RATIO = 0.6
"""Color error of the flow, relative to that of the background's motion, that confirms it."""

MAX_GAP_CELLS = 3
"""Radius of the gaps that plain parts of a carrier may leave."""

MIN_AREA_RATIO = 0.5
"""Smallest area of a carrier, relative to that of the masks."""

MAX_LABELED_FRACTION = 0.3
"""Fraction of a carrier above which it is one of the labeled objects, whose outline is better."""


def find_carrier(
    flow: FlowTracks, aligner: Aligner, labeled: Sequence[Callable[[int], np.ndarray]], t: int
) -> np.ndarray:
    """Return uint8 labels (h, w) that are 1 on what adjoins the masks of a frame and moves along.

    `flow` holds the masked video and its motion, and `aligner` the motion of its background. The
    functions in `labeled` return the labels (h, w) of the objects that are known already.
    """
    masked = flow.footage.get_masked(t)
    carrier = np.zeros(masked.shape, np.uint8)
    if not masked.any():
        return carrier
    box = find_bounding_box(masked, round(SEARCH_RADIUS * np.sqrt(masked.sum())))
    masked = masked[box]
    along = np.any([_find_companions(flow, aligner, t, s, box) for s in (t - 1, t + 1)], 0)
    along = drop_slivers(close_gaps(along, MAX_GAP_CELLS) & ~masked)
    along = keep_connected(along, along, min_area=MIN_AREA_RATIO * masked.sum())
    for read in labeled:
        along &= ~keep_connected(along, read(t)[box] > 0, min_fraction=MAX_LABELED_FRACTION)
    carrier[box] = keep_connected(along, dilate(masked, 1))
    return carrier


def _find_companions(
    flow: FlowTracks, aligner: Aligner, t: int, s: int, box: tuple[slice, slice]
) -> np.ndarray:
    """Mark the cells (R, C) that move from frame `t` to `s` like the masked ones."""
    footage = flow.footage
    masked = footage.get_masked(t)[box]
    if not flow.graph.has_pair(t, s) or (plane := aligner.find_plane(t, s)) is None:
        return np.zeros_like(masked)
    grid = np.ascontiguousarray(footage.grid[box])
    moved, _ = flow.compose(t, s, grid)
    static = cv2.perspectiveTransform(grid, plane)
    velocity = np.median((moved - static)[masked], 0)
    if (speed := length(velocity)) < MIN_SPEED_CELLS:
        return np.zeros_like(masked)

    def measure_error(xy: np.ndarray) -> np.ndarray:
        difference = footage.get_colors(t)[box] - remap_image(footage.get_colors(s), xy)
        return cv2.blur(cv2.transform(np.abs(difference), np.ones((1, 3))) * ~masked, (5, 5))

    # Over a plain background, flow follows the object far beyond its outline.
    is_confirmed = measure_error(moved) < MAX_ERROR_RATIO * measure_error(static)
    return is_confirmed & (length(moved - static - velocity) < SPEED_TOLERANCE * speed)
