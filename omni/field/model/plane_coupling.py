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
            return self._map_with_kernel(points, times, inverse)

        x, y, depth = points.unbind(-1)
        parameters = self._gather(bands.find_knot(depth), times)
        a11, a12, b1, a21, a22, b2, g1, g2, left, top, width, height = parameters

        if inverse:
            x, y = left + width * x, top + height * y
            divisor = (1 + g1 * x + g2 * y).clamp(1 / MAX_FORESHORTENING, MAX_FORESHORTENING)
            x, y = x / divisor, y / divisor
            return torch.stack([a11 * x + a12 * y + b1, a21 * x + a22 * y + b2, depth], -1)

        x, y = x - b1, y - b2
        determinant = a11 * a22 - a12 * a21
        x, y = (a22 * x - a12 * y) / determinant, (a11 * y - a21 * x) / determinant
        # The inverse of v = u / (1 + g . u) is u = v / (1 - g . v).
        divisor = (1 - g1 * x - g2 * y).clamp(1 / MAX_FORESHORTENING, MAX_FORESHORTENING)
        return torch.stack([(x / divisor - left) / width, (y / divisor - top) / height, depth], -1)

    def is_invertible(self) -> bool:
        """Return whether no homography is singular and no box is empty."""
        a11, a12, _, a21, a22, *_ = self.motion.cpu().unbind(-1)
        box_sides = self.boxes[:, 2:]
        return bool((a11 * a22 != a12 * a21).all() and (box_sides > 0).all())

    def _map_with_kernel(self, points: Tensor, frames: Tensor, inverse: bool) -> Tensor:
        """Compute `forward` on a CPU, in whole frames and without derivatives."""
        mapped = kernels.map_planes(
            kernels.to_array(self.motion),
            kernels.to_array(self.boxes),
            kernels.to_array(frames.expand(points.shape[:-1]).reshape(-1)),
            kernels.to_array(points.reshape(-1, 3)),
            inverse,
            np.float32(MAX_FORESHORTENING),
        )
        return torch.from_numpy(mapped).view(points.shape)

    def _gather(self, knot: Tensor, times: Tensor) -> Tensor:
        """Return the motion and the box (12, ...) of knots (...), interpolated in time."""
        num_frames, num_knots, _ = self.motion.shape
        table = torch.cat([self.motion, self.boxes.expand(num_frames, -1, -1)], -1)
        table = table.flatten(0, 1).T.contiguous()  # (12, T * K)

        def read(frames: Tensor) -> Tensor:
            index = (frames * num_knots + knot).flatten()
            return table.gather(1, index.expand(len(table), -1)).view(len(table), *knot.shape)

        times = clamp_inclusive(times, num_frames - 1)
        if not times.is_floating_point():
            return read(times)
        before = times.long().clamp(max=num_frames - 2)
        return torch.lerp(read(before), read(before + 1), times - before)
