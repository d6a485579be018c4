"""Look up the scene behind an object's outline in the frames that reveal it."""

from collections.abc import Sequence
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.views.view import View
from omni.runtime.kernels import as_input, kernel

__all__ = ["Backdrop", "find_backdrop", "normalize_colors"]

MAX_SAMPLES = 5
"""Number of the nearest frames whose median is a pixel's color."""

MAX_BRIGHTNESS = 8.0
"""Value relative to white at which highlights are clipped, lest they outweigh all else."""


class Backdrop(NamedTuple):
    """The scene without the objects.

    Attributes:
        colors: (h, w, 3) float32 colors, relative to white.
        variance: (h, w) float32 variance of a channel among the frames.
        is_seen: (h, w) bool mask of the pixels that a frame shows. The others are 0.
    """

    colors: np.ndarray
    variance: np.ndarray
    is_seen: np.ndarray


def find_backdrop(views: Sequence[View], wanted: np.ndarray, white: float) -> Backdrop:
    """Collect the pixels `wanted` (h, w) from views, nearest first, relative to `white`."""
    images = np.array([view.render(cv2.INTER_LINEAR) for view in views])
    shown = np.array([view.window.to_pixels(view.valid) & wanted for view in views])
    colors = np.full((*wanted.shape, 3), np.nan, np.float32)
    variance = np.zeros(wanted.shape, np.float32)
    _collect(as_input(images), as_input(shown), colors, variance)
    is_seen = np.isfinite(colors[..., 0] + variance)
    variance = np.where(is_seen, variance / white**2, 0).clip(max=MAX_BRIGHTNESS**2)
    return Backdrop(normalize_colors(colors, white), variance, is_seen)


def normalize_colors(image: np.ndarray, white: float) -> np.ndarray:
    """Convert native values to finite float32 colors relative to `white`."""
    return np.nan_to_num(image.astype(np.float32) / white).clip(-1, MAX_BRIGHTNESS)


@kernel
def _collect(
    images: np.ndarray, shown: np.ndarray, colors: np.ndarray, variance: np.ndarray
) -> None:
    ranked = np.empty((3, MAX_SAMPLES), np.float32)
    for i in range(shown.shape[1]):
        for j in range(shown.shape[2]):
            count = 0
            for k in range(len(images)):
                if not shown[k, i, j]:
                    continue
                for c in range(3):
                    n = count
                    while n and ranked[c, n - 1] > images[k, i, j, c]:
                        ranked[c, n] = ranked[c, n - 1]
                        n -= 1
                    ranked[c, n] = images[k, i, j, c]
                count += 1
                if count == MAX_SAMPLES:
                    break
            for c in range(3 if count else 0):
                colors[i, j, c] = (ranked[c, (count - 1) // 2] + ranked[c, count // 2]) / 2
                spread = ranked[c, count - 1 - count // 4] - ranked[c, count // 4]
                variance[i, j] += spread * spread / 12
