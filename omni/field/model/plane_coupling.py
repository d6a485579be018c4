"""The first coupling layer, which removes the dominant motion of each depth band.

It transforms x and y by a homography conditioned on depth, so that the other couplings only have to
fit a small residual, and surfaces keep moving with their band while they are occluded.

Shapes: T frames, K depth knots.
"""

import numpy as np
import torch
from torch import Tensor, nn

from omni.field.model import kernels
from omni.field.model.bands import DepthBands
from omni.geometry.splines import clamp_inclusive

__all__ = ["MAX_FORESHORTENING", "PlaneCoupling"]

MAX_FORESHORTENING = 4.0
"""Factor by which perspective may shrink or enlarge a plane. Beyond it, the map continues without
perspective, which keeps it invertible on both sides of the horizon."""


class PlaneCoupling(nn.Module):
    """Homographies between the pixels of each frame and the unit square of each band.

    A point u of the plane appears at `b + A u / (1 + g . u)`. The homographies are estimated from
    the tracks by `omni.field.training.initialization.homography`, and are not trained.

    Attributes:
        motion: (T, K, 8) parameters (a11, a12, b1, a21, a22, b2, g1, g2).
        boxes: (K, 4) left, top, width and height of the part of the plane that the square covers.
    """

    motion: Tensor
    boxes: Tensor

    def __init__(self, num_frames: int, num_knots: int):
        super().__init__()
        self.register_buffer("motion", torch.zeros(num_frames, num_knots, 8))
        self.register_buffer("boxes", torch.zeros(num_knots, 4))

    def forward(self, points: Tensor, times: Tensor, bands: DepthBands, inverse: bool) -> Tensor:
        """Map points (..., 3) from pixels to the unit square, or back, at times (...)."""
        if points.device.type == "cpu" and not (points.requires_grad or times.is_floating_point()):
            flat = times.expand(points.shape[:-1]).reshape(-1), points.reshape(-1, 3)
            motion, boxes, frames, xyz = map(kernels.to_array, (self.motion, self.boxes, *flat))
            mapped = kernels.map_planes(
                motion, boxes, frames, xyz, inverse, np.float32(MAX_FORESHORTENING)
            )
            return torch.from_numpy(mapped).view(points.shape)
        x, y, z = points.unbind(-1)
        a, b, shift_x, c, d, shift_y, g, h, left, top, width, height = self._gather(
            bands.find_knot(z), times
        )
        if inverse:
            x, y = left + width * x, top + height * y
            divisor = (1 + g * x + h * y).clamp(1 / MAX_FORESHORTENING, MAX_FORESHORTENING)
            x, y = x / divisor, y / divisor
            return torch.stack([a * x + b * y + shift_x, c * x + d * y + shift_y, z], -1)
        x = x - shift_x
        y = y - shift_y
        determinant = a * d - b * c
        x, y = (d * x - b * y) / determinant, (a * y - c * x) / determinant
        divisor = (1 - g * x - h * y).clamp(1 / MAX_FORESHORTENING, MAX_FORESHORTENING)
        return torch.stack([(x / divisor - left) / width, (y / divisor - top) / height, z], -1)

    def _gather(self, knot: Tensor, times: Tensor) -> Tensor:
        """Return the motion and the box (12, ...) of knots (...), interpolated in time."""
        num_frames, num_knots, _ = self.motion.shape
        table = torch.cat([self.motion, self.boxes.expand(num_frames, -1, -1)], -1)
        table = table.flatten(0, 1).T.contiguous()

        def read(frames: Tensor) -> Tensor:
            index = (frames * num_knots + knot).flatten()
            return table.gather(1, index.expand(len(table), -1)).view(len(table), *knot.shape)

        times = clamp_inclusive(times, num_frames - 1)
        if not times.is_floating_point():
            return read(times)
        before = times.long().clamp(max=num_frames - 2)
        return torch.lerp(read(before), read(before + 1), times - before)
