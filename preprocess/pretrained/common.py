"""Convert images to the input of the pretrained networks."""

import numpy as np
import torch
from torch import Tensor

__all__ = ["standardize"]

IMAGENET_MEAN = (0.485, 0.456, 0.406)
"""Channel means for normalizing RGB images in [0, 1]."""

IMAGENET_STD = (0.229, 0.224, 0.225)
"""Channel standard deviations for normalizing RGB images in [0, 1]."""


def standardize(images: np.ndarray, device: torch.device) -> Tensor:
    """Convert uint8 RGB images (B, H, W, 3) to the input (B, 3, H, W) of an ImageNet network."""
    colors = torch.from_numpy(images).to(device) / 255
    mean, deviation = colors.new_tensor([IMAGENET_MEAN, IMAGENET_STD])
    return ((colors - mean) / deviation).permute(0, 3, 1, 2)
