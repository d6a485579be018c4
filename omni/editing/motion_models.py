"""A picture that holds still on something: where every frame lies when that does not move.

The motion of tracked points is fitted by a model, frame by frame, against the places where they are
to stay. Letters: N points, T frames, H x W the size of a frame. Positions are pixels of the
original video.
"""

from typing import Literal, get_args

import numpy as np

from omni.geometry.coords import length, transform_points
from omni.geometry.robust import geman_mcclure

__all__ = ["MotionModel", "constrains_model", "fit_transform"]

MotionModel = Literal["translation", "similarity", "affine", "perspective", "warp"]
"""Of the motion that is taken out; `warp` follows what bends as well."""

MIN_POINTS: dict[MotionModel, int] = dict(zip(get_args(MotionModel), (1, 2, 3, 4, 9), strict=True))
"""Points that a model takes at least."""

MIN_SPREAD_PX = 0.5
"""Pixels, root mean square, by which they must lie apart, or beside a line, to tell anything."""

NUM_ITERATIONS = 10
"""Of the reweighted least squares, of the places where points rest, and of finding a bend."""

OUTLIER_SIGMAS = 3.0
"""Standard deviations from which a point counts little: it lies on something else, or was lost."""


def constrains_model(xy: np.ndarray, model: MotionModel) -> bool:
    """Whether points (N, 2) are enough for a model, and spread as it needs them."""
    if len(xy) < MIN_POINTS[model] or model == "translation":
        return len(xy) >= MIN_POINTS[model]
    away = xy - xy.mean(0)
    scatter = (away.T @ away)[None]
    if model == "perspective":  # one point beside a line is not enough: each is left out in turn
        scatter = scatter - away[:, :, None] * away[:, None] * len(xy) / (len(xy) - 1)
    across, along = np.linalg.eigvalsh(scatter).min(0) / len(xy)
    return bool((along if model == "similarity" else across) > MIN_SPREAD_PX**2)


def fit_transform(
    here: np.ndarray,
    there: np.ndarray,
    sigma: np.ndarray,
    prior: np.ndarray,
    model: MotionModel,
    matrix: np.ndarray,
    rounds: int = NUM_ITERATIONS,
) -> np.ndarray:
    """Refine the (3, 3) map between (N, 2) points by IRLS, given (N,) prior weights."""
    for _ in range(rounds):
        away = length(transform_points(matrix, here) - there)
        median = np.quantile(away, 0.5, weights=prior, method="inverted_cdf")
        scale = OUTLIER_SIGMAS * max(1.5 * float(median), float(np.median(sigma)))
        weight = prior * geman_mcclure(away, scale) / sigma**2
        matrix = _solve_least_squares(here, there, weight, model)
    return matrix


def _solve_least_squares(
    here: np.ndarray, there: np.ndarray, weight: np.ndarray, model: MotionModel
) -> np.ndarray:
    """As `fit_transform`, with weights (N,): the linear equations that a model's parameters fulfil."""
    if model == "translation":
        shift = np.average(there - here, axis=0, weights=weight)
        return np.array([[1, 0, shift[0]], [0, 1, shift[1]], [0, 0, 1]])
    # Around their middle and at their own scale, which keeps the equations well conditioned.
    middle = np.average(here, axis=0, weights=weight)
    away = length(here - middle)
    spread = max(1.0, float(np.sqrt(np.average(away**2, weights=weight))))
    unit = np.array([[1, 0, -middle[0]], [0, 1, -middle[1]], [0, 0, spread]]) / spread
    (x, y), (u, v) = transform_points(unit, here).T, transform_points(unit, there).T
    one, zero = np.ones_like(x), np.zeros_like(x)
    if model in ("similarity", "warp"):
        rows = [[x, -y, one, zero], [y, x, zero, one]]
    else:
        rows = [[x, y, one, zero, zero, zero], [zero, zero, zero, x, y, one]]
    if model == "perspective":
        rows = [[*row, -x * to, -y * to] for row, to in zip(rows, (u, v), strict=True)]
    equations = np.concatenate([np.stack(row, -1) for row in rows])
    root = np.sqrt(np.tile(weight, 2))
    found, *_ = np.linalg.lstsq(equations * root[:, None], np.r_[u, v] * root, rcond=None)
    if model in ("similarity", "warp"):
        a, b, p, q = found
        matrix = np.array([[a, -b, p], [b, a, q], [0, 0, 1]])
    else:
        matrix = np.append(found, [0, 0, 1][len(found) - 6 :]).reshape(3, 3)
    matrix = np.linalg.inv(unit) @ matrix @ unit
    return matrix / matrix[2, 2]
