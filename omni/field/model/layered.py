"""The default field: a canonical volume whose density lies on a few deforming planes.

A ray takes one sample at each layer that may cover it, and the samples are composited from front to
back. The last layer is the backdrop, which is opaque and behind all others.

Shapes: T frames, L layers, K times, N rays per time, S samples per ray.

Source: Wang and Adelson, Representing moving images with layers, 1994; rendered as in OmniMotion.
"""

from collections.abc import Mapping
from typing import Self

import torch
from torch import Tensor, nn
from torch.nn.functional import grid_sample

from omni.config import RenderConfig
from omni.field.model import rendering
from omni.field.model.atlas import LayerAtlas
from omni.field.model.field import Field, Rays
from omni.field.model.layer_motion import LayerBijections, LayerMotion
from omni.geometry.coords import denormalize, normalize
from omni.geometry.splines import interpolate_frames

__all__ = ["LayeredField"]

OCCUPANCY_CELL_PX = 4
"""Approximate side length of a cell of the occupancy grid."""

GAIN_NODES = 4
"""Nodes per side of each frame's gain map, which absorbs changes of exposure and vignetting."""


class LayeredField(Field):
    """A stack of textured layers, each with a bijection to every frame.

    The third canonical coordinate is the index of the layer.

    Args:
        num_frames: Number of frames T.
        size: Processing size (h, w).
        num_layers: Number of layers L.
        atlas_size: Size (H, W) of the texture atlas.
        render: Ray sampling settings.

    Attributes:
        depths: (T, L) depth of each layer. Only the order is meaningful; it may change over time.
        occupancy: (T, rows, columns, S) uint8 layers that may cover each cell of each frame, from
            front to back and padded with the backdrop. It only skips empty space.
        object_labels: (L,) label of the segmented object that each layer belongs to, or 0.
        gain: (T, 3, 4, 4) relative change of brightness across each frame.
    """

    bijection: LayerMotion
    volume: LayerAtlas
    depths: Tensor
    occupancy: Tensor
    object_labels: Tensor

    def __init__(
        self,
        num_frames: int,
        size: tuple[int, int],
        num_layers: int,
        atlas_size: tuple[int, int],
        render: RenderConfig,
    ):
        super().__init__(num_frames, render)
        self.size, self.num_layers, self.backdrop = size, num_layers, num_layers - 1
        self.bijection = LayerMotion(num_frames, num_layers)
        self.volume = LayerAtlas(num_layers, atlas_size)
        self.gain = nn.Parameter(torch.zeros(num_frames, 3, GAIN_NODES, GAIN_NODES))
        cells = [-(-side // OCCUPANCY_CELL_PX) for side in size]
        shape = num_frames, *cells, min(render.samples, num_layers)
        self.register_buffer("occupancy", torch.full(shape, self.backdrop, dtype=torch.uint8))
        self.register_buffer("depths", torch.zeros(num_frames, num_layers))
        self.register_buffer("object_labels", torch.zeros(num_layers, dtype=torch.long))

    @classmethod
    def like(
        cls,
        state: Mapping[str, Tensor],
        num_frames: int,
        size: tuple[int, int],
        render: RenderConfig,
    ) -> Self:
        """Create an empty field into which the state dict `state` can be loaded."""
        _, rows, columns = state["volume.color"].shape
        return cls(num_frames, size, len(state["volume.boxes"]), (rows, columns), render)

    def validate(self) -> None:
        """Raise `ValueError` unless the buffers, which may be untrusted, describe valid layers."""
        corner, extent = self.volume.boxes.cpu().split(2, dim=1)
        if not (
            all(torch.isfinite(buffer.float()).all() for buffer in self.buffers())
            and int(self.occupancy.max()) <= self.backdrop
            and (corner >= 0).all()
            and (extent >= 1).all()
            and (corner + extent <= torch.tensor(self.volume.color.shape[:0:-1])).all()
            and (self.bijection.cell_size >= 1).all()
            and (torch.linalg.det(self.bijection.homographies.cpu().double()) != 0).all()
        ):
            raise ValueError("invalid layer geometry")

    def group_parameters(self) -> dict[str, list[nn.Parameter]]:  # noqa: D102
        return {
            "mapping": list(self.bijection.parameters()),
            "code": [self.gain],
            "canonical": [self.volume.color],
            "density": [self.volume.raw_density],
        }

    def cast(
        self,
        times: Tensor,
        xy: Tensor,
        jitter: Tensor | None = None,
        bijections: LayerBijections | None = None,
    ) -> Rays:
        """Sample pixel rays where they cross the layers; see `Field.cast`.

        Layers have no thickness, so `jitter` is ignored. Pass the result of `self.bijection()` as
        `bijections` to share it between calls.
        """
        # Samples are stored as (K, S, N), because operations along a short last axis are slow.
        frames = self._nearest_frames(times)
        layer = self._find_occupied(frames, xy)
        shape, flat = layer.shape, layer.flatten(1)
        pixels = self._promote_precision(denormalize(xy, self.size)).mT.repeat(1, 1, shape[1]).mT
        uv = (bijections or self.bijection()).at(times).to_canonical(flat, pixels)
        density, color = self.volume(layer, uv.float().unflatten(1, shape[1:]))
        opacity = rendering.alpha(density, rendering.UNIT_STEP)
        opacity = opacity.masked_fill(layer == self.backdrop, 1.0)
        gain = grid_sample(
            interpolate_frames(self.gain, times),
            xy[:, None].float(),
            padding_mode="border",
            align_corners=True,
        )
        canonical = torch.stack([*uv.unbind(-1), flat.to(uv.dtype)]).unflatten(2, shape[1:])
        return Rays(
            canonical=canonical.permute(1, 3, 2, 0),
            depth=self.depths[frames].gather(1, flat).view(shape).mT,
            weight=rendering.weights(opacity.mT),
            color=(color * (1 + gain.movedim(1, -1))).transpose(1, 2),
            step=0.0,
        )

    def from_canonical(
        self, times: Tensor, points: Tensor, bijections: LayerBijections | None = None
    ) -> Tensor:
        """Map canonical points to the frames; see `Field.from_canonical` and `cast`."""
        layer, uv = points[..., 2].long(), self._promote_precision(points[..., :2])
        xy = (bijections or self.bijection()).at(times).from_canonical(layer, uv)
        depth = self.depths[self._nearest_frames(times)].gather(1, layer)
        return torch.cat([normalize(xy, self.size), depth[..., None]], -1)

    @torch.no_grad()
    def render_layer(self, layer: int) -> Tensor:
        """Return a layer's canonical image (h, w, 4): color and straight alpha in [0, 1]."""
        raw_density, color = self.volume.get_texture(layer)
        alpha = torch.ones_like(raw_density) if layer == self.backdrop else raw_density.sigmoid()
        return torch.dstack([color.clamp(0, 1), alpha])

    def _nearest_frames(self, times: Tensor) -> Tensor:
        return times.round().long().clamp(0, self.num_frames - 1)

    def _find_occupied(self, frames: Tensor, xy: Tensor) -> Tensor:
        """Look up the layers (K, S, N) that may cover normalized positions (K, N, 2)."""
        _, rows, columns, samples = self.occupancy.shape
        x, y = denormalize(xy.detach().nan_to_num(), (rows, columns)).unbind(-1)
        row, column = y.clamp(0, rows - 1).long(), x.clamp(0, columns - 1).long()
        first = ((frames[:, None] * rows + row) * columns + column) * samples
        offsets = torch.arange(samples, device=first.device)[:, None]
        return self.occupancy.take(first[:, None] + offsets).long()
