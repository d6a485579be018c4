"""Estimate how exposure and white balance differ between two views of a scene."""

import cv2
import numpy as np

from omni.apps.shared.regions import spread
from omni.geometry.robust import geman_mcclure

__all__ = ["estimate_gain", "estimate_shading"]

MIN_SAMPLES = 16
"""Number of pairs of colors below which the views count as equally exposed."""

MAX_GAIN = 4.0
"""Limit on the gain and its inverse, since a black frame would call for any."""

OUTLIER_FACTOR = 4.0
"""Scale of the robust loss, relative to the median residual."""

MIN_RESIDUAL = 0.01
"""Lower bound of that median, relative to the brightness. It keeps rounding from counting."""

NUM_ITERATIONS = 3
"""Number of reweighting steps."""

BLACK = 0.2
"""Fraction of the contrast that is added to colors, which limits the noise in their ratios."""

MAX_SHADING = 0.3
"""Logarithm of a ratio that suggests another surface or a shadow."""


def estimate_gain(source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Return the float32 factors (C,) that turn colors `source` (N, C) into `target` (N, C).

    Up to half of the pairs may be outliers. The colors can have any range.

    >>> colors = np.full((20, 3), 100)
    >>> estimate_gain(colors, colors * (1.5, 1, 0.5)).round(2).tolist()
    [1.5, 1.0, 0.5]
    """
    pairs = np.array([source, target], np.float32)
    pairs = pairs[:, np.isfinite(pairs).all((0, 2))].clip(0)
    if pairs.shape[1] < MIN_SAMPLES or not (brightness := np.median(pairs)):
        return np.ones(pairs.shape[2], np.float32)
    source, target = pairs / brightness + 1e-3
    gain = np.median(target / source, 0)
    for _ in range(NUM_ITERATIONS):
        residual = np.abs(gain * source - target).max(1)
        weight = geman_mcclure(residual, OUTLIER_FACTOR * max(np.median(residual), MIN_RESIDUAL))
        gain = (weight @ target) / (weight @ source)
    return gain.clip(1 / MAX_GAIN, MAX_GAIN).astype(np.float32)


def estimate_shading(
    source: np.ndarray, target: np.ndarray, compared: np.ndarray, radii: np.ndarray, extent: int
) -> np.ndarray:
    """Return the smooth factors (R, C, 3) between aligned images, relative to the contrast.

    They vary over `extent` cells, and are interpolated from those that are `compared` (R, C).
    Vignetting follows `radii` (R, C), the change of `Footage.radii` between the images.
    """
    step = min(extent // 4, *compared.shape)
    coarse = np.s_[step // 2 :: step, step // 2 :: step]
    ratio = np.log((target[coarse].clip(0) + BLACK) / (source[coarse].clip(0) + BLACK))
    compared, radii = compared[coarse], radii[coarse]
    falloff = np.zeros_like(radii)
    for _ in range(NUM_ITERATIONS):
        weight = compared * radii * geman_mcclure(ratio[..., 1] - falloff, MAX_SHADING)
        falloff = radii * (np.vdot(weight, ratio[..., 1]) / (np.vdot(weight, radii) + 1))
    ratio -= falloff[..., None]
    trust = geman_mcclure(np.maximum.reduce(cv2.split(np.abs(ratio))), MAX_SHADING)
    # An outlier must not count even where it is alone, as a post that crosses a hole is.
    ratio = spread(ratio * np.minimum(4 * trust, 1)[..., None], compared * trust, 2)
    return cv2.resize(np.exp(ratio + falloff[..., None]), source.shape[1::-1])
