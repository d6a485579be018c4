"""Sample the outline of a mask where the image has an edge, which alone can show its motion.

Shapes: N points. Positions (x, y) are in pixels, with the top-left pixel's center at (0.5, 0.5).
"""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.bilinear import sample_image
from omni.geometry.coords import length, locate_pixels
from omni.geometry.labels import erode_square
from omni.geometry.records import ArrayRecord

__all__ = ["Outline", "trace_outline"]

EDGE_RADIUS = 2.5
"""Distance from the outline, in pixels, at which the colors of both sides are compared."""

PROFILE_RADIUS = 4
"""Distance from the outline, in pixels, within which an edge is located."""

MIN_EDGE_GRAY_LEVELS = 20
"""Smallest difference between the colors of both sides in any channel."""


@dataclass
class Outline(ArrayRecord):
    """The outermost pixels `xy` (N, 2) of a mask, and its outward unit `normals` (N, 2) there."""

    xy: np.ndarray
    normals: np.ndarray

    def look_up(self, image: np.ndarray, distance: float = 0) -> np.ndarray:
        """Return the values (N, ...) of an image (h, w, ...) some pixels outside the outline."""
        return image[locate_pixels(self.xy + distance * self.normals, image.shape[:2])]

    def locate_edges(self, image: np.ndarray) -> np.ndarray:
        """Return the subpixel distances (N,) along the normals to the edges of an RGB image.

        An edge lies at the integral of the inner color's fraction, at any blur and brightness.
        """
        gray = cv2.cvtColor(np.asarray(image, np.float32), cv2.COLOR_RGB2GRAY)
        steps = np.arange(-PROFILE_RADIUS, PROFILE_RADIUS + 1)[:, None, None]
        profile = sample_image(gray, self.xy + steps * self.normals)
        contrast = profile[0] - profile[-1]
        fraction = (profile - profile[-1]) * contrast / (contrast**2 + 1)
        return fraction.clip(0, 1).sum(0) - PROFILE_RADIUS - 0.5


def trace_outline(image: np.ndarray, mask: np.ndarray) -> Outline:
    """Return the outline of a mask (h, w), as far as it is an edge of a uint8 RGB image."""
    y, x = np.nonzero(mask & ~erode_square(mask, 1))
    smooth = cv2.GaussianBlur(mask.astype(np.float32), (0, 0), 2)
    inward = np.column_stack([cv2.Sobel(smooth, -1, 1, 0)[y, x], cv2.Sobel(smooth, -1, 0, 1)[y, x]])
    normals = -inward / (length(inward)[:, None] + 1e-6)
    outline = Outline(np.column_stack([x, y]) + 0.5, normals)

    inner = outline.look_up(image, -EDGE_RADIUS).astype(int)
    outer = outline.look_up(image, EDGE_RADIUS)
    return outline.subset(np.abs(inner - outer).max(1) >= MIN_EDGE_GRAY_LEVELS)
