"""Initialize the textures and the occupancy grid of a layered field from pixel labels.

Shapes: T frames, L layers, h x w processing pixels.
"""

import cv2
import numpy as np
import torch

from omni.field.model.layer_motion import LayerBijections
from omni.field.model.layered import LayeredField
from omni.geometry.coords import make_coarse_grid, pixel_centers, remap_image, rescale

__all__ = ["initialize_textures"]

GRID_SPACING_PX = 8
"""Spacing of the texels at which the motion is evaluated exactly."""

OPACITY_RANGE = (0.01, 0.98)
"""Bounds on the initial opacity, within which it still receives a gradient."""

MIN_OCCUPIED_OPACITY = 0.15
"""Initial opacity above which rays sample a texel."""

OCCUPANCY_MARGIN_PX = 5
"""Distance by which a layer can grow during the fit."""

EMPTY_RAW_DENSITY = -8.0
"""Raw density of the texels that no ray samples."""


@torch.no_grad()
def initialize_textures(field: LayeredField, frames: np.ndarray, labels: np.ndarray) -> None:
    """Set the color, density and occupancy of a field on the CPU whose motion and depths are set.

    Args:
        field: Field to modify.
        frames: (T, h, w, 3) uint8 frames.
        labels: (T, h, w) uint8 visible layer of each pixel.
    """
    bijections, reach = field.bijection(), []
    kernel = np.ones((2 * OCCUPANCY_MARGIN_PX + 1,) * 2, np.uint8)
    for layer in range(field.num_layers):
        color, opacity = _average_observations(field, bijections, layer, frames, labels)
        reach.append(cv2.dilate(opacity, kernel))
        raw_density, texture = field.volume.get_texture(layer)
        texture.copy_(torch.from_numpy(color))
        raw_density.copy_(torch.from_numpy(opacity).clamp(*OPACITY_RANGE).logit())
        raw_density[torch.from_numpy(reach[-1] <= MIN_OCCUPIED_OPACITY)] = EMPTY_RAW_DENSITY
    for t, frame_labels in enumerate(labels):
        field.occupancy[t] = torch.from_numpy(
            _list_occupied(field, bijections, t, reach, frame_labels)
        )


def _average_observations(
    field: LayeredField,
    bijections: LayerBijections,
    layer: int,
    frames: np.ndarray,
    labels: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Return a layer's mean color (H, W, 3) and how often it is seen when unoccluded (H, W)."""
    height, width = field.volume.get_texture(layer)[0].shape
    grid, upsample = make_coarse_grid((height, width), GRID_SPACING_PX)
    uv = torch.from_numpy(grid).view(1, -1, 2)
    paths = bijections.from_canonical(torch.full(uv.shape[:2], layer), uv).view(-1, *grid.shape)
    own, everything = np.zeros((2, height, width, 4), np.float32)
    unoccluded = np.zeros((height, width), np.float32)
    for frame, label, depth, path in zip(frames, labels, field.depths, paths.numpy(), strict=True):
        xy, rgba = upsample(path), cv2.cvtColor(frame, cv2.COLOR_RGB2RGBA)
        masked = cv2.copyTo(rgba, (label == layer).view(np.uint8))
        behind = np.where((depth >= depth[layer]).numpy(), 255, 0).astype(np.uint8).take(label)
        for image, total in ((masked, own), (rgba, everything), (behind, unoccluded)):
            total += remap_image(image, xy, fill=0)
    # Where the layer is never seen, the mean of all frames is the best start for it to grow into.
    color = own + 1e-3 * everything
    return color[..., :3] / (color[..., 3:] + 1e-4), own[..., 3] / (unoccluded + 255 / 2)


def _list_occupied(
    field: LayeredField,
    bijections: LayerBijections,
    t: int,
    reach: list[np.ndarray],
    labels: np.ndarray,
) -> np.ndarray:
    """List the layers (rows, columns, S) that the rays of frame `t` sample, from front to back.

    `reach` holds the dilated opacity of each layer. If too many layers overlap, those that the
    `labels` (h, w) show nearby come first.
    """
    _, rows, columns, samples = field.occupancy.shape
    centers = torch.from_numpy(rescale(pixel_centers((rows, columns)), (rows, columns), field.size))
    layers = torch.arange(field.num_layers).repeat_interleave(rows * columns)
    xy = centers.view(1, -1, 2).repeat(1, field.num_layers, 1)
    uv = bijections.at(torch.tensor([t])).to_canonical(layers[None], xy)
    priority = np.full((rows, columns, field.num_layers), np.inf, np.float32)
    for layer, positions in enumerate(uv.reshape(-1, rows, columns, 2).numpy()[:-1]):
        opacity = remap_image(reach[layer], positions, fill=0)
        seen = cv2.blur((labels == layer).view(np.uint8) * np.uint8(255), (13, 13))
        seen = cv2.resize(seen, (columns, rows)) / 255
        priority[..., layer] = (opacity > MIN_OCCUPIED_OPACITY) * (opacity + 2 * np.sqrt(seen))
    best = np.argsort(-priority, axis=-1)[..., :samples]
    best[np.take_along_axis(priority, best, -1) == 0] = field.backdrop
    return np.take_along_axis(best, field.depths[t].numpy()[best].argsort(-1), -1)
