"""Frames described patch by patch by DINOv2: parts of an object are alike wherever they are."""

import logging
import math

import numpy as np
import torch

from omni.geometry.coords import resize_frame
from omni.pretrained.dinov2_network import PATCH, VisionTransformer
from omni.pretrained.weights import Weights, read_weights, wrap_load_errors

__all__ = ["DinoV2"]

logger = logging.getLogger(__name__)

PATCHES = 16
"""Along the short side of a frame, whatever its size; more find no more points again."""


MOST = 2048
"""Patches of a frame; that of a very long one has fewer along its short side."""


class DinoV2:
    """Describes the patches of frames (a `Describer`).

    Args:
        weights: of DINOv2 without registers, of any size.
        device: torch device.

    Attributes:
        name: identifies network and weights.
        width: C, channels of a descriptor.

    Raises:
        OmniError: the weights are missing, unreadable or of another network.
    """

    def __init__(self, weights: Weights, device: str):
        self.name, self._device = weights.name, torch.device(device)
        remedy = "give another file as descriptors.weights, or leave it empty for the default"
        with wrap_load_errors(weights.path, "DINOv2", remedy):
            network = VisionTransformer.of(read_weights(weights.path))
        self._network = network.to(self._device)
        self.width = network.cls_token.shape[-1]
        logger.info("descriptors: DINOv2 (%s) on %s", weights.path, self._device)

    def shape(self, size: tuple[int, int]) -> tuple[int, int, int]:
        """(C, h, w) of the descriptors of frames of `size` (H, W)."""
        scale = min(PATCHES / min(size), math.sqrt(MOST / math.prod(size)))
        height, width = (max(1, round(scale * side)) for side in size)
        return self.width, height, width

    @torch.inference_mode()
    def extract(self, image: np.ndarray, patches: tuple[int, int] | None = None) -> np.ndarray:
        """Descriptors `(C, h, w)` float16 of unit length, of a frame `(H, W, 3)` uint8 RGB.

        Args:
            image: the frame, or a part of one.
            patches: (h, w); default as `shape` has them.
        """
        height, width = (PATCH * count for count in patches or self.shape(image.shape[:2])[1:])
        resized = resize_frame(image, (height, width))
        batch = torch.from_numpy(resized).to(self._device).permute(2, 0, 1)[None] / 255
        with torch.autocast(self._device.type, enabled=self._device.type == "cuda"):
            described: np.ndarray = self._network(batch)[0].half().cpu().numpy()
        return described
