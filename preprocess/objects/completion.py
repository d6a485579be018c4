"""Add to the masks what they have missed of their objects, such as a blurred hand.

Such a limb covers the known background, and touches its object. A shadow does not cover it.

`_PX` constants apply at a 256 px short side.
"""

import cv2
import numpy as np
from scipy.spatial import KDTree

from omni.geometry.coords import tolerance_scale
from omni.geometry.labels import dilate_square, erode_square, find_bounding_box, label_components
from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.flat_regions import square_gradient
from omni.preprocess.objects.background import Comparison
from omni.preprocess.objects.regions import fraction_inside

__all__ = ["complete_labels"]

MIN_RADIUS_PX = 2
"""Half the width of the thinnest limb. Anything thinner is the blurred outline of a mask."""

MAX_GAP_PX = 10
"""Distance to its object that a limb may bridge where the background is unknown."""

MIN_COVERED_FRACTION = 0.3
"""Part of a limb whose colors no shadow could give to the background."""

MAX_LIMB_FRACTION = 0.25
"""Largest area of a limb, relative to its object. Anything larger is another object."""

MAX_GHOST_CONTRAST = 1.5
"""Factor by which an outline may be sharper in the plate than in the frame. A limb that mostly
rests is part of the plate, and leaves a ghost there when it moves."""

NUM_COLORS = 500
"""Number of pixels by which the colors of a limb and an object are compared."""


def complete_labels(labels: np.ndarray, image: np.ndarray, comparison: Comparison) -> np.ndarray:
    """Return the labels (h, w) of a uint8 RGB frame, with the limbs that they have missed."""
    scale = tolerance_scale(labels.shape)
    disk = _make_disk(round(MIN_RADIUS_PX * scale))
    gap = round(MAX_GAP_PX * scale)
    changed = cv2.morphologyEx(comparison.is_changed.view(np.uint8), cv2.MORPH_CLOSE, disk)
    _, regions = label_components(cv2.morphologyEx(changed & (labels == 0), cv2.MORPH_OPEN, disk))

    completed = labels.copy()
    for index in np.unique(regions[dilate_square(labels > 0, gap) & (regions > 0)]).tolist():
        box = find_bounding_box(regions == index, 2 * gap)
        limb = regions[box] == index
        if fraction_inside(limb, comparison.is_covered[box]) < MIN_COVERED_FRACTION:
            continue
        if _is_ghost(limb, labels[box], image[box], comparison.plate[box]):
            continue
        reached = _spread(limb, ~comparison.is_shown[box], gap)
        touched = [label for label in np.unique(labels[box][reached]).tolist() if label]
        if not touched:
            continue
        owner = min(touched, key=lambda k: _compare_colors(image[box][limb], image[labels == k]))
        if limb.sum() <= MAX_LIMB_FRACTION * np.count_nonzero(labels == owner):
            body = (limb | (labels[box] == owner)).view(np.uint8)
            joined = cv2.morphologyEx(body, cv2.MORPH_CLOSE, _make_disk(gap)) > 0
            completed[box][joined & reached & (labels[box] == 0)] = owner
    return completed


def _make_disk(radius: int) -> np.ndarray:
    return cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * radius + 1,) * 2)


def _spread(mask: np.ndarray, allowed: np.ndarray, distance: int) -> np.ndarray:
    """Grow a mask (h, w) by some pixels, on paths that stay within another."""
    for _ in range(distance):
        mask = mask | (dilate_square(mask, 1) & allowed)
    return mask


def _is_ghost(limb: np.ndarray, labels: np.ndarray, image: np.ndarray, plate: np.ndarray) -> bool:
    """Return whether the free outline of a mask (h, w) is an edge of the plate, not the frame."""
    outline = limb & ~erode_square(limb, 2) & ~dilate_square(labels > 0, 2)
    in_frame, in_plate = (
        np.sqrt(square_gradient(colors).sum(-1))
        for colors in (cv2.GaussianBlur(image.astype(np.float32), (3, 3), 0), plate)
    )
    outline &= np.isfinite(in_plate)
    return bool(in_plate[outline].sum() > MAX_GHOST_CONTRAST * in_frame[outline].sum())


def _compare_colors(limb: np.ndarray, body: np.ndarray) -> float:
    """Return the mean distance from some colors (N, 3) to the nearest of others (M, 3)."""
    limb, body = (colors[evenly_spaced_indices(len(colors), NUM_COLORS)] for colors in (limb, body))
    return float(np.mean(KDTree(body).query(limb)[0]))
