"""Compute strain from displacements on a grid, as in digital image correlation.

Each point is compared only with its own surface. A specimen slides past its backdrop, so the
displacement jumps at its edge. Strain, however large, changes it by similar amounts from one grid
point to the next.

The grid has R rows and C columns, which are `step` pixels apart. A `displacement` is (R, C, 2) in
pixels, and its `weights` (R, C) are at most 1, and 0 or false where it is unknown.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from omni.geometry.coords import length

__all__ = ["Strain", "StrainMeasure", "fit_gradients", "compute_strain", "window_radius"]

StrainMeasure = Literal["green-lagrange", "small"]

MIN_JUMP_PX = 1.0
"""Least jump that separates surfaces. Correlation blurs a smaller one as it does a shear band."""

MIN_JUMP_STRAIN = 0.1
"""Least jump as a fraction of the grid spacing, since a coarse grid shows a band as a jump too."""

RELATIVE_SLACK = 0.5
"""Fraction by which a difference may also deviate from the usual one, as at a peak of strain."""

MEDIAN_SHAPE = 3, 5
"""Number of differences, across and along their direction, whose median is the usual one. A
specimen that is two grid points wide has two jumps among the five."""


@dataclass(frozen=True)
class Strain:
    """Strain at the points of a grid; NaN where a point or most of its neighbors are unknown.

    Attributes:
        xx: (R, C) normal strain along x; 0.01 is 1%.
        yy: (R, C) normal strain along y.
        xy: (R, C) tensor shear strain.
        largest: (R, C) major principal strain.
        least: (R, C) minor principal strain.
        direction: (R, C) angle of the major principal axis from x toward y, -90 to 90 degrees.
    """

    xx: np.ndarray
    yy: np.ndarray
    xy: np.ndarray
    largest: np.ndarray
    least: np.ndarray
    direction: np.ndarray


def compute_strain(
    displacement: np.ndarray, weights: np.ndarray, step: float, window: float, tensor: StrainMeasure
) -> Strain:
    """Compute strain by fitting a plane to the displacements in a `window` of that many pixels.

    The x axis points right and the y axis points up. With F = I + du/dX, Green-Lagrange strain is
    (F'F - I) / 2 and small strain is (F + F') / 2 - I.
    """
    # The last two dimensions are the displacement component and the spatial axis.
    gradient = fit_gradients(displacement, weights, step, window_radius(window, step))
    gradient[..., 1] *= -1  # row indices increase downward
    deformation = gradient + np.eye(2)
    if tensor == "small":
        tensors = (deformation + deformation.mT) / 2 - np.eye(2)
    else:
        tensors = (deformation.mT @ deformation - np.eye(2)) / 2
    xx = tensors[..., 0, 0]
    yy = tensors[..., 1, 1]
    xy = tensors[..., 0, 1]
    mean_strain = (xx + yy) / 2
    radius = np.hypot((xx - yy) / 2, xy)
    direction = np.degrees(np.arctan2(2 * xy, xx - yy)) / 2
    return Strain(xx, yy, xy, mean_strain + radius, mean_strain - radius, direction)


def window_radius(window: float, step: float) -> int:
    """Convert the side of a strain window, in pixels, to its radius in grid points."""
    return max(1, round(window / step / 2))


def fit_gradients(
    displacement: np.ndarray, weights: np.ndarray, step: float, radius: int
) -> np.ndarray:
    """Fit the gradient of the displacement by least squares, in squares of `radius` grid points.

    Returns:
        (R, C, 2, 2) derivatives of each component per pixel to the right and downward. They are NaN
        where the point is unknown, or less than a quarter of the window is known of its surface.
    """
    count = np.zeros(weights.shape, int)
    normal = np.zeros((*weights.shape, 3, 3))
    moments = np.zeros((*weights.shape, 3, 2))
    for (row, column), change, weight in _walk_windows(displacement, weights, step, radius):
        terms = np.array([column, row, 1.0])
        weighted = weight[..., None, None] * terms[:, None]
        count += weight > 0
        normal += weighted * terms
        moments += weighted * change[..., None, :]
    # Points on a line determine no plane.
    is_valid = (count >= (2 * radius + 1) ** 2 / 4) & (np.linalg.det(normal) > 1e-9)
    gradient = np.full((*weights.shape, 2, 2), np.nan)
    gradient[is_valid] = np.linalg.solve(normal[is_valid], moments[is_valid])[:, :2].mT / step
    return gradient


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


def _walk_windows(
    displacement: np.ndarray, weights: np.ndarray, step: float, radius: int
) -> Iterator[tuple[np.ndarray, np.ndarray, np.ndarray]]:
    """Visit the square windows around all grid points at once, outward from their centers.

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
