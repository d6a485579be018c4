"""The fine texture of a frame, which moves with its surface and not with the light.

Texture is the difference between an image and its median. A median preserves edges, so shading and
the edges of shadows leave almost none, whereas grain, spots and thin lines do. So does noise, which
is told from texture by its lack of correlation between frames.

Values are in gray levels, and lengths in pixels of the given images.
"""

import cv2
import numpy as np

from omni.preprocess.flow.warp import sample

__all__ = [
    "CORNER_SIDE",
    "MIN_CORRELATION",
    "WINDOW_SIDE",
    "correlate_moments",
    "extract_texture",
    "find_corner_pixels",
    "find_matching_texture",
    "find_oriented_pixels",
    "find_plain_pixels",
]

MEDIAN_SIDE = 5
"""Side of the median filter."""

EDGE_RESIDUAL = 0.2
"""Difference from the median that a curved or soft edge leaves, relative to its height."""

MAX_AMPLITUDE = 3.0
"""Limit on the texture, so that its area counts, and not the few pixels at a shadow's corner."""

QUANTIZATION_VARIANCE = 0.25
"""Variance of the texture that rounding and compression alone can cause."""

WINDOW_SIDE = 13
"""Side of the window in which texture is measured and compared."""

MIN_CORRELATION = 0.4
"""Correlation above which two windows show the same texture."""

MAX_PLAIN_VARIANCE = 1.0
"""Variance of the texture below which a shadow or a passing object can dominate optical flow."""

CORNER_SIDE = 5
"""Side of the window in which a corner must vary in both directions."""

MIN_CORNER_RESPONSE = 16.0
"""Smaller eigenvalue of the structure tensor there, for a gradient of 2 gray levels per pixel."""

MAX_ORIENTED_RATIO = 0.1
"""Ratio of the eigenvalues of the structure tensor below which a texture is a line or stripes."""


def extract_texture(image: np.ndarray) -> np.ndarray:
    """Return the `(h, w)` float32 texture of an `(h, w, 3)` uint8 RGB image."""
    gray = cv2.cvtColor(np.asarray(image, np.float32), cv2.COLOR_RGB2GRAY)
    denoised = cv2.blur(gray, (3, 3))
    # The median of every second pixel spans twice the side, at the same cost.
    median = np.empty_like(denoised)
    for y, x in np.ndindex(denoised[:2, :2].shape):
        median[y::2, x::2] = cv2.medianBlur(denoised[y::2, x::2].copy(), MEDIAN_SIDE)
    texture = denoised - median

    step = cv2.morphologyEx(median, cv2.MORPH_GRADIENT, np.ones((MEDIAN_SIDE,) * 2, np.uint8))
    texture *= np.abs(texture) > EDGE_RESIDUAL * step
    return texture.clip(-MAX_AMPLITUDE, MAX_AMPLITUDE)


def find_plain_pixels(texture: np.ndarray) -> np.ndarray:
    """Return an `(h, w)` mask of the pixels that have little `texture` (h, w) around them."""
    return _average(texture * texture) < MAX_PLAIN_VARIANCE


def find_corner_pixels(image: np.ndarray) -> np.ndarray:
    """Return the pixels `(h, w)` at which a uint8 RGB image varies clearly in both directions."""
    gray = cv2.cvtColor(np.asarray(image, np.float32), cv2.COLOR_RGB2GRAY)
    return cv2.cornerMinEigenVal(gray, CORNER_SIDE) > MIN_CORNER_RESPONSE


def find_oriented_pixels(texture: np.ndarray) -> np.ndarray:
    """Return an `(h, w)` mask of the pixels around which `texture` (h, w) varies in one direction.

    Source: Shi and Tomasi, "Good Features to Track", 1994.
    """
    smooth = cv2.GaussianBlur(texture, (0, 0), 1)  # removes the steps of a slanted line
    eigenvalues = cv2.cornerEigenValsAndVecs(smooth, WINDOW_SIDE, ksize=3)
    return eigenvalues[..., 1] < MAX_ORIENTED_RATIO * eigenvalues[..., 0]


def find_matching_texture(first: np.ndarray, second: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Return an `(h, w)` mask of the pixels at which two textures confirm a flow (h, w, 2)."""
    warped = sample(second, flow)
    product = _average(first * warped)
    energy = _average(first * first + warped * warped)
    return correlate_moments(product, energy) > MIN_CORRELATION


def correlate_moments(product: np.ndarray, energy: np.ndarray) -> np.ndarray:
    """Return the correlation of two textures a and b, given the means of `a b` and `a^2 + b^2`."""
    return product / (energy / 2 + QUANTIZATION_VARIANCE)


def _average(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (WINDOW_SIDE, WINDOW_SIDE))
