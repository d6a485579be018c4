"""Draw depth slices of the canonical volume."""

import numpy as np
import torch

from omni.field.model.field import Field
from omni.field.model.volume import activate
from omni.geometry.coords import normalize, pixel_centers

__all__ = ["draw_depth_slice"]

CHECKER_SIZE_PX = 8


@torch.no_grad()
def draw_depth_slice(field: Field, knot: int, max_side: int) -> np.ndarray:
    """Draw the color and opacity at one depth knot over a checkerboard, as (h, w, 3) uint8."""
    extent = field.bijection.planes.boxes[knot, 2:].cpu().numpy()
    width, height = np.ceil(extent * min(1, max_side / extent.max())).astype(int).tolist()
    square = (normalize(pixel_centers((height, width)), (height, width)) + 1) / 2
    points = torch.from_numpy(np.insert(square, 2, knot, -1)).to(field.gain.device)
    density, color = (values.cpu().numpy() for values in activate(field.volume(points)))
    is_last = knot == len(field.bijection.bands) - 1  # every ray ends there
    alpha = 1.0 if is_last else 1 - np.exp(-density[..., None])
    row, column = (np.arange(side) // CHECKER_SIZE_PX % 2 for side in (height, width))
    checker = 0.7 + 0.2 * (row[:, None] != column)[..., None]
    return np.rint(255 * (alpha * color.clip(0, 1) + (1 - alpha) * checker)).astype(np.uint8)
