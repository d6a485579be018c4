"""A coupling layer whose conditioner is an MLP, as in OmniMotion.

Points have x and y in the unit square and depth in knots.

Source: Dinh et al., Real NVP, eq. 7-8; OmniMotion supplement, one axis per layer.
"""

import torch
from torch import Tensor, nn
from torch.nn.functional import leaky_relu

from omni.config import ModelConfig
from omni.field.model.axes import DEPTH_AXIS, X_AXIS
from omni.field.model.bands import DepthBands
from omni.field.model.encodings import encoded_width, positional_encoding
from omni.geometry.splines import bspline_weights, evaluate_spline

__all__ = ["MlpCoupling"]

MAX_LOG_SCALE = 0.5
"""Bound on the absolute log scale of a layer, which keeps its inverse accurate in float32."""

MAX_DEPTH_LOGIT = 1.0
"""Bound on the absolute shift of a depth's logit, which is the log scale at a band's limits."""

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

        self.code = nn.Parameter(torch.empty(num_frames + 2, model.code_dim))
        self.embedding = nn.Linear(model.code_dim, model.hidden, bias=False)

        num_inputs = 3 if axis == DEPTH_AXIS else 2  # x, y and the band, or the other two axes
        num_outputs = 1 if axis == DEPTH_AXIS else 2  # a shift, or a scale and a shift
        self.entry = nn.Linear(num_inputs * encoded_width(model.octaves), model.hidden)
        self.layers = nn.ModuleList(
            nn.Linear(model.hidden, model.hidden) for _ in range(model.layers - 1)
        )
        self.output = nn.Linear(model.hidden, num_outputs)

        # `load_field` builds a field on the meta device, where initialization has no effect but
        # makes PyTorch import its compiler, which takes a second.
        if not self.code.is_meta:
            nn.init.normal_(self.code, std=0.5)
            nn.init.zeros_(self.output.weight)  # so that the layer starts as the identity
            nn.init.zeros_(self.output.bias)

    def forward(self, points: Tensor, times: Tensor, bands: DepthBands, inverse: bool) -> Tensor:
        """Transform points (..., 3) at times (...), which may be fractional, or undo that."""
        x, y, depth = points.unbind(-1)
        if self.axis == DEPTH_AXIS:
            near, far = bands.find_limits(depth)
            # The band may be a condition, because the layer never changes it.
            output = self._condition([x, y, near / len(bands)], times)
            depth = _shift_in_band(depth, near, far, output, inverse)
        elif self.axis == X_AXIS:
            output = self._condition([y, depth / len(bands)], times)
            x = _scale_and_shift(x, output, inverse)
        else:
            output = self._condition([x, depth / len(bands)], times)
            y = _scale_and_shift(y, output, inverse)
        return torch.stack([x, y, depth], -1)

    def resample(self, times: Tensor) -> None:
        """Interpolate the code at times (M,), which become the layer's frames, and freeze it."""
        codes = _evaluate_code(self.code.detach().cpu(), times.cpu())

        # The new spline passes through these codes. That leaves two control points free, so it is
        # also made straight at both ends.
        identity = torch.eye(len(times) + 2)
        basis = _evaluate_code(identity, torch.arange(len(times)))
        end_curvatures = identity.diff(n=2, dim=0)[[0, -1]]
        system = torch.cat([basis, end_curvatures])
        targets = torch.cat([codes, 0 * codes[:2]])
        code = torch.linalg.solve(system, targets)
        self.code = nn.Parameter(code.contiguous().to(times.device), requires_grad=False)

    def _condition(self, coordinates: list[Tensor], times: Tensor) -> Tensor:
        """Evaluate the network on coordinates (...) in [0, 1] at times (...)."""
        code = _evaluate_code(self.code, times.flatten()).view(*times.shape, self.code.shape[1])
        encoded = positional_encoding(2 * torch.stack(coordinates, -1) - 1, self.octaves)
        hidden = leaky_relu(self.entry(encoded.flatten(-2)) + self.embedding(code))
        for layer in self.layers:
            hidden = leaky_relu(layer(hidden))
        return self.output(hidden)


def _evaluate_code(control_points: Tensor, times: Tensor) -> Tensor:
    """Evaluate the spline with control points (C, D) at times (M,), giving codes (M, D)."""
    spline = bspline_weights(times, len(control_points))
    return evaluate_spline(control_points, *spline)


def _scale_and_shift(coordinate: Tensor, output: Tensor, inverse: bool) -> Tensor:
    """Transform x or y (...) about the center of the square by the network's output (..., 2)."""
    scale = _clamp_softly(SHIFT_UNIT * output[..., 0], MAX_LOG_SCALE).exp()
    centered = coordinate - 0.5
    shift = SHIFT_UNIT * output[..., 1]
    moved = (centered - shift) / scale if inverse else centered * scale + shift
    return 0.5 + moved


def _shift_in_band(
    depth: Tensor, near: Tensor, far: Tensor, output: Tensor, inverse: bool
) -> Tensor:
    """Move depths (...) between their bands' limits (...) by the network's output (..., 1)."""
    logit = _clamp_softly(output[..., 0], MAX_DEPTH_LOGIT)
    odds = (-logit if inverse else logit).exp()

    # A plane would give 0 / 0, whose gradient is NaN even though the result is discarded.
    inside = (depth > near) & (depth < far)
    front = depth - near
    back = far - depth
    front = torch.where(inside, front, 1)
    back = torch.where(inside, back, 1)

    moved = torch.lerp(near, far, odds * front / (odds * front + back))
    return torch.where(inside, moved, depth)


def _clamp_softly(values: Tensor, bound: float) -> Tensor:
    """Limit absolute values to a bound smoothly, leaving small values almost unchanged."""
    return bound * torch.tanh(values / bound)
