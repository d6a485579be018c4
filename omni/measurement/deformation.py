"""Strain from displacements on a grid, as in digital image correlation.

Letters: R x C points of a grid. Axes: x right, y up.
"""

from dataclasses import dataclass
from typing import Literal

import cv2
import numpy as np

__all__ = ["Strain", "StrainMeasure", "fit_gradients", "compute_strain", "window_radius"]

StrainMeasure = Literal["green-lagrange", "small"]


@dataclass(frozen=True)
class Strain:
    """Strain at the points of a grid; NaN where a point or most of its neighbors are unknown.

    Attributes:
        xx, yy, xy: (R, C) components; 0.01 is 1 %.
        largest, least: (R, C) principal strains.
        direction: (R, C) of the largest, degrees from x towards y, from -90 to 90.
    """

    xx: np.ndarray
    yy: np.ndarray
    xy: np.ndarray
    largest: np.ndarray
    least: np.ndarray
    direction: np.ndarray


def compute_strain(
    displacement: np.ndarray, known: np.ndarray, step: float, window: float, tensor: StrainMeasure
) -> Strain:
    """The strain of displacements, by a plane fitted to those around each point.

    F = I + du/dX; E = (F'F - I) / 2, or its linear part (F + F') / 2 - I.

    Args:
        displacement: (R, C, 2) x right and y up, pixels.
        known: (R, C) bool.
        step: of the grid, pixels.
        window: side of the square around each point from which displacements count, pixels.
        tensor: `green-lagrange` or `small`.
    """
    slope = (
        fit_gradients(displacement, known, window_radius(window, step)) / step
    )  # [component, axis]
    slope[~known] = np.nan
    slope[..., 1] *= -1  # rows count downwards
    deformation = slope + np.eye(2)
    if tensor == "small":
        found = (deformation + deformation.mT) / 2 - np.eye(2)
    else:
        found = (deformation.mT @ deformation - np.eye(2)) / 2
    xx, yy, xy = found[..., 0, 0], found[..., 1, 1], found[..., 0, 1]
    middle, radius = (xx + yy) / 2, np.hypot((xx - yy) / 2, xy)
    direction = np.degrees(np.arctan2(2 * xy, xx - yy)) / 2
    return Strain(xx, yy, xy, middle + radius, middle - radius, direction)


def window_radius(window: float, step: float) -> int:
    """Convert the side of a strain window, in pixels, to its radius in grid points."""
    return max(1, round(window / step / 2))


def fit_gradients(values: np.ndarray, known: np.ndarray, reach: int) -> np.ndarray:
    """Slopes (R, C, 2, 2) of both components along columns and rows, a step each, by least squares.

    Args:
        values: (R, C, 2).
        known: (R, C) bool; where less than a quarter of those around are, the slopes are NaN.
        reach: points on every side that count.
    """
    grid = np.indices(known.shape).astype(np.float64)
    row, column = grid[0], grid[1]
    weight = known.astype(np.float64)
    terms = np.stack([weight, weight * column, weight * row])
    u, v = np.moveaxis(np.where(known[..., None], values, 0).astype(np.float64), -1, 0)

    def around(image: np.ndarray) -> np.ndarray:
        size = (2 * reach + 1,) * 2
        return cv2.boxFilter(image, -1, size, normalize=False, borderType=cv2.BORDER_CONSTANT)

    count, x, y = (around(term) for term in terms)
    few = count < (2 * reach + 1) ** 2 / 4
    safe = np.maximum(count, 1)
    x, y = x / safe, y / safe

    def together(first: np.ndarray, second: np.ndarray, mean: np.ndarray) -> np.ndarray:
        return around(first * second) - mean * around(first)

    xx, yy = together(terms[1], column, x), together(terms[2], row, y)
    xy = together(terms[1], row, y)
    determinant = xx * yy - xy**2
    few |= determinant < 1e-6
    determinant = np.where(few, np.nan, determinant)
    slopes = []
    for each in (u, v):
        along, down = together(each, column, x), together(each, row, y)
        slopes.append([yy * along - xy * down, xx * down - xy * along] / determinant)
    return np.moveaxis(np.array(slopes), (0, 1), (-2, -1))
