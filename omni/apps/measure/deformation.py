"""Compute strain from displacements on a grid, as in digital image correlation.

The grid has R rows and C columns. The x axis points right and the y axis points up.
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
    displacement: np.ndarray, known: np.ndarray, step: float, window: float, tensor: StrainMeasure
) -> Strain:
    """Compute strain by fitting a plane to the displacements around each grid point.

    With F = I + du/dX, Green-Lagrange strain is (F'F - I) / 2 and small strain is (F + F') / 2 - I.

    Args:
        displacement: (R, C, 2) displacements in pixels, with x right and y up.
        known: (R, C) bool mask of the valid displacements.
        step: Grid spacing in pixels.
        window: Side length of the fitting window in pixels.
        tensor: Strain measure, `green-lagrange` or `small`.
    """
    # The last two dimensions are the displacement component and the spatial axis.
    gradient = fit_gradients(displacement, known, window_radius(window, step)) / step
    gradient[~known] = np.nan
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


def fit_gradients(values: np.ndarray, known: np.ndarray, radius: int) -> np.ndarray:
    """Fit the local gradients of a vector field by least squares.

    Args:
        values: (R, C, 2) vector field.
        known: (R, C) bool mask of the valid vectors.
        radius: Radius of the square fitting window in grid points.

    Returns:
        (R, C, 2, 2) derivatives of each component per column and per row. They are NaN where less
        than a quarter of the window is valid.
    """
    grid = np.indices(known.shape).astype(np.float64)
    row, column = grid[0], grid[1]
    weight = known.astype(np.float64)
    terms = np.stack([weight, weight * column, weight * row])
    u, v = np.moveaxis(np.where(known[..., None], values, 0).astype(np.float64), -1, 0)

    def sum_window(image: np.ndarray) -> np.ndarray:
        size = (2 * radius + 1,) * 2
        return cv2.boxFilter(image, -1, size, normalize=False, borderType=cv2.BORDER_CONSTANT)

    count, x, y = (sum_window(term) for term in terms)
    degenerate = count < (2 * radius + 1) ** 2 / 4
    safe_count = np.maximum(count, 1)
    x, y = x / safe_count, y / safe_count

    def sum_centered_product(first: np.ndarray, second: np.ndarray, mean: np.ndarray) -> np.ndarray:
        return sum_window(first * second) - mean * sum_window(first)

    xx = sum_centered_product(terms[1], column, x)
    yy = sum_centered_product(terms[2], row, y)
    xy = sum_centered_product(terms[1], row, y)
    determinant = xx * yy - xy**2
    degenerate |= determinant < 1e-6
    determinant = np.where(degenerate, np.nan, determinant)
    gradients = []
    for component in (u, v):
        moment_x = sum_centered_product(component, column, x)
        moment_y = sum_centered_product(component, row, y)
        gradients.append(
            [yy * moment_x - xy * moment_y, xx * moment_y - xy * moment_x] / determinant
        )
    return np.moveaxis(np.array(gradients), (0, 1), (-2, -1))
