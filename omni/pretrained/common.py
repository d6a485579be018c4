"""Constants and tensor operations shared by the pretrained networks."""

import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["IMAGENET_MEAN", "IMAGENET_STD", "make_pixel_grid", "upsample_convex"]

IMAGENET_MEAN = (0.485, 0.456, 0.406)
"""Channel means for normalizing RGB images in [0, 1]."""

IMAGENET_STD = (0.229, 0.224, 0.225)
"""Channel standard deviations for normalizing RGB images in [0, 1]."""


def make_pixel_grid(like: Tensor) -> Tensor:
    """Return the `(2, H, W)` column and row indices of a `(..., H, W)` tensor, in its dtype."""
    height, width = like.shape[-2:]
    rows, columns = (torch.arange(s, device=like.device, dtype=like.dtype) for s in (height, width))
    return torch.stack([columns.expand(height, width), rows[:, None].expand(height, width)])


def upsample_convex(flow: Tensor, logits: Tensor, factor: int) -> Tensor:
    """Upsample flow by convex combinations of each 3 x 3 neighborhood.

    Source: Teed and Deng, RAFT, ECCV 2020, section 3.3.

    Args:
        flow: `(B, 2, H, W)` flow in low-resolution pixels.
        logits: `(B, 9 * factor**2, H, W)` unnormalized weights of the neighbors.
        factor: Upsampling factor.

    Returns:
        `(B, 2, factor * H, factor * W)` flow in high-resolution pixels.
    """
    weight = logits.unflatten(1, (9, factor, factor)).softmax(1)
    neighbors = F.unfold(factor * flow, 3, padding=1)
    neighbors = neighbors.unflatten(1, (2, 9)).unflatten(-1, flow.shape[-2:])
    with torch.autocast(flow.device.type, enabled=False):  # half precision would round the flow
        upsampled = torch.einsum("bkijhw,bckhw->bchiwj", weight, neighbors)
    return upsampled.flatten(4, 5).flatten(2, 3)
