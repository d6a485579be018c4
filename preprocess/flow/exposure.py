"""Compensate for illumination changes that optical flow would mistake for motion.

Lamps flicker, and cameras adjust exposure, white balance and black level between frames. On a
textureless surface, a few gray levels are enough to cause a false match. These changes are modeled
as one affine color transform, fitted to colors paired by a coarse flow. A flash or a lamp nearby
lights only a part of the frame, which takes a smooth map of gains.
"""

import cv2
import numpy as np

from omni.geometry.robust import geman_mcclure
from omni.preprocess.flow.warp import estimate_rough_flow, pixel_grid, resize_flow, sample

__all__ = [
    "THUMBNAIL_SIZE_PX",
    "fit_exposure",
    "make_thumbnail",
    "match_exposure",
    "match_local_light",
]

THUMBNAIL_SIZE_PX = (128, 128)
"""Size at which the images are compared."""

BLOCK_SIDE_PX = 3
"""Side of the thumbnail blocks whose mean colors are paired."""

MIN_GRAY_LEVEL = 8
"""Darker blocks may be clipped and are ignored."""

MAX_GRAY_LEVEL = 247
"""Brighter blocks may be clipped and are ignored."""

MIN_BLOCKS = 100
"""Minimum number of usable blocks for a fit."""

MIN_DIFFERENCE_GRAY_LEVELS = 1.5
"""Median color difference below which no correction is applied."""

MAX_RESIDUAL_FRACTION = 0.7
"""A fit that leaves more of the difference is rejected: the cause is motion or occlusion."""

IRLS_ITERATIONS = 6
"""Iterations of reweighted least squares."""

NOISE_GRAY_LEVELS = 0.5
"""Minimum scale of the robust kernel."""

RIDGE_VARIANCE = 4.0
"""Ridge penalty in squared gray levels. Color directions with less variance stay unchanged."""

LIGHT_CELL_PX = 12
"""Side of the cells in which the local gain is measured. Their median over 5 x 5 cells leaves out
the objects that a coarse flow has missed, which are smaller."""

LIGHT_OFFSET_GRAY_LEVELS = 16.0
"""Added to the colors before their ratio is taken, so that a glow on black is a finite gain."""

MIN_LIGHT_CHANGE = 0.12
"""Logarithm of a gain that can mislead a comparison of colors."""

MIN_RELIT_FRACTION = 0.1
"""Part of the frame that must have such a gain. A smaller one may be an occlusion."""


def match_exposure(source: np.ndarray, target: np.ndarray, flow: np.ndarray | None) -> np.ndarray:
    """Match the exposure and white balance of `target` to `source`.

    Args:
        source: `(h, w, 3)` uint8 RGB reference frame.
        target: Frame to correct, of the same shape.
        flow: Approximate `(h, w, 2)` flow from source to target, in pixels. If None, a coarse DIS
            flow is computed, which suits nearby frames.

    Returns:
        The corrected frame, or `target` itself if too few blocks are usable, the difference is
        negligible, or an affine color transform does not explain it.
    """
    transform = fit_exposure(make_thumbnail(source), make_thumbnail(target), flow)
    return target if transform is None else cv2.transform(target, transform)


def match_local_light(source: np.ndarray, target: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Return `source` in the light that `target` has along a flow, or itself if that is the same.

    Without this, a comparison of colors prefers any place that happens to be as bright. The
    frames must be close in time, or else what covers a surface would pass for light.

    Args:
        source: `(h, w, 3)` uint8 RGB frame.
        target: Another of the same shape.
        flow: `(h, w, 2)` flow from source to target, by a method that tolerates changes of light.
    """
    height, width = source.shape[:2]
    cells = -(-width // LIGHT_CELL_PX), -(-height // LIGHT_CELL_PX)
    offset = np.float32(LIGHT_OFFSET_GRAY_LEVELS)
    before, after = (
        cv2.resize(image, cells, interpolation=cv2.INTER_AREA) + offset
        for image in (source, sample(target, flow))
    )
    gain = cv2.medianBlur(after / before, 5)
    if (np.abs(np.log(gain)).max(-1) > MIN_LIGHT_CHANGE).mean() < MIN_RELIT_FRACTION:
        return source
    relit = (source + offset) * cv2.resize(gain, (width, height)) - offset
    return cv2.convertScaleAbs(relit.clip(0))


def make_thumbnail(image: np.ndarray) -> np.ndarray:
    """Resize an image for `fit_exposure`."""
    return cv2.resize(image, THUMBNAIL_SIZE_PX, interpolation=cv2.INTER_AREA)


def fit_exposure(
    source: np.ndarray, target: np.ndarray, flow: np.ndarray | None
) -> np.ndarray | None:
    """Return the (3, 4) transform of `match_exposure` between two thumbnails, if any."""
    reference, colors = _sample_color_pairs(source, target, flow)
    if (
        colors.shape[1] < MIN_BLOCKS
        or (error_before := _median_difference(reference - colors)) < MIN_DIFFERENCE_GRAY_LEVELS
    ):
        return None
    transform = _fit_color_transform(colors, reference)
    error_after = _median_difference(reference - transform[:, :3] @ colors - transform[:, 3:])
    return transform if error_after < MAX_RESIDUAL_FRACTION * error_before else None


def _sample_color_pairs(
    first: np.ndarray, second: np.ndarray, flow: np.ndarray | None
) -> np.ndarray:
    """Return the `(2, 3, N)` float64 colors of N corresponding, unclipped blocks in both images."""
    if flow is None:  # DIS subtracts patch means, so it tolerates illumination changes
        source, target = (cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (first, second))
        flow = estimate_rough_flow(source, target)
    flow = resize_flow(flow, THUMBNAIL_SIZE_PX)
    centers = np.s_[BLOCK_SIDE_PX // 2 :: BLOCK_SIDE_PX, BLOCK_SIDE_PX // 2 :: BLOCK_SIDE_PX]
    means = [
        cv2.blur(values.astype(np.float32), (BLOCK_SIDE_PX, BLOCK_SIDE_PX))
        for values in (first, sample(second, flow))
    ]
    colors = np.array([cv2.split(values[centers]) for values in means], np.float64).reshape(
        2, 3, -1
    )
    end_points = flow[centers] + pixel_grid(THUMBNAIL_SIZE_PX)[centers]
    level = colors.max(1)
    in_frame = cv2.inRange(end_points, np.zeros(2), np.subtract(THUMBNAIL_SIZE_PX, 1.0)).ravel() > 0
    return colors.compress(
        in_frame & ((level > MIN_GRAY_LEVEL) & (level < MAX_GRAY_LEVEL)).all(0), axis=2
    )


def _median_difference(differences: np.ndarray) -> float:
    """Return the median magnitude of `(3, N)` color differences, in gray levels."""
    return float(np.median(np.abs(differences).mean(0)))


def _fit_color_transform(colors: np.ndarray, reference: np.ndarray) -> np.ndarray:
    """Fit a `(3, 4)` affine transform from `colors` to `reference`, both `(3, N)`.

    The difference is regressed on the mean of both, with Geman-McClure weights. Regressing on
    either one would mistake noise and false matches for a loss of contrast.

    Source: Bland and Altman, "Comparing Methods of Measurement: Why Plotting Difference Against
    Standard Method Is Misleading", Lancet 1995.
    """
    difference = reference - colors
    mean = np.insert((reference + colors) / 2, 3, 1, axis=0)
    fit = np.c_[np.zeros((3, 3)), np.median(difference, axis=1)]
    for _ in range(IRLS_ITERATIONS):
        residual = np.linalg.norm(difference - fit @ mean, axis=0)
        weight = geman_mcclure(residual, 2 * np.median(residual) + NOISE_GRAY_LEVELS)
        weighted = mean * (weight / weight.sum())
        # Avoid BLAS, whose rounding depends on the number of threads.
        normal = np.einsum("in,jn->ij", weighted, mean)
        rhs = np.einsum("in,jn->ij", weighted, difference)
        fit = np.linalg.solve(normal + np.diag([RIDGE_VARIANCE] * 3 + [0]), rhs).T
    half = fit[:, :3] / 2
    offset = fit[:, 3]
    return np.linalg.pinv(np.eye(3) - half) @ np.c_[np.eye(3) + half, offset]
