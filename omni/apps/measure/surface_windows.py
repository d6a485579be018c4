"""Find the points of a window that lie on the same surface as its center.

A specimen slides past its backdrop, so the displacement jumps at its edge. Strain, however large,
changes it by similar amounts from one grid point to the next.

The grid has R rows and C columns.
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from omni.geometry.coords import length

__all__ = ["walk_windows"]

MIN_JUMP_PX = 1.0
"""Least jump that separates surfaces. Correlation blurs a smaller one as it does a shear band."""

MIN_JUMP_STRAIN = 0.1
"""Least jump as a fraction of the grid spacing, since a coarse grid shows a band as a jump too."""

RELATIVE_SLACK = 0.5
"""Fraction by which a difference may also deviate from the usual one, as at a peak of strain."""

MEDIAN_SHAPE = 3, 5
"""Number of differences, across and along their direction, whose median is the usual one. A
specimen that is two grid points wide has two jumps among the five."""


class _Position(NamedTuple):
    """The state of the walks from all grid points.

    Attributes:
        offset: (2,) rows and columns from the start.
        expected: (R, C, 2) displacements of the start's surface there.
        slack: (R, C) possible errors, in pixels, of those that are extrapolated.
        is_joined: (R, C) mask of the points there that belong to that surface.
    """

    offset: np.ndarray
    expected: np.ndarray
    slack: np.ndarray
    is_joined: np.ndarray


def walk_windows(
    displacement: np.ndarray, weights: np.ndarray, step: float, radius: int
) -> Iterator[tuple[np.ndarray, np.ndarray, np.ndarray]]:
    """Visit the square windows around all grid points at once, outward from their centers.

    Args:
        displacement: (R, C, 2) displacements in pixels.
        weights: (R, C) their weights, 0 where unknown.
        step: Grid spacing in pixels.
        radius: Radius of a window in grid points.

    Yields:
        An offset (2,) in rows and columns, the (R, C, 2) changes of the displacement from each
        point to its neighbor at that offset, and the (R, C) weights of the neighbors. Both are 0
        where either point is unknown, or a jump lies between them.
    """
    rows, columns = weights.shape
    radius = min(radius, max(rows, columns) - 1)
    tolerance = max(MIN_JUMP_PX, MIN_JUMP_STRAIN * step)
    displacement = np.where(weights[..., None] > 0, displacement, np.nan)
    down = _find_usual_differences(displacement.swapaxes(0, 1)).swapaxes(0, 1)
    right = _find_usual_differences(displacement)
    margins = (radius, radius), (radius, radius), (0, 0)
    padded = np.pad(displacement, margins, constant_values=np.nan)
    padded_weights = np.pad(weights, radius)
    differences = np.pad(down, margins), np.pad(right, margins)

    def shift(array: np.ndarray, offset: np.ndarray) -> np.ndarray:
        top, left = radius + offset
        return array[top : top + rows, left : left + columns]

    def advance(position: _Position, axis: int, sign: int) -> _Position:
        offset = position.offset + sign * np.eye(2, dtype=int)[axis]
        change = sign * shift(differences[axis], np.minimum(position.offset, offset))
        expected = position.expected + change
        slack = position.slack + RELATIVE_SLACK * length(change)
        found = shift(padded, offset)
        is_joined = length(found - expected) < tolerance + slack
        # Extrapolating across gaps and outliers lets the surface continue behind them.
        expected = np.where(is_joined[..., None], found, expected)
        return _Position(offset, expected, slack * ~is_joined, is_joined)

    def walk(start: _Position, axis: int) -> Iterator[_Position]:
        yield start
        for sign in (-1, 1):
            position = start
            for _ in range(radius):
                position = advance(position, axis, sign)
                yield position

    centers = _Position(np.zeros(2, int), displacement, np.zeros(weights.shape), weights > 0)
    for start in walk(centers, axis=0):
        for offset, expected, _, is_joined in walk(start, axis=1):
            change = np.where(is_joined[..., None], expected - displacement, 0)
            yield offset, change, shift(padded_weights, offset) * is_joined


def _find_usual_differences(values: np.ndarray) -> np.ndarray:
    """Return the local median (R, C, 2) of the change to the next column; 0 if none is known."""
    differences = np.diff(values, axis=1, append=np.nan)
    margins = [(size // 2, size // 2) for size in (*MEDIAN_SHAPE, 1)]
    padded = np.pad(differences, margins, constant_values=np.nan)
    windows = sliding_window_view(padded, MEDIAN_SHAPE, axis=(0, 1))
    ranked = np.sort(windows.reshape(*values.shape, -1))  # NaN comes last
    count = np.isfinite(ranked).sum(-1, keepdims=True)
    middle = np.take_along_axis(ranked, np.concatenate([(count - 1) // 2, count // 2], -1), -1)
    # Of two middle values, the larger may be a jump.
    smaller = np.take_along_axis(middle, np.abs(middle).argmin(-1, keepdims=True), -1)
    return np.nan_to_num(smaller[..., 0])
