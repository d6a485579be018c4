"""Robust weighted fits of 2D motion models to point correspondences, and their parameters."""

from typing import Literal, get_args

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.geometry.robust import geman_mcclure

__all__ = ["MotionModel", "compose_path", "constrains_model", "decompose_path", "fit_transform"]

MotionModel = Literal["translation", "similarity", "affine", "perspective", "warp"]
"""Motion model to remove. `warp` adds a non-rigid thin-plate spline to a similarity."""

MIN_POINTS: dict[MotionModel, int] = dict(zip(get_args(MotionModel), (1, 2, 3, 4, 9), strict=True))
"""Minimum number of points for each model."""

MIN_SPREAD_PX = 0.5
"""RMS spread below which points count as coincident or collinear."""

NUM_ITERATIONS = 10
"""Number of iterations of reweighting, Procrustes alignment and spline inversion."""

OUTLIER_SIGMAS = 3.0
"""Scale of the robust loss, in standard deviations."""


def constrains_model(xy: np.ndarray, model: MotionModel) -> bool:
    """Test whether (N, 2) points are numerous and spread out enough to determine a model."""
    if len(xy) < MIN_POINTS[model] or model == "translation":
        return len(xy) >= MIN_POINTS[model]
    centered = xy - xy.mean(0)
    scatter = (centered.T @ centered)[None]
    if model == "perspective":  # leave each point out: one non-collinear point is not enough
        scatter = scatter - centered[:, :, None] * centered[:, None] * len(xy) / (len(xy) - 1)
    minor_variance, major_variance = np.linalg.eigvalsh(scatter).min(0) / len(xy)
    return bool((major_variance if model == "similarity" else minor_variance) > MIN_SPREAD_PX**2)


def fit_transform(
    source: np.ndarray,
    target: np.ndarray,
    sigma: np.ndarray,
    prior: np.ndarray,
    model: MotionModel,
    matrix: np.ndarray,
    iterations: int = NUM_ITERATIONS,
) -> np.ndarray:
    """Refine a (3, 3) `matrix` by iteratively reweighted least squares with Geman-McClure weights.

    It maps the (N, 2) points `source` to `target`, in pixels like their standard deviations `sigma`
    (N,). `prior` (N,) holds their prior weights. For `warp`, only the similarity is fitted.
    """
    for _ in range(iterations):
        residuals = length(cv2.perspectiveTransform(source[None].astype(float), matrix)[0] - target)
        median = np.quantile(residuals, 0.5, weights=prior, method="inverted_cdf")
        scale = OUTLIER_SIGMAS * max(1.5 * float(median), float(np.median(sigma)))
        weight = prior * geman_mcclure(residuals, scale) / sigma**2
        matrix = _solve_least_squares(source, target, weight, model)
    return matrix


def _solve_least_squares(
    source: np.ndarray, target: np.ndarray, weight: np.ndarray, model: MotionModel
) -> np.ndarray:
    """Fit the (3, 3) transform between (N, 2) points by weighted linear least squares."""
    if model == "translation":
        return _make_translation(np.average(target - source, axis=0, weights=weight))
    # Center and scale the points to keep the equations well conditioned.
    centroid = np.average(source, axis=0, weights=weight)
    radii = length(source - centroid)
    spread = max(1.0, float(np.sqrt(np.average(radii**2, weights=weight))))
    normalization = np.array([[1, 0, -centroid[0]], [0, 1, -centroid[1]], [0, 0, spread]]) / spread
    x, y = ((source - centroid) / spread).T
    u, v = ((target - centroid) / spread).T
    one = np.ones_like(x)
    zero = np.zeros_like(x)
    if model in ("similarity", "warp"):
        rows = [[x, -y, one, zero], [y, x, zero, one]]
    else:
        rows = [[x, y, one, zero, zero, zero], [zero, zero, zero, x, y, one]]
    if model == "perspective":
        rows[0] += [-x * u, -y * u]
        rows[1] += [-x * v, -y * v]
    # The normal equations are small, and far quicker to solve than the tall system.
    equations = np.array(list(zip(*rows, strict=True))).reshape(len(rows[0]), -1)
    weighted = equations * np.tile(weight, 2)
    parameters, *_ = np.linalg.lstsq(weighted @ equations.T, weighted @ np.r_[u, v], rcond=None)
    if model in ("similarity", "warp"):
        a, b, p, q = parameters
        matrix = np.array([[a, -b, p], [b, a, q], [0, 0, 1]])
    else:
        matrix = np.append(parameters, [0, 0, 1][len(parameters) - 6 :]).reshape(3, 3)
    matrix = np.linalg.inv(normalization) @ matrix @ normalization
    return matrix / matrix[2, 2]


def decompose_path(matrices: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Convert (T, 3, 3) homographies to parameters that vary linearly in a steady camera motion.

    Averaging matrix entries instead of these would shrink the image wherever it rotates.
    `pivot` (2,) is the center of rotation and scaling, in the input coordinates of the matrices.

    Returns:
        (T, 8) parameters: position (2), log scale, angle, shear (2) and perspective (2).
    """
    centered = matrices @ _make_translation(pivot)
    centered = centered / centered[:, 2:, 2:]
    position = centered[:, :2, 2]
    perspective = centered[:, 2, :2]
    a, b, c, d = (centered[:, :2, :2] - position[..., None] * perspective[:, None]).reshape(-1, 4).T
    # In complex notation, the linear part is z -> similarity * (z + shear * conj(z)).
    similarity = (a + d + 1j * (c - b)) / 2
    shear = (a - d + 1j * (c + b)) / 2 / similarity
    log_scale = np.log(np.abs(similarity))
    angle = np.unwrap(np.angle(similarity))
    return np.column_stack([position, log_scale, angle, shear.real, shear.imag, perspective])


def compose_path(parameters: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Invert `decompose_path`."""
    log_scale, angle, shear_real, shear_imag = parameters[:, 2:6].T
    similarity = np.exp(log_scale + 1j * angle)
    shear = shear_real + 1j * shear_imag
    columns = similarity[:, None] * np.stack([1 + shear, 1j * (1 - shear)], -1)
    matrices = np.tile(np.eye(3), (len(parameters), 1, 1))
    matrices[:, :, :2] = np.stack([columns.real, columns.imag, parameters[:, 6:]], 1)
    matrices[:, :2] += parameters[:, :2, None] * matrices[:, 2:]
    return matrices @ _make_translation(-pivot)


def _make_translation(offset: np.ndarray) -> np.ndarray:
    return np.array([[1, 0, offset[0]], [0, 1, offset[1]], [0, 0, 1]], np.float64)
