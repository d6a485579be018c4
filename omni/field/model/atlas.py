"""The canonical volume of a layered field: density and color on a stack of planes.

The planes differ in size, so they are packed into one texture atlas, with about one texel per
processing pixel.

Shapes: L layers. Canonical positions are in texels from the corner of a layer's texture.
"""

import math

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import grid_sample, softplus

__all__ = ["LayerAtlas", "pack_boxes"]


class LayerAtlas(nn.Module):
    """Textures of density and color for L layers, in an atlas of `size` (H, W).

    Attributes:
        color: (3, H, W) colors, nominally in [0, 1].
        raw_density: (1, H, W) density before its softplus activation, which equals the logit of
            the opacity. Activating after interpolation gives edges sharper than a texel (Sun et
            al., Direct Voxel Grid Optimization).
        boxes: (L, 4) left, top, width and height of each layer's texture in the atlas.
    """

    boxes: Tensor

    def __init__(self, num_layers: int, size: tuple[int, int]):
        super().__init__()
        self.color = nn.Parameter(torch.zeros(3, *size))
        self.raw_density = nn.Parameter(torch.zeros(1, *size))
        self.register_buffer("boxes", torch.zeros(num_layers, 4))

    def forward(self, layer: Tensor, uv: Tensor) -> tuple[Tensor, Tensor]:
        """Sample the density (...) and the color (..., 3) of layers (...) at positions (..., 2).

        Outside a layer's texture, the density is zero and the color is that of the border.
        """
        left, top, width, height = (side.take(layer) for side in self.boxes.T.contiguous())
        u, v = uv.nan_to_num().unbind(-1)
        within = (u > 0) & (v > 0) & (u < width) & (v < height)
        rows, columns = self.color.shape[1:]
        x = (left + u.clamp(min=0.5).clamp(max=width - 0.5)) * (2 / columns) - 1
        y = (top + v.clamp(min=0.5).clamp(max=height - 0.5)) * (2 / rows) - 1
        grid = torch.stack([x, y], -1).view(1, 1, -1, 2)
        raw_density, color = (
            grid_sample(texture[None], grid, align_corners=False).view(len(texture), *layer.shape)
            for texture in (self.raw_density, self.color)
        )
        return softplus(raw_density.squeeze(0)) * within, color.movedim(0, -1)

    def get_texture(self, layer: int) -> tuple[Tensor, Tensor]:
        """Return views of one layer's raw density (h, w) and color (h, w, 3)."""
        left, top, width, height = map(int, self.boxes[layer].tolist())
        box = slice(top, top + height), slice(left, left + width)
        return self.raw_density[0, *box], self.color[:, *box].movedim(0, -1)


def pack_boxes(extents: np.ndarray) -> tuple[np.ndarray, tuple[int, int]]:
    """Pack rectangles of integer widths and heights (L, 2) into shelves, tallest first.

    Returns:
        The left, top, width and height (L, 4) of each rectangle, and the total size (H, W).

    >>> boxes, size = pack_boxes(np.array([[2, 1], [4, 3], [2, 2]]))
    >>> boxes[:, :2].tolist(), size
    ([[2, 3], [0, 0], [0, 3]], (5, 4))
    """
    widths = np.linspace(extents[:, 0].max(), extents[:, 0].sum(), 64).astype(int).tolist()
    return min((_fill_shelves(extents, width) for width in widths), key=lambda p: math.prod(p[1]))


def _fill_shelves(extents: np.ndarray, width: int) -> tuple[np.ndarray, tuple[int, int]]:
    boxes = np.tile(extents, 2)
    left = top = bottom = 0
    for k in np.argsort(-extents[:, 1], kind="stable"):
        if left + extents[k, 0] > width:
            left, top = 0, bottom
        boxes[k, :2] = left, top
        left, bottom = left + extents[k, 0], max(bottom, top + extents[k, 1])
    return boxes, (int(bottom), width)
