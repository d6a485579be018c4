"""Draw object labels on a frame."""

import colorsys

import cv2
import numpy as np
from PIL import Image, ImageDraw

__all__ = ["draw_objects"]

_TINT_OPACITY = 0.45
"""Opacity of the color that marks an object."""

_HUE_STEP = 0.382
"""The golden angle in turns, which keeps the colors of consecutive labels far apart."""


def draw_objects(frame: np.ndarray, labels: np.ndarray) -> np.ndarray:
    """Copy an (H, W, 3) uint8 frame, and tint, outline and number the objects of (H, W) labels."""
    tinted = frame.copy()
    centers = {}
    font_size = max(12, min(labels.shape) // 20)
    for label in np.unique(labels[labels > 0]).tolist():
        mask = labels == label
        color = 255 * np.array(colorsys.hsv_to_rgb(label * _HUE_STEP % 1, 1, 1))
        tinted[mask] = (1 - _TINT_OPACITY) * frame[mask] + _TINT_OPACITY * color
        depth = cv2.distanceTransform(np.pad(mask, 1).astype(np.uint8), cv2.DIST_L2, 3)[1:-1, 1:-1]
        tinted[mask & (depth <= font_size / 12)] = color
        centers[label] = divmod(int(depth.argmax()), depth.shape[1])
    image = Image.fromarray(tinted)
    for label, (y, x) in centers.items():
        ImageDraw.Draw(image).text(
            (x, y),
            str(label),
            anchor="mm",
            font_size=font_size,
            stroke_width=2,
            stroke_fill="black",
        )
    return np.array(image)
