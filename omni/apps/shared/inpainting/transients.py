"""Find what a frame shows that other frames do not: hair, hooves, dust and moving shadows.

Flow and object masks miss these, because they are thin, blurred or change their shape.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.inpainting.exposure import estimate_gain
from omni.apps.shared.inpainting.spatial import spread
from omni.geometry.coords import inside, remap_image, tolerance_scale
from omni.geometry.robust import geman_mcclure

__all__ = ["MIN_VOTES", "View", "find_transients", "list_neighbors", "make_view"]

MIN_DIFFERENCE_GRAY_LEVELS = 16
"""Distance by which a color must lie outside the range of the colors that a view has nearby."""

MIN_VOTES = 2
"""Number of views that must differ from a pixel, since one may show a transient itself."""

MIN_VOTE_FRACTION = 0.6
"""Fraction of the views of a pixel that must differ from it."""

VIGNETTING_GRAY_LEVELS = 30.0
"""Difference up to which a wide, smooth change of color is put down to the lens."""

NUM_EXPOSURE_SAMPLES = 800
"""Approximate number of pixels by which the exposure of a view is matched."""


class View(NamedTuple):
    """Another frame, whose background is aligned with that of the examined one.

    Attributes:
        image: (h, w, 3) uint8 colors.
        valid: (h, w) bool mask of the pixels that show the background, as far as is known.
        tolerance: Misalignment in pixels that must not count as a difference.
    """

    image: np.ndarray
    valid: np.ndarray
    tolerance: float


def list_neighbors(t: int, gaps: Iterable[int], shots: np.ndarray) -> Iterator[int]:
    """Yield the frames at `gaps` before and after frame `t` that share its shot of (T,) `shots`."""
    frames = (t + step for gap in gaps for step in (-gap, gap))
    return (s for s in frames if 0 <= s < len(shots) and shots[s] == shots[t])


def make_view(frame: np.ndarray, xy: np.ndarray, parallax_px: float) -> View:
    """Sample a frame at positions (h, w, 2), which may be off by a parallax at a 256 px side."""
    size = frame.shape[:2]
    return View(remap_image(frame, xy), inside(xy, size), (1 + parallax_px) * tolerance_scale(size))


def find_transients(image: np.ndarray, views: Iterable[View]) -> np.ndarray:
    """Mark the pixels (h, w) of a uint8 image (h, w, 3) whose color most views do not have."""
    differing, total = np.zeros((2, *image.shape[:2]), np.uint8)
    for view, valid, tolerance in views:
        view = _match_light(view, image, valid)
        kernel = np.ones((2 * round(tolerance) + 1,) * 2, np.uint8)
        darker = cv2.subtract(cv2.erode(view, kernel), image)
        brighter = cv2.subtract(image, cv2.dilate(view, kernel))
        excess = np.maximum.reduce(cv2.split(cv2.max(darker, brighter)))
        differing += valid & (excess > MIN_DIFFERENCE_GRAY_LEVELS)
        total += valid
    return (differing >= MIN_VOTES) & (differing > MIN_VOTE_FRACTION * total)


def _match_light(view: np.ndarray, image: np.ndarray, valid: np.ndarray) -> np.ndarray:
    """Give a uint8 view the exposure and the vignetting of an image, by their `valid` pixels."""
    step = max(1, round((valid.size / NUM_EXPOSURE_SAMPLES) ** 0.5))
    before, after, valid = (
        array[step // 2 :: step, step // 2 :: step] for array in (view, image, valid)
    )
    gain = estimate_gain(before[valid], after[valid])
    difference = after - gain * before
    weight = valid * geman_mcclure(np.abs(difference).max(-1), VIGNETTING_GRAY_LEVELS)
    shading = cv2.resize(spread(difference, weight, 2), image.shape[1::-1])
    return cv2.add(cv2.transform(view, np.diag(gain)), shading, dtype=cv2.CV_8U)
