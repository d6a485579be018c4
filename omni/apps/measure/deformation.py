"""Compute strain from displacements on a grid, as in digital image correlation.

The grid has R rows and C columns. The x axis points right and the y axis points up.
"""

from dataclasses import dataclass
from typing import Literal

import numpy as np

from omni.apps.measure.surface_windows import walk_windows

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
    displacement: np.ndarray, weights: np.ndarray, step: float, window: float, tensor: StrainMeasure
) -> Strain:
    """Compute strain by fitting a plane to the displacements around each grid point.

    Only the point's own surface counts. With F = I + du/dX, Green-Lagrange strain is (F'F - I) / 2
    and small strain is (F + F') / 2 - I.

    Args:
        displacement: (R, C, 2) displacements in pixels, with x right and y up.
        weights: (R, C) their weights of at most 1, and 0 or false where they are unknown.
        step: Grid spacing in pixels.
        window: Side length of the fitting window in pixels.
        tensor: Strain measure, `green-lagrange` or `small`.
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
    """Fit the gradient of the displacement by least squares, within each point's own surface.

    Args:
        displacement: (R, C, 2) displacements in pixels.
        weights: (R, C) their weights of at most 1, and 0 or false where they are unknown.
        step: Grid spacing in pixels.
        radius: Radius of the square fitting window in grid points.

    Returns:
        (R, C, 2, 2) derivatives of each component per pixel to the right and downward. They are NaN
        where the point is unknown, or less than a quarter of the window is known of its surface.
    """
    count = np.zeros(weights.shape, int)
    normal = np.zeros((*weights.shape, 3, 3))
    moments = np.zeros((*weights.shape, 3, 2))
    for (row, column), change, weight in walk_windows(displacement, weights, step, radius):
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
