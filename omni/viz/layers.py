"""Draw the canonical images and the depth order of a layered field."""

import cv2
import numpy as np
import torch

from omni.field.model.layered import LayeredField
from omni.field.model.rendering import composite
from omni.geometry.coords import normalize, pixel_centers
from omni.viz.images import side_by_side

__all__ = ["draw_depth_order", "draw_texture"]

CHECKER_SIZE_PX = 8
ROW_HEIGHT_PX = 20
"""Height of one layer in the chart of the depth order."""

CHART_WIDTH_PX = 256


def draw_texture(field: LayeredField, layer: int) -> np.ndarray:
    """Draw a layer's canonical RGBA image over a checkerboard, as (h, w, 3) uint8."""
    color, alpha = np.dsplit(field.render_layer(layer).cpu().numpy(), [3])
    row, column = (np.arange(side) // CHECKER_SIZE_PX % 2 for side in alpha.shape[:2])
    checker = (row[:, None] != column).astype(np.float32)[..., None]
    return np.rint(255 * (alpha * color + (1 - alpha) * (0.7 + 0.2 * checker))).astype(np.uint8)


@torch.no_grad()
def draw_depth_order(field: LayeredField, frame: int, size: tuple[int, int]) -> np.ndarray:
    """Draw the visible layers of a frame at `size` (h, w), beside their order over time."""
    hues = np.arange(field.num_layers) * 69 % 180  # the golden angle separates adjacent indices
    hsv = np.array(
        [[(hue, 90 + 70 * (k % 3), 250 - 60 * (k % 2)) for k, hue in enumerate(hues)]], np.uint8
    )
    palette, device = cv2.cvtColor(hsv, cv2.COLOR_HSV2RGB)[0], field.gain.device
    xy = normalize(torch.from_numpy(pixel_centers(size)), size).view(1, -1, 2).to(device)
    rays = field.cast(torch.tensor([frame], device=device), xy)
    colors = torch.from_numpy(palette)[rays.canonical[..., 2].long().cpu()]
    image = composite(rays.weight.cpu(), colors).reshape(*size, 3).round().byte().contiguous()
    order = field.depths.cpu().numpy().argsort(1)
    columns = np.arange(CHART_WIDTH_PX) * len(order) // CHART_WIDTH_PX
    chart = palette[order[columns].T].repeat(ROW_HEIGHT_PX, 0)
    chart = np.pad(chart, ((ROW_HEIGHT_PX, 0), (0, 0), (0, 0)))  # room for the caption
    for rank, layer in enumerate(order[0]):
        origin = 6, (rank + 2) * ROW_HEIGHT_PX - 6
        cv2.putText(chart, f"layer {layer}", origin, cv2.FONT_HERSHEY_SIMPLEX, 0.45, (0, 0, 0))
    return side_by_side([image.numpy(), chart], ["visible layer", "front to back, over time"])
