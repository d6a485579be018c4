"""Continue the outline of an object into a hole, as that of a horse behind its rider's leg."""

import cv2
import numpy as np
from scipy.sparse import coo_array, diags_array
from scipy.sparse.linalg import spsolve

from omni.geometry.coords import pixel_centers, remap_image
from omni.geometry.labels import dilate, find_bounding_box, label_components

__all__ = ["continue_outline"]

MIN_PROBABILITY = 0.5
"""Chance of meeting the object that a cell needs."""

MIN_JOINING_PROBABILITY = 0.25
"""The same where the hole cuts the object in two, so that it must pass through."""

MAX_UNKNOWNS = 3000
"""Number of cells of a hole above which the outline is continued on a coarser grid."""


def continue_outline(visible: np.ndarray, hidden: np.ndarray) -> np.ndarray:
    """Guess which of the `hidden` cells (h, w) belong to an object that is `visible` in others.

    A cell belongs to it if a random walk from there is likely to leave the hole on the object. The
    outline only bridges gaps: an object that merely touches a hole does not grow into it.
    """
    guess = np.zeros_like(hidden)
    count, holes = label_components(hidden)
    _, pieces = label_components(visible)
    touching = np.bincount(holes[dilate(visible, 1)], minlength=count)
    for k in np.flatnonzero(touching[1:]) + 1:
        box = find_bounding_box(holes == k, 2)
        hole = holes[box] == k
        hull = np.zeros(hole.shape, np.uint8)
        rim = cv2.findNonZero((visible[box] & dilate(hole, 2)).view(np.uint8))
        cv2.fillConvexPoly(hull, cv2.convexHull(rim), 1)
        is_cut = len(np.unique(pieces[box][visible[box] & dilate(hole, 1)])) > 1
        threshold = MIN_JOINING_PROBABILITY if is_cut else MIN_PROBABILITY
        guess[box] |= hole & (hull > 0) & (_interpolate(visible[box], hole) > threshold)
    return guess


def _interpolate(values: np.ndarray, unknown: np.ndarray) -> np.ndarray:
    """Solve Laplace's equation for the `unknown` cells of values (R, C)."""
    size = values.shape
    step = int(np.ceil((unknown.sum() / MAX_UNKNOWNS) ** 0.5))
    # Padding by the border keeps the known rim of the hole on the coarser grid.
    values, unknown = (np.pad(a, (0, step - 1), "edge")[::step, ::step] for a in (values, unknown))
    index = np.arange(values.size).reshape(values.shape)
    start = np.r_[index[:-1].ravel(), index[:, :-1].ravel()]
    end = np.r_[index[1:].ravel(), index[:, 1:].ravel()]
    edges = coo_array((np.ones(len(start)), (start, end)), (values.size,) * 2)
    adjacent = (edges + edges.T).tocsr()
    # The small excess keeps a hole without any known cell solvable.
    matrix = (diags_array(adjacent.sum(1) + 1e-9) - adjacent).tocsr()
    free = unknown.ravel()
    result = np.where(unknown, 0, values).astype(np.float32).ravel()
    result[free] = spsolve(matrix[free][:, free], -(matrix @ result)[free])
    return remap_image(result.reshape(values.shape), (pixel_centers(size) - 0.5) / step + 0.5)
