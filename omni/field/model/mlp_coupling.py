"""A coupling layer whose conditioner is an MLP, as in OmniMotion.

Points have x and y in the unit square and depth in knots.

Source: Dinh et al., Real NVP, eq. 7-8; OmniMotion supplement, one axis per layer.
"""

import torch
from torch import Tensor, nn
from torch.nn.functional import leaky_relu

from omni.config import ModelConfig
from omni.field.model.bands import DepthBands
from omni.field.model.encodings import encoded_width, positional_encoding
from omni.geometry.splines import bspline_weights, evaluate_spline, num_control_points

__all__ = ["MlpCoupling"]

CONTROL_POINT_SPACING_FRAMES = 1.0
"""Frames per control point of the frame code."""

MAX_LOG_SCALE = 0.5
"""Bound on the absolute log scale of a layer, which keeps its inverse accurate in float32."""

MAX_DEPTH_LOGIT = 1.0
"""The same for the shift of depth in its logit, which is the log scale at the limits of a band."""

SHIFT_UNIT = 0.1
"""Shift per unit of the network's output, as a fraction of the square."""


class MlpCoupling(nn.Module):
    """Coupling layer that transforms one axis, given the other two and a latent code of the time.

    x (axis 0) and y (1) are scaled and shifted. Depth (2) is shifted in the logit of its position
    within its band, which it therefore never leaves. The code is a cubic B-spline in time.
    """

    def __init__(self, axis: int, num_frames: int, model: ModelConfig):
        super().__init__()
        self.axis = axis
        self.octaves = model.octaves
        count = num_control_points(num_frames, CONTROL_POINT_SPACING_FRAMES)
        self.code = nn.Parameter(torch.empty(count, model.code_dim))
        self.embedding = nn.Linear(model.code_dim, model.hidden, bias=False)
        inputs = 3 if axis == 2 else 2
        self.entry = nn.Linear(inputs * encoded_width(model.octaves), model.hidden)
        self.layers = nn.ModuleList(
            nn.Linear(model.hidden, model.hidden) for _ in range(model.layers - 1)
        )
        self.output = nn.Linear(model.hidden, 1 if axis == 2 else 2)
        # `load_field` builds a field on the meta device, where initialization has no effect but
        # makes PyTorch import its compiler, which takes a second.
        if not self.code.is_meta:
            nn.init.normal_(self.code, std=0.5)
            nn.init.zeros_(self.output.weight)  # so that the layer starts as the identity
            nn.init.zeros_(self.output.bias)

    def forward(self, points: Tensor, times: Tensor, bands: DepthBands, inverse: bool) -> Tensor:
        """Transform points (..., 3) at times (...), which may be fractional, or undo that."""
        values = list(points.unbind(-1))
        x, y, z = values
        if self.axis == 2:
            near, far = bands.find_limits(z)
            output = self._condition([x, y, near / len(bands)], times)
            logit = MAX_DEPTH_LOGIT * torch.tanh(output[..., 0] / MAX_DEPTH_LOGIT)
            odds = (-logit if inverse else logit).exp()
            inside = (z > near) & (z < far)
            front, back = (torch.where(inside, part, 1) for part in (z - near, far - z))
            moved = torch.lerp(near, far, odds * front / (odds * front + back))
            values[2] = torch.where(inside, moved, z)
        else:
            output = self._condition([values[1 - self.axis], z / len(bands)], times)
            scale = (MAX_LOG_SCALE * torch.tanh(SHIFT_UNIT * output[..., 0] / MAX_LOG_SCALE)).exp()
            value = values[self.axis] - 0.5
            shift = SHIFT_UNIT * output[..., 1]
            values[self.axis] = 0.5 + (
                (value - shift) / scale if inverse else value * scale + shift
            )
        return torch.stack(values, -1)

    def resample(self, times: Tensor) -> None:
        """Replace the frames by frozen ones at fractional times (M,)."""
        spacing = CONTROL_POINT_SPACING_FRAMES
        old = self.code.detach().cpu()
        codes = evaluate_spline(old, *bspline_weights(times.cpu(), spacing, len(old)))
        identity = torch.eye(count := num_control_points(len(times), spacing))
        basis = evaluate_spline(
            identity, *bspline_weights(torch.arange(len(times)), spacing, count)
        )
        # Two control points are left free, so the spline is made straight at both ends.
        system = torch.cat([basis, identity.diff(2, 0)[[0, -1]]])
        code = torch.linalg.solve(system, torch.cat([codes, 0 * codes[:2]]))
        self.code = nn.Parameter(code.contiguous().to(times.device), requires_grad=False)

    def _condition(self, coordinates: list[Tensor], times: Tensor) -> Tensor:
        """Evaluate the network on coordinates (...) in [0, 1]."""
        spline = bspline_weights(times.flatten(), CONTROL_POINT_SPACING_FRAMES, len(self.code))
        code = evaluate_spline(self.code, *spline).view(*times.shape, self.code.shape[1])
        encoded = positional_encoding(2 * torch.stack(coordinates, -1) - 1, self.octaves)
        hidden = leaky_relu(self.entry(encoded.flatten(-2)) + self.embedding(code))
        for layer in self.layers:
            hidden = leaky_relu(layer(hidden))
        return self.output(hidden)
