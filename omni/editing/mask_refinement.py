"""Regions of a picture, drawn to its edges.

What is known of a region from elsewhere is coarse: patches, or flow that blurs across borders. Its
colours tell more, as in "GrabCut" (Rother et al., 2004), and smoothing that stops at edges joins
both, as weighted least squares do in "Edge-preserving decompositions" (Farbman et al., 2008).
"""

import cv2
import numpy as np
from scipy.sparse.linalg import LinearOperator, cg

__all__ = ["discount_logits", "refine_logits", "estimate_matte"]

NUM_COLOR_SAMPLES = 20_000
"""About as many pixels tell the colours of a region."""

MIN_COLOR_SAMPLES = 50
"""Of them must lie in the region, and as many beside it."""

NUM_COLOR_BINS = 32
"""Levels of each of red, green and blue that are told apart."""

MAX_COLOR_LOGIT = 4.0
"""Largest log-odds by colour alone."""

DATA_WEIGHT = 0.07
"""Weight of a pixel's own log-odds beside that of its likeness to a neighbour."""

EDGE_SENSITIVITY = 2.0
"""Differences of colour, as multiples of their mean, by whose exponential the likeness falls."""

SOLVER_TOLERANCE, MAX_SOLVER_ITERATIONS = 1e-2, 40
"""Relative residual at which the solver stops, and its most steps."""

TRIMAP_BAND_FRACTION = 0.012
"""Width on either side of a border in which it may be soft, as a share of the picture's height."""


def refine_logits(picture: np.ndarray, odds: np.ndarray) -> np.ndarray:
    """Log-odds that pixels belong to a region, by what was known, their colours and the edges.

    Args:
        picture: (H, W, 3) uint8 RGB.
        odds: (H, W) float32 log-odds, from coarse knowledge.

    Returns:
        (H, W) float32 log-odds.
    """
    known = odds + _compute_color_logits(picture, odds)
    lab = cv2.cvtColor(picture, cv2.COLOR_RGB2LAB).astype(np.float32)
    across, along = (np.square(np.diff(lab, axis=axis)).sum(-1) for axis in (1, 0))
    scale = EDGE_SENSITIVITY / max(1.0, float(across.mean() + along.mean()))
    across, along = (np.exp(-scale * each) + 1e-3 for each in (across, along))
    diagonal = np.full(odds.shape, DATA_WEIGHT, np.float32)
    diagonal[:, :-1] += across
    diagonal[:, 1:] += across
    diagonal[:-1] += along
    diagonal[1:] += along

    def apply(values: np.ndarray) -> np.ndarray:
        x = values.reshape(odds.shape)
        result = diagonal * x
        result[:, :-1] -= across * x[:, 1:]
        result[:, 1:] -= across * x[:, :-1]
        result[:-1] -= along * x[1:]
        result[1:] -= along * x[:-1]
        return result.ravel()

    square = (odds.size, odds.size)
    solution, _ = cg(
        LinearOperator(square, apply, dtype=np.float32),
        DATA_WEIGHT * known.ravel(),
        x0=known.ravel(),
        M=LinearOperator(square, lambda x: x.ravel() / diagonal.ravel(), dtype=np.float32),
        rtol=SOLVER_TOLERANCE,
        maxiter=MAX_SOLVER_ITERATIONS,
    )
    return solution.reshape(odds.shape).astype(np.float32)


def discount_logits(odds: np.ndarray, region: np.ndarray) -> np.ndarray:
    """Log-odds by one property of pixels, which count less the less it tells a region apart.

    The factor is the square of Youden's J, as neighbours are not independent of each other.

    Args:
        odds: (...) float32 log-odds.
        region: (...) bool, as far as it is known; neither all nor nothing.
    """
    apart = float((odds[region] > 0).mean() - (odds[~region] > 0).mean())
    return odds * max(0.0, apart) ** 2


def estimate_matte(picture: np.ndarray, region: np.ndarray) -> np.ndarray:
    """How much of each pixel a region with hair or blur covers, by pymatting.

    Source: "A Closed-Form Solution to Natural Image Matting", Levin et al. 2008.

    Args:
        picture: (H, W, 3) uint8 RGB.
        region: (H, W) bool, without soft borders.

    Returns:
        (H, W) float32 in [0, 1].

    Raises:
        ImportError: pymatting is not installed.
    """
    from pymatting import estimate_alpha_cf

    side = 2 * max(1, round(TRIMAP_BAND_FRACTION * len(region))) + 1
    box = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (side, side))
    mask = region.astype(np.uint8)
    within, reached = cv2.erode(mask, box) > 0, cv2.dilate(mask, box)
    alpha = region.astype(np.float32)
    if within.any() and not reached.all():
        left, top, width, height = cv2.boundingRect(cv2.dilate(reached, box))
        part = np.s_[top : top + height, left : left + width]
        known = np.where(within, 1.0, reached / 2)[part]
        alpha[part] = estimate_alpha_cf(picture[part] / 255, known)
    return alpha


def _compute_color_logits(picture: np.ndarray, odds: np.ndarray) -> np.ndarray:
    """Log-odds (H, W) by the colours in the region and beside it: a mixture of Gaussians each."""
    step = max(1, round(np.sqrt(odds.size / NUM_COLOR_SAMPLES)))
    some = np.ascontiguousarray(picture[::step, ::step])
    region = (odds[::step, ::step] > 0).astype(np.uint8)
    if not MIN_COLOR_SAMPLES <= region.sum() <= region.size - MIN_COLOR_SAMPLES:
        return np.zeros_like(odds)
    beside, within = np.zeros((1, 65)), np.zeros((1, 65))
    cv2.setRNGSeed(0)
    # No steps: it only fits the mixtures.
    cv2.grabCut(some, region, (0, 0, 0, 0), beside, within, 0, cv2.GC_INIT_WITH_MASK)
    levels = (np.arange(NUM_COLOR_BINS) + 0.5) * (256 / NUM_COLOR_BINS)
    colors = np.stack(np.meshgrid(levels, levels, levels, indexing="ij"), -1).reshape(-1, 3)
    ratio = np.log(
        (_evaluate_mixture(within, colors) + 1e-12) / (_evaluate_mixture(beside, colors) + 1e-12)
    )
    red, green, blue = np.moveaxis(picture // (256 // NUM_COLOR_BINS), -1, 0).astype(np.int32)
    found = ratio.clip(-MAX_COLOR_LOGIT, MAX_COLOR_LOGIT).astype(np.float32)[
        (red * NUM_COLOR_BINS + green) * NUM_COLOR_BINS + blue
    ]
    return discount_logits(found, odds > 0)


def _evaluate_mixture(mixture: np.ndarray, colors: np.ndarray) -> np.ndarray:
    """Density (n,) of colours (n, 3) under OpenCV's mixture of five Gaussians (1, 65)."""
    weights, means, covariances = np.split(mixture[0], (5, 20))
    total = np.zeros(len(colors))
    for weight, mean, covariance in zip(
        weights, means.reshape(5, 3), covariances.reshape(5, 3, 3), strict=True
    ):
        if weight > 0:
            away = colors - mean
            squared = np.einsum("ni,ni->n", away @ np.linalg.inv(covariance), away)
            total += weight / np.sqrt(np.linalg.det(covariance)) * np.exp(-squared / 2)
    return total
