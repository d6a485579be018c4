"""Detect static overlays such as letterbox bars, borders and logos.

Overlays are textureless, so optical flow from the adjacent scene bleeds into them. A region counts
as an overlay if it is uniform, constant over all frames, and bounded by a stationary edge. The edge
test separates it from most walls and skies, and `RestTest` from those that slide along their edge.
"""

import cv2
import numpy as np

from omni.geometry.labels import dilate_square, measure_components
from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.rest import RestTest

__all__ = ["find_overlay"]

NUM_SAMPLED_FRAMES = 32
"""Approximate number of evenly spaced frames used for the edge test."""
MAX_CHANGE_GRAY_LEVELS = 8
"""Temporal variation that is tolerated as compression noise."""
RINGING_PX = 4
"""Width of the rim of a black bar in which a codec leaves the ringing of the scene."""
MAX_RINGING_GRAY_LEVELS = 20
"""Temporal variation that is tolerated there."""
MIN_EDGE_GRAY_LEVELS = 16
"""Minimum intensity difference across an edge."""
MIN_EDGE_FRACTION = 0.6
"""Minimum fraction of a region's boundary that must be an edge, over all sampled frames."""
MIN_AREA_FRACTION = 5e-4
"""Minimum area of an overlay, as a fraction of the frame."""
NUM_TESTED_FRAMES = 3
"""Number of frames around which a region must not be shown to move."""
MAX_MOVING_FRACTION = 0.25
"""Part of a region that may be, because compression carries some of the scene's grain into it."""
MAX_BLACK_GRAY_LEVEL = 4
"""Mean brightness up to which a region at the border is a black bar, with no grain but that."""
EDGE_REACH_PX = 2
"""Distance from a region's boundary to the other side of its edge."""


def find_overlay(rest: RestTest) -> np.ndarray:
    """Find uniform regions that never change and are bounded by stationary edges.

    Args:
        rest: Test of the frames to examine.

    Returns:
        Their (h, w) bool mask.
    """
    frames = rest.frames
    samples = np.asarray(frames[:: max(1, len(frames) // NUM_SAMPLED_FRAMES)])
    darkest = samples[0].copy()
    brightest = samples[0].copy()
    for frame in frames:  # use every frame, because an object may pass between two samples
        np.minimum(darkest, frame, out=darkest)
        np.maximum(brightest, frame, out=brightest)
    change = (brightest - darkest).max(-1)
    constant = change <= MAX_CHANGE_GRAY_LEVELS
    near_black = dilate_square(brightest.max(-1) <= MAX_CHANGE_GRAY_LEVELS, RINGING_PX)
    constant |= near_black & (change <= MAX_RINGING_GRAY_LEVELS)
    # Split regions at edges, so that a bar does not merge with an adjacent constant wall. A square
    # kernel would erode diagonal edges beyond the reach of the edge test.
    cross = cv2.getStructuringElement(cv2.MORPH_CROSS, (3, 3))
    variation = cv2.morphologyEx(samples[0], cv2.MORPH_GRADIENT, cross).max(-1)
    areas = (constant & (variation <= MIN_EDGE_GRAY_LEVELS)).astype(np.uint8)
    count, labels, stats = measure_components(areas, connectivity=4)
    sizes = stats[:, cv2.CC_STAT_AREA]
    brightness = np.bincount(labels.ravel(), samples[0].max(-1).ravel(), count)
    at_border = np.isin(range(count), np.r_[labels[[0, -1]].ravel(), labels[:, [0, -1]].ravel()])
    is_black = at_border & (brightness <= MAX_BLACK_GRAY_LEVEL * sizes)

    # Test all four directions: a long object that slides lengthwise has two stationary edges.
    edges, lengths = _count_edges(samples, labels, count, EDGE_REACH_PX)
    is_overlay = (edges >= MIN_EDGE_FRACTION * lengths).all(0) & lengths.any(0)
    if is_black.any():  # ringing moves its boundary back from the edge, and makes it ragged
        edges, lengths = _count_edges(samples, labels, count, RINGING_PX)
        is_overlay |= is_black & (edges.sum(0) > MIN_EDGE_FRACTION * lengths.sum(0))
    is_overlay &= sizes > MIN_AREA_FRACTION * areas.size
    is_overlay[0] = False
    for t in evenly_spaced_indices(len(frames), NUM_TESTED_FRAMES):
        if (is_overlay & ~is_black).any():
            moving = np.bincount(labels[rest.find_motion(t)], minlength=count)
            is_overlay &= is_black | (moving <= MAX_MOVING_FRACTION * sizes)
    return dilate_square(is_overlay[labels], 1) & constant


def _count_edges(
    samples: np.ndarray, labels: np.ndarray, count: int, reach: int
) -> tuple[np.ndarray, np.ndarray]:
    """Count the boundary pixels (4, count) of regions in each direction: at edges, and in all.

    A pixel is at an edge if it differs from the one `reach` steps outside, which must be in view.
    """
    edges, lengths = np.zeros((2, 4, count))
    for direction, step in enumerate(np.array([(1, 0), (-1, 0), (0, 1), (0, -1)])):
        boundary = np.argwhere((labels > 0) & (np.roll(labels, -step, (0, 1)) == 0))
        outside = boundary + reach * step
        is_in_view = ((outside >= 0) & (outside < labels.shape)).all(1)
        inner, outer = (tuple(pixels[is_in_view].T) for pixels in (boundary, outside))
        label = labels[inner]
        for frame in samples:
            contrast = np.abs(frame[inner].astype(np.int16) - frame[outer]).max(-1)
            edges[direction] += np.bincount(label, contrast > MIN_EDGE_GRAY_LEVELS, count)
        lengths[direction] = len(samples) * np.bincount(label, minlength=count)
    return edges, lengths
