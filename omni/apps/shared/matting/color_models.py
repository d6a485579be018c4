"""Local color distributions, and how well each alpha explains a pixel with them.

A pixel is `alpha F + (1 - alpha) B`, with uncertain colors F and B (Chuang et al., "A Bayesian
Approach to Digital Matting", 2001). A model is nine numbers per pixel: the mean color, and the
upper triangle of its covariance.
"""

from itertools import combinations_with_replacement

import cv2
import numpy as np

from omni.runtime.kernels import as_input, fma_kernel

__all__ = ["LEVELS", "Pixels", "compute_likelihood", "fit_color_models"]

Pixels = tuple[np.ndarray, np.ndarray]
"""Rows (N,) and columns (N,)."""

LEVELS = np.linspace(0, 1, 11, dtype=np.float32)
"""The K values of alpha that are compared."""

NOISE = 0.006
"""Standard deviation, relative to white, that every color has at least."""

FALLOFF = 0.1
"""Weight of the samples relative to those that are half as far away."""

WIDE_LEVEL = 3
"""Number of halvings of the resolution between the narrow model and the wide one."""


def fit_color_models(
    image: np.ndarray, weight: np.ndarray, pixels: Pixels
) -> tuple[np.ndarray, np.ndarray]:
    """Describe the samples nearest to N pixels, and those of a wider area.

    Each color of the (h, w, 3) float32 `image` has an (h, w) `weight` as a sample. Returns the
    narrow and the wide model, each (N, 9) float32.
    """
    weight = weight.astype(np.float32)
    planes = cv2.split(image)
    weighted = [weight * plane for plane in planes]
    products = (weighted[a] * planes[b] for a, b in combinations_with_replacement(range(3), 2))
    moments = cv2.merge([cv2.pyrDown(plane) for plane in (weight, *weighted, *products)])
    pyramid: list[np.ndarray] = [moments]
    while max(pyramid[-1].shape[:2]) > 2 or len(pyramid) <= WIDE_LEVEL:
        pyramid.append(cv2.pyrDown(pyramid[-1]))
    for level in reversed(range(len(pyramid) - 1)):
        size = pyramid[level].shape[1::-1]
        pyramid[level] += FALLOFF * cv2.pyrUp(pyramid[level + 1], dstsize=size)
    models = np.empty((2, len(pixels[0]), 9), np.float32)
    rows, columns = map(as_input, pixels)
    for model, level in zip(models, (0, WIDE_LEVEL), strict=True):
        _read_models(as_input(pyramid[level]), 0.5 ** (level + 1), rows, columns, model)
    return models[0], models[1]


def compute_likelihood(colors: np.ndarray, front: np.ndarray, back: np.ndarray) -> np.ndarray:
    """Return the (K, N) density of (N, 3) colors at each of `LEVELS`, given two (N, 9) models."""
    density = np.empty((len(LEVELS), len(colors)), np.float32)
    _evaluate(as_input(colors.T), as_input(front.T), as_input(back.T), LEVELS, density)
    return density


@fma_kernel
def _read_models(
    moments: np.ndarray, zoom: float, rows: np.ndarray, columns: np.ndarray, models: np.ndarray
) -> None:
    """Interpolate (h, w, 10) sums of weights, colors and their products, and normalize them."""
    sums = np.empty(10)
    last_row = moments.shape[0] - 1
    last_column = moments.shape[1] - 1
    for n in range(len(rows)):
        y, x = rows[n] * zoom, columns[n] * zoom
        i, j = min(int(y), last_row), min(int(x), last_column)
        below, right = min(i + 1, last_row), min(j + 1, last_column)
        v, u = y - i, x - j
        for c in range(10):
            upper = (1 - u) * moments[i, j, c] + u * moments[i, right, c]
            lower = (1 - u) * moments[below, j, c] + u * moments[below, right, c]
            sums[c] = (1 - v) * upper + v * lower
        norm = 1 / max(sums[0], 1e-30)
        c = 3
        for a in range(3):
            models[n, a] = sums[1 + a] * norm
            for b in range(a, 3):
                models[n, c] = (sums[1 + c] - sums[1 + a] * sums[1 + b] * norm) * norm
                c += 1


@fma_kernel
def _evaluate(
    colors: np.ndarray, front: np.ndarray, back: np.ndarray, levels: np.ndarray, density: np.ndarray
) -> None:
    """Evaluate Student's t with 3 degrees of freedom, whose tails allow for unseen colors."""
    floor = NOISE**2
    for k in range(len(levels)):
        a = float(levels[k])
        p, q = a * a, (1 - a) * (1 - a)
        # A level between 0 and 1 stands for an interval.
        step = (levels[1] / 2) ** 2 if 0 < k < len(levels) - 1 else 0.0
        for n in range(colors.shape[1]):
            r, g, b = front[0, n] - back[0, n], front[1, n] - back[1, n], front[2, n] - back[2, n]
            x = colors[0, n] - back[0, n] - a * r
            y = colors[1, n] - back[1, n] - a * g
            z = colors[2, n] - back[2, n] - a * b
            xx = p * front[3, n] + q * back[3, n] + step * r * r + floor
            xy = p * front[4, n] + q * back[4, n] + step * r * g
            xz = p * front[5, n] + q * back[5, n] + step * r * b
            yy = p * front[6, n] + q * back[6, n] + step * g * g + floor
            yz = p * front[7, n] + q * back[7, n] + step * g * b
            zz = p * front[8, n] + q * back[8, n] + step * b * b + floor
            u, v, w = yy * zz - yz * yz, xz * yz - xy * zz, xy * yz - xz * yy
            determinant = max(xx * u + xy * v + xz * w, floor**3)
            form = x * (u * x + 2 * (v * y + w * z)) + y * y * (xx * zz - xz * xz)
            form += z * (2 * y * (xy * xz - xx * yz) + z * (xx * yy - xy * xy))
            tail = 1 + abs(form) / (3 * determinant)
            density[k, n] = 1 / (np.sqrt(determinant) * tail * tail * tail)
