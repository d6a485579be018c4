"""Sample pixels of all frames for the photometric loss of a layered field.

Textures at pixel resolution need far more colors than the correspondences provide, and they need
them most at occlusion boundaries, where correspondences are unreliable.

Shapes: T frames, P pixels per frame.
"""

from dataclasses import dataclass
from functools import cached_property

import torch
from torch import Tensor

from omni.field.sampling import Batch, CorrespondenceSampler, Residuals, update_moving_average

__all__ = ["PixelBatch", "PixelSampler"]

TILE_SIZE_PX = 4
"""Side length of the tiles in which color errors are averaged for hard mining."""

MIN_PIXELS_PER_FRAME = 64

COLOR_ERROR_RANGE = (1e-3, 0.1)
"""Bounds on the mined error, so that regions that no layer can explain do not dominate."""


@dataclass
class PixelBatch(Batch):
    """Correspondences, and P additional pixels of every frame.

    Attributes:
        pixel_xy: (T, P, 2) pixel centers in processing pixels.
        pixel_color: (T, P, 3) their colors in [0, 1].
    """

    pixel_xy: Tensor
    pixel_color: Tensor


class PixelSampler(CorrespondenceSampler):
    """A `CorrespondenceSampler` that adds pixels, partly from tiles with a high color error."""

    @cached_property
    def color_error(self) -> Tensor:
        """(T, rows, columns) moving average of the color error in each tile."""
        tiles = (-(-side // TILE_SIZE_PX) for side in (self.height, self.width))
        return torch.full((len(self.frames), *tiles), COLOR_ERROR_RANGE[1] / 2, device=self.device)

    def draw(self, progress: float = 1.0) -> PixelBatch:  # noqa: D102
        device, (num_frames, _, columns) = self.device, self.color_error.shape
        count = round(self.config.pixels * min(self.height, self.width) ** 2) >> self.halvings
        count = max(count, MIN_PIXELS_PER_FRAME)
        error = self.color_error.flatten(1)
        cumulative = torch.lerp(error.mean(1, keepdim=True), error, self.config.mining).cumsum(1)
        # Stratified samples have a lower variance, and read the textures in order.
        stratum, dx, dy = torch.rand(3, num_frames, count, generator=self.generator, device=device)
        quantile = (stratum + torch.arange(count, device=device)) * (cumulative[:, -1:] / count)
        tile = torch.searchsorted(cumulative, quantile)
        x = ((tile % columns + dx) * TILE_SIZE_PX).long().clamp(max=self.width - 1)
        y = ((tile // columns + dy) * TILE_SIZE_PX).long().clamp(max=self.height - 1)
        color = self._gather(self.frames, torch.arange(num_frames, device=device)[:, None], y, x)
        return PixelBatch(
            **vars(super().draw(progress)),
            pixel_xy=torch.stack([x, y], -1) + 0.5,
            pixel_color=color / 255,
        )

    def record_residuals(self, batch: Batch, residuals: Residuals) -> None:  # noqa: D102
        assert isinstance(batch, PixelBatch)
        super().record_residuals(batch, residuals)
        frames = torch.arange(len(self.frames), device=self.device)
        error = residuals.color.nan_to_num().clamp(*COLOR_ERROR_RANGE)
        tiles = batch.pixel_xy / TILE_SIZE_PX
        update_moving_average(self.color_error, frames, tiles, error, torch.ones_like(error), 0.3)

    def state_dict(self) -> dict[str, Tensor]:  # noqa: D102
        return super().state_dict() | {"color_error": self.color_error}

    def load_state_dict(self, state: dict[str, Tensor]) -> None:  # noqa: D102
        super().load_state_dict(state)
        error = state["color_error"]
        if error.shape != self.color_error.shape or not ((error > 0) & (error < 1)).all():
            raise ValueError("hard mining color errors have the wrong shape or range")
        self.color_error.copy_(error)
