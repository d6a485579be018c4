"""Fit the coarse mask of a plain surface to the colors of a frame.

The masks of SAM 2 are a few pixels off, and swallow tails and animals. A plain surface has one
local color, which a shadow darkens but hardly tints. Any other color belongs to something else.

Colors are natural logarithms of gray levels, so that their differences are ratios. `_PX` constants
apply at a 256 px short side.
"""

import cv2
import numpy as np

from omni.geometry.coords import tolerance_scale
from omni.geometry.labels import dilate_square, erode_square

__all__ = ["sharpen_outline", "to_logarithm", "trim_mask"]

MASK_ERROR_PX = 3
"""Distance by which the outline of a coarse mask can be wrong."""

COLOR_WINDOW_PX = 41
"""Side of the window in which the color of the surface is averaged."""

BLACK_GRAY_LEVELS = 16.0
"""Added to all colors, so that the noise of dark ones is no large ratio."""

MAX_SHADOW = np.log(1.8)
"""Largest difference in brightness from the local color that light can cause."""

MAX_OUTLINE_SHADOW = np.log(1.2)
"""That limit beyond the coarse mask, where another brightness is more likely another surface."""

THIN_WINDOW_PX = 7
"""Side of the median filter that removes thin lines and spots."""

MAX_THIN_SHADOW = np.log(1.3)
"""Largest contrast of a line or spot that is a shadow. Its penumbra makes a thin shadow faint."""

RIM_PX = 8
"""Width of the rim in which a mask may include the darker side of its surface."""

MAX_TINT = 0.08
"""Largest difference between the changes of two channels at the same brightness."""

MAX_UNEVEN_TINT = 0.12
"""That limit between distant parts of a surface, on which other lamps may shine."""

TINT_PER_SHADOW = 0.3
"""Growth of both limits with the change of brightness, because ambient light has its own color."""


def trim_mask(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return the pixels in or next to a mask (h, w) that show its surface in a uint8 RGB image."""
    radius = max(1, round(MASK_ERROR_PX * tolerance_scale(mask.shape)))
    colors = to_logarithm(image)
    # A swallowed animal can be large enough to set the local color.
    mask = mask & _has_dominant_color(colors, mask)
    shadow, tint = _compare_with_interior(colors, mask, radius)
    has_same_hue = tint < MAX_TINT + TINT_PER_SHADOW * shadow
    has_same_brightness = shadow < np.where(mask, MAX_SHADOW, MAX_OUTLINE_SHADOW)
    return dilate_square(mask, radius) & has_same_hue & has_same_brightness & ~_find_marks(image)


def sharpen_outline(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Shrink a trimmed mask (h, w) to the first edge in its rim, which all frames agree on."""
    radius = round(RIM_PX * tolerance_scale(mask.shape))
    shadow, _ = _compare_with_interior(to_logarithm(image), mask, radius)
    return erode_square(mask, radius) | mask & (shadow < MAX_OUTLINE_SHADOW)


def _has_dominant_color(colors: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return the pixels (h, w) that light could give the median color of a mask."""
    if not mask.any():
        return mask
    shadow, tint = _split_difference(colors - np.median(colors[mask][::16], axis=0))
    return (shadow < MAX_SHADOW) & (tint < MAX_UNEVEN_TINT + TINT_PER_SHADOW * shadow)


def _compare_with_interior(
    colors: np.ndarray, mask: np.ndarray, rim: int
) -> tuple[np.ndarray, np.ndarray]:
    """Return the differences (h, w) in brightness and in hue from the local color of a mask."""
    window = (round(COLOR_WINDOW_PX * tolerance_scale(mask.shape)) | 1,) * 2

    # The rim counts only where the mask is too thin to have an interior.
    weight = (erode_square(mask, rim) + 0.01 * mask).astype(np.float32)
    total_weight = np.maximum(cv2.blur(weight, window), 1e-9)
    local_color = cv2.blur(colors * weight[..., None], window) / total_weight[..., None]
    return _split_difference(colors - local_color)


def _split_difference(difference: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the magnitudes (h, w) of a difference of colors (h, w, 3) in brightness and in hue."""
    channels = np.array(cv2.split(difference))
    return np.abs(channels.mean(0)), np.ptp(channels, axis=0)


def _find_marks(image: np.ndarray) -> np.ndarray:
    """Return a mask (h, w) of the thin lines and spots that are too distinct to be shadows."""
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
    side = round(THIN_WINDOW_PX * max(1, tolerance_scale(gray.shape))) | 1
    contrast = to_logarithm(gray) - to_logarithm(cv2.medianBlur(gray, side))
    return np.abs(contrast) > MAX_THIN_SHADOW


def to_logarithm(image: np.ndarray) -> np.ndarray:
    """Convert gray levels (h, w) or (h, w, 3) to float32 colors whose differences are ratios."""
    return cv2.log(np.asarray(image, np.float32) + BLACK_GRAY_LEVELS)
