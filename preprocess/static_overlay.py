"""What lies over a film and does not move with it: black bars, borders, logos.

Such an area has no texture of its own, so that flow there follows the scene beside it. It is told
from a wall or a sky, which may look as even, by its outline: that stands still as well.
"""

import cv2
import numpy as np

__all__ = ["find_overlay"]

FRAMES = 32
"""Frames looked at, spread over the clip."""
CHANGE = 8
"""Grey levels by which compression changes an even area."""
CONTRAST = 16
"""Least difference across an outline, grey levels."""
SHARE = 0.6
"""Least share of an outline, over all frames, that can be seen."""
SMALLEST = 5e-4
"""Share of the picture from which an area counts."""


def find_overlay(frames: np.ndarray) -> np.ndarray | None:
    """Where a clip shows the same in all frames, within an outline that does not move.

    Args:
        frames: (T, h, w, 3) uint8.

    Returns:
        (h, w) bool; None where there is no such area.
    """
    some = np.asarray(frames[:: max(1, len(frames) // FRAMES)])
    around = np.ones((3, 3), np.uint8)
    darkest, brightest = some[0].copy(), some[0].copy()
    for frame in frames:  # all of them: something may pass between two of those looked at
        np.minimum(darkest, frame, out=darkest)
        np.maximum(brightest, frame, out=brightest)
    constant = (brightest - darkest).max(-1) <= CHANGE
    # A bar beside a wall that happens to stay in the picture is an area of its own.
    # Without diagonal neighbours: two pixels beside an edge at 45 degrees the film begins, too.
    cross = cv2.getStructuringElement(cv2.MORPH_CROSS, (3, 3))
    even = (cv2.dilate(some[0], cross) - cv2.erode(some[0], cross)).max(-1) <= CONTRAST
    areas = (constant & even).astype(np.uint8)
    count, labels, facts, _ = cv2.connectedComponentsWithStats(areas, connectivity=4)
    chosen, outlined = facts[:, cv2.CC_STAT_AREA] > SMALLEST * areas.size, np.zeros(count, bool)
    for inner, outer in _across_outlines(areas.astype(bool)):
        label, seen = labels[inner], np.zeros(count)
        for frame in some:
            apart = np.abs(frame[inner].astype(np.int16) - frame[outer]).max(-1) > CONTRAST
            seen += np.bincount(label, apart, count)
        length = len(some) * np.bincount(label, minlength=count)
        # On every side: a long thing that slides along itself has two that seem to stand still.
        chosen &= seen >= SHARE * length
        outlined |= length > 0
    chosen &= outlined
    chosen[0] = False
    if not chosen.any():
        return None
    return (cv2.dilate(chosen[labels].astype(np.uint8), around) > 0) & constant


def _across_outlines(area: np.ndarray) -> list[tuple[tuple, tuple]]:
    """Indices of the outermost pixels of an area `(h, w)`, and of those two pixels farther out."""
    pairs = []
    for axis in range(2):
        length = area.shape[axis]
        for step in (1, -1):
            places = np.arange(length - 2) if step > 0 else np.arange(2, length)
            inner, beside = area.take(places, axis), area.take(places + step, axis)
            edge = np.nonzero(inner & ~beside)
            first = tuple(places[index] if a == axis else index for a, index in enumerate(edge))
            second = tuple(index + 2 * step * (a == axis) for a, index in enumerate(first))
            pairs.append((first, second))
    return pairs
