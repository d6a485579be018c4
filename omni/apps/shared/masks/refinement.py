"""Align coarse masks with the edges of an image.

Color models of foreground and background (GrabCut, Rother et al., 2004) are combined with the
coarse mask by edge-aware weighted least squares smoothing (Farbman et al., 2008).
"""

from concurrent.futures import ThreadPoolExecutor

import cv2
import numpy as np
from scipy.sparse.linalg import LinearOperator, cg

__all__ = ["discount_logits", "refine_logits"]

NUM_COLOR_SAMPLES = 20_000
"""Approximate number of pixels to which the color models are fitted."""

MIN_COLOR_SAMPLES = 50
"""Minimum number of samples in each of foreground and background."""

NUM_COLOR_BINS = 32
"""Number of bins per channel in the color lookup table."""

MAX_COLOR_LOGIT = 4.0
"""Largest magnitude of the logit that color contributes."""

DENSITY_FLOOR = 1e-12 / (2 * np.pi) ** 1.5
"""Added to both color densities, so that colors that fit neither model get a logit of 0."""

DATA_WEIGHT = 0.07
"""Weight of the data term relative to the smoothness term."""

EDGE_SENSITIVITY = 2.0
"""Decay rate of the smoothness weight with the normalized squared color difference."""

SOLVER_TOLERANCE = 1e-2
"""Relative residual at which the conjugate gradient solver stops."""

MAX_SOLVER_ITERATIONS = 40
"""Limit on the iterations of the linear solver."""


def refine_logits(image: np.ndarray, logits: np.ndarray) -> np.ndarray:
    """Refine (H, W) float32 foreground logits by the colors and edges of a uint8 RGB image."""
    unary = logits + _compute_color_logits(image, logits)
    lab = cv2.cvtColor(image, cv2.COLOR_RGB2LAB).astype(np.float32)
    # A product sums a short last axis much faster than `sum`.
    channels: np.ndarray = np.ones(3, np.float32)
    horizontal = np.square(np.diff(lab, axis=1)) @ channels
    vertical = np.square(np.diff(lab, axis=0)) @ channels
    scale = EDGE_SENSITIVITY / max(1.0, float(horizontal.mean() + vertical.mean()))
    horizontal = np.exp(-scale * horizontal) + 1e-3
    vertical = np.exp(-scale * vertical) + 1e-3
    diagonal = np.full(logits.shape, DATA_WEIGHT, np.float32)
    diagonal[:, :-1] += horizontal
    diagonal[:, 1:] += horizontal
    diagonal[:-1] += vertical
    diagonal[1:] += vertical

    def multiply_system(values: np.ndarray) -> np.ndarray:
        """Multiply by the system matrix, which couples each pixel to its four neighbors."""
        x = values.reshape(logits.shape)
        result = diagonal * x
        result[:, :-1] -= horizontal * x[:, 1:]
        result[:, 1:] -= horizontal * x[:, :-1]
        result[:-1] -= vertical * x[1:]
        result[1:] -= vertical * x[:-1]
        return result.ravel()

    system_shape = (logits.size, logits.size)
    solution, _ = cg(
        LinearOperator(system_shape, multiply_system, dtype=np.float32),
        DATA_WEIGHT * unary.ravel(),
        x0=unary.ravel(),
        M=LinearOperator(system_shape, lambda x: x.ravel() / diagonal.ravel(), dtype=np.float32),
        rtol=SOLVER_TOLERANCE,
        maxiter=MAX_SOLVER_ITERATIONS,
    )
    return solution.reshape(logits.shape).astype(np.float32)


def discount_logits(logits: np.ndarray, region: np.ndarray) -> np.ndarray:
    """Scale the logits of a cue by how well it separates foreground from background.

    The factor is Youden's J statistic, squared because neighboring pixels are correlated. `region`
    is an approximate bool foreground mask of the logits' shape, neither empty nor full.
    """
    youden_index = float((logits[region] > 0).mean() - (logits[~region] > 0).mean())
    return logits * max(0.0, youden_index) ** 2


def _compute_color_logits(image: np.ndarray, logits: np.ndarray) -> np.ndarray:
    """Compute (H, W) logits from Gaussian mixtures of the foreground and background colors."""
    step = max(1, round(np.sqrt(logits.size / NUM_COLOR_SAMPLES)))
    samples = np.ascontiguousarray(image[::step, ::step])
    region = (logits[::step, ::step] > 0).astype(np.uint8)
    if not MIN_COLOR_SAMPLES <= region.sum() <= region.size - MIN_COLOR_SAMPLES:
        return np.zeros_like(logits)
    background = np.zeros((1, 65))
    foreground = np.zeros((1, 65))

    # With zero iterations, GrabCut only fits the mixtures. It draws from its thread's generator,
    # whose state cannot be saved. That of a new thread is always the same, and is not the caller's.
    def fit_color_models() -> None:
        cv2.grabCut(samples, region, (0, 0, 0, 0), background, foreground, 0, cv2.GC_INIT_WITH_MASK)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(fit_color_models).result()
    red, green, blue = np.moveaxis(image // (256 // NUM_COLOR_BINS), -1, 0).astype(np.int32)
    bins = (red * NUM_COLOR_BINS + green) * NUM_COLOR_BINS + blue
    used = np.flatnonzero(np.bincount(bins.ravel()))
    colors = (np.array(np.unravel_index(used, (NUM_COLOR_BINS,) * 3)) + 0.5) * 256 / NUM_COLOR_BINS
    densities = [_evaluate_mixture(mix, colors) + DENSITY_FLOOR for mix in (foreground, background)]
    ratio = np.log(densities[0] / densities[1])
    table = np.zeros(NUM_COLOR_BINS**3, np.float32)
    table[used] = ratio.clip(-MAX_COLOR_LOGIT, MAX_COLOR_LOGIT)
    return discount_logits(table[bins], logits > 0)


def _evaluate_mixture(mixture: np.ndarray, colors: np.ndarray) -> np.ndarray:
    """Return the (N,) density of (3, N) colors under a (1, 65) GrabCut model of five Gaussians."""
    weights, means, covariances = np.split(mixture[0], (5, 20))
    total = np.zeros(colors.shape[1])
    for weight, mean, covariance in zip(
        weights, means.reshape(5, 3), covariances.reshape(5, 3, 3), strict=True
    ):
        if weight > 0:
            # A Cholesky factor also accepts the nearly singular covariances of gray images.
            factor = np.linalg.cholesky(covariance)
            whitened = np.linalg.inv(factor) @ (colors - mean[:, None])
            volume = (2 * np.pi) ** 1.5 * factor.diagonal().prod()
            total += weight / volume * np.exp(-0.5 * np.square(whitened).sum(0))
    return total
