"""Optical flow of images that show an object on a uniform background, as cutouts do."""

from collections.abc import Sequence

import cv2
import numpy as np

from omni.preprocess.flow.provider import FlowProvider, ImagePair

__all__ = ["ForegroundFlow"]

MARGIN_PX = 8
"""Width of the background that is kept around the object."""


class ForegroundFlow:
    """Flow provider that runs another one only on the box around the object in both images.

    Outside that box, the flow at its border is repeated.

    Args:
        provider: Flow method that accepts images of any size, one pair at a time.
    """

    def __init__(self, provider: FlowProvider):
        self._provider = provider
        self.name = provider.name
        self.workers = provider.workers
        self.batch = provider.batch

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate `(h, w, 2)` float32 flow in pixels; see `FlowProvider.estimate`."""
        height, width = image1.shape[:2]
        x, y, columns, rows = cv2.boundingRect(_find_foreground(image1) | _find_foreground(image2))
        left = max(x - MARGIN_PX, 0)
        right = min(x + columns + MARGIN_PX, width)
        top = max(y - MARGIN_PX, 0)
        bottom = min(y + rows + MARGIN_PX, height)
        box = np.s_[top:bottom, left:right]
        start = None if flow_init is None else flow_init[box].copy()
        flow = self._provider.estimate(image1[box].copy(), image2[box].copy(), start)
        return cv2.copyMakeBorder(
            flow, top, height - bottom, left, width - right, cv2.BORDER_REPLICATE
        )

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Estimate the flow of each `(image1, image2, flow_init)` in turn."""
        return [self.estimate(*pair) for pair in pairs]


def _find_foreground(image: np.ndarray) -> np.ndarray:
    """Return a uint8 mask (h, w) of the pixels that differ from the usual color of the border."""
    border = np.concatenate([image[0], image[-1], image[:, 0], image[:, -1]])
    background = np.median(border, 0)
    return cv2.bitwise_not(cv2.inRange(image, background - 1, background + 1))
