"""Find what a frame shows that other frames do not: hair, hooves, dust and moving shadows.

Flow and object masks miss these, because they are thin, blurred or change their shape.
"""

from collections.abc import Iterable

import cv2
import numpy as np

from omni.apps.shared.views.view import View, Window

__all__ = ["find_transients"]

MIN_DIFFERENCE_GRAY_LEVELS = 16
"""Distance by which a color must lie outside the range of the colors that a view has nearby."""

MIN_VOTES = 2
"""Number of views that must differ from a cell, since one may show a transient itself."""

MIN_VOTE_FRACTION = 0.6
"""Fraction of the views of a cell that must differ from it."""


def find_transients(
    window: Window, views: Iterable[View], drift: float, slack: int = 1
) -> tuple[np.ndarray, np.ndarray]:
    """Mark the cells (R, C) of 8-bit footage whose color most views lack, and those with enough.

    The views may be off by `slack` cells, and by `drift` more for each frame of their distance.
    """
    image = cv2.convertScaleAbs(window.colors)
    differing, total = np.zeros((2, *window.known.shape), np.uint8)
    for view in views:
        colors = cv2.convertScaleAbs(view.colors)
        radius = round(slack + drift * abs(view.source - window.t))
        kernel = np.ones((2 * radius + 1,) * 2, np.uint8)
        darker = cv2.subtract(cv2.erode(colors, kernel), image)
        brighter = cv2.subtract(image, cv2.dilate(colors, kernel))
        excess = np.maximum.reduce(cv2.split(cv2.max(darker, brighter)))
        differing += view.valid & (excess > MIN_DIFFERENCE_GRAY_LEVELS)
        total += view.valid
    return (differing >= MIN_VOTES) & (differing > MIN_VOTE_FRACTION * total), total >= MIN_VOTES
