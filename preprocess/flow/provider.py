"""The interface of every flow method.

The methods themselves are `omni.preprocess.flow.dis` and `omni.preprocess.flow.raft`; other
packages may offer more (see `omni.preprocess.flow.registry`).
"""

from collections.abc import Sequence
from typing import Protocol

import numpy as np

__all__ = ["FLOW_BYTES_PER_PIXEL", "FlowProvider", "ImagePair"]

FLOW_BYTES_PER_PIXEL = 460
"""Memory of a thread that computes and refines one flow."""

ImagePair = tuple[np.ndarray, np.ndarray, np.ndarray | None]
"""Source and target image `(h, w, 3)` uint8 RGB, and the initial flow `(h, w, 2)` or None."""


class FlowProvider(Protocol):
    """A method that estimates dense optical flow between two images.

    The target's exposure is matched to the source's beforehand, unless the provider sets the
    optional attribute `handles_exposure` to True.

    Attributes:
        name: Identifier of the method, its settings and its weights.
        workers: Maximum number of concurrent `estimate` or `estimate_batch` calls.
        batch: Preferred number of pairs per `estimate_batch` call.
    """

    name: str
    workers: int
    batch: int

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate the `(h, w, 2)` float32 flow from `image1` to `image2`, in pixels.

        The result must not depend on earlier calls.

        Args:
            image1: `(h, w, 3)` uint8 RGB source frame.
            image2: Target frame of the same shape.
            flow_init: `(h, w, 2)` initial flow for distant frames, or None for adjacent frames.
        """
        ...

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Estimate the flow of each `(image1, image2, flow_init)`; all images have one size."""
        return [self.estimate(*pair) for pair in pairs]
