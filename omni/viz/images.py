"""Convert flow, depth and error maps to uint8 RGB images, and label and tile images."""

import math
from collections.abc import Sequence

import cv2
import numpy as np
from PIL import Image, ImageDraw, ImageFont

from omni.geometry.splines import piecewise_linear

__all__ = ["depth_to_image", "draw_label", "error_to_image", "flow_to_image", "side_by_side"]

_UNKNOWN_COLOR = (128, 128, 128)
"""RGB color of values that are not finite."""

_WHEEL_COLORS = np.array(
    [(1, 0, 0), (1, 1, 0), (0, 1, 0), (0, 1, 1), (0, 0, 1), (1, 0, 1), (1, 0, 0)]
)
"""The RGB colors between which the Middlebury wheel blends."""
_WHEEL_STEPS = np.array([0, 15, 21, 25, 36, 49, 55])
"""Their positions on the wheel."""


def flow_to_image(flow: np.ndarray, max_motion: float) -> np.ndarray:
    """Color-code optical flow with the Middlebury wheel: hue is direction, white is no motion.

    Source: Baker et al., "A Database and Evaluation Methodology for Optical Flow", ICCV 2007.

    Args:
        flow: (h, w, 2) flow (x, y) in pixels. Non-finite values are drawn gray.
        max_motion: Magnitude in pixels at full saturation.

    Returns:
        (h, w, 3) uint8 RGB image.
    """
    finite = np.isfinite(flow).all(-1)
    x, y = np.moveaxis(np.where(finite[..., None], flow, 0).astype(np.float32), -1, 0)
    length = np.minimum(np.hypot(x, y) / max(max_motion, 1e-6), 1)[..., None]
    wheel_position = (np.arctan2(-y, -x) / np.pi + 1) / 2 * (_WHEEL_STEPS[-1] - 1)
    hue = piecewise_linear(wheel_position, _WHEEL_STEPS, _WHEEL_COLORS)
    image = np.rint(255 * (1 - length * (1 - hue))).astype(np.uint8)
    image[~finite] = _UNKNOWN_COLOR
    return image


def depth_to_image(depth: np.ndarray) -> np.ndarray:
    """Convert an (h, w) depth map to (h, w, 3) uint8 RGB, with near bright and far dark.

    The color scale spans the 2nd to 98th percentile. Non-finite values are drawn gray.
    """
    finite = depth[np.isfinite(depth)]
    near, far = np.percentile(finite, (2, 98)) if finite.size else (0.0, 1.0)
    return _apply_colormap((far - depth) / max(far - near, 1e-6), cv2.COLORMAP_INFERNO)


def error_to_image(error: np.ndarray, max_error: float) -> np.ndarray:
    """Convert an error map to (h, w, 3) uint8 RGB, with large errors bright.

    Args:
        error: (h, w) non-negative errors in any unit. Non-finite values are drawn gray.
        max_error: Upper end of the color scale.
    """
    return _apply_colormap(error / max_error, cv2.COLORMAP_VIRIDIS)


def _apply_colormap(value: np.ndarray, colormap: int) -> np.ndarray:
    """Apply an OpenCV colormap to (h, w) values clipped to [0, 1]; non-finite values turn gray."""
    finite = np.isfinite(value)
    level = np.rint(255 * np.clip(np.where(finite, value, 0), 0, 1)).astype(np.uint8)
    image = cv2.cvtColor(cv2.applyColorMap(level, colormap), cv2.COLOR_BGR2RGB)
    image[~finite] = _UNKNOWN_COLOR
    return image


def draw_label(image: np.ndarray, text: str) -> np.ndarray:
    """Copy (h, w, 3) uint8 with white `text` on a darkened patch in the top-left corner."""
    size = max(12, round(min(image.shape[:2]) * 0.045))
    font = ImageFont.load_default(size)
    left, top, right, bottom = font.getbbox(text)
    pad = size // 2
    height = math.ceil(bottom - top) + 2 * pad
    width = math.ceil(right - left) + 2 * pad
    out = image.copy()
    out[:height, :width] = (out[:height, :width] * 0.35).astype(np.uint8)
    canvas = Image.fromarray(out)
    ImageDraw.Draw(canvas).text((pad - left, pad - top), text, (255, 255, 255), font)
    return np.array(canvas)


def side_by_side(images: Sequence[np.ndarray], labels: Sequence[str]) -> np.ndarray:
    """Label (h, w, 3) uint8 RGB images of one height, and join them in a row with narrow gaps.

    >>> side_by_side([np.zeros((8, 8, 3), np.uint8)] * 2, ["left", "right"]).shape
    (8, 18, 3)
    """
    height = len(images[0])
    gap = np.full((height, max(2, height // 120), 3), 24, np.uint8)
    row = []
    for image, label in zip(images, labels, strict=True):
        row += [draw_label(image, label), gap]
    return np.concatenate(row[:-1], axis=1)
