"""Bijections between each frame's local volume and the canonical volume.

A local point is first stabilized by an affine transform of x and y, and then mapped to canonical
space by Real NVP coupling layers. Its coordinates are normalized x and y, and z = depth - 1, all
roughly in [-1, 1].

Shapes: K groups of points that share a time, N points per group, H hidden units, T frames.
"""

from collections.abc import Iterable, Mapping
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.nn.functional import leaky_relu

from omni.field.model.networks import encoded_width, positional_encoding
from omni.geometry.splines import (
    bspline_weights,
    catmull_rom_weights,
    evaluate_spline,
    num_control_points,
)

__all__ = ["Coupling", "GlobalMotion", "RealNVP", "SplineCode"]

COUPLING_AXES = (2, 1, 0)
"""Axis changed by successive couplings: z, y, x, z, y, x, ..."""

KNOT_SPACING_FRAMES = 3.0
"""Frames per control point of the frame code."""


class SplineCode(nn.Module):
    """Latent frame code, parameterized as a cubic B-spline so that it is smooth in time."""

    def __init__(self, num_frames: int, dim: int):
        super().__init__()
        count = num_control_points(num_frames, KNOT_SPACING_FRAMES)
        self.points = nn.Parameter(torch.empty(count, dim))
        # `load_field` builds a field on the meta device, where initialization has no effect but
        # makes PyTorch import its compiler, which takes a second.
        if not self.points.is_meta:
            nn.init.normal_(self.points, std=0.1)

    def forward(self, times: Tensor) -> Tensor:
        """Evaluate the codes (K, dim) at times (K,), in frames."""
        return evaluate_spline(
            self.points, *bspline_weights(times, KNOT_SPACING_FRAMES, len(self.points))
        )


class Coupling(nn.Module):
    """Affine coupling of one axis given the other two and the frame code.

    forward (local to canonical): `v' = (v - t) exp(-s)`; inverse: `v = v' exp(s) + t`.
    `s` is bounded by `bound * tanh(raw / bound)`, which has a gradient everywhere, unlike the
    hard clamp in OmniMotion.

    Source: Dinh et al., Real NVP, eq. 7-8; OmniMotion supplement, one axis per layer.
    """

    def __init__(
        self,
        axis: int,
        octaves: int,
        code_dim: int,
        hidden: int,
        layers: int,
        bound: float,
    ):
        super().__init__()
        self.axis, self.bound = axis, bound
        self.input_axes = [a for a in range(3) if a != axis]
        self.entry = nn.Linear(2 * encoded_width(octaves) + code_dim, hidden)
        self.layers = nn.ModuleList(nn.Linear(hidden, hidden) for _ in range(layers - 1))
        self.output = nn.Linear(hidden, 2)
        nn.init.zeros_(self.output.weight)  # so that every bijection starts as the identity
        nn.init.zeros_(self.output.bias)

    def embed(self, code: Tensor) -> Tensor:
        """Precompute the frame code's contribution (K, 1, H) to the first layer."""
        split = self.entry.in_features - code.shape[-1]
        return (code @ self.entry.weight[:, split:].T + self.entry.bias)[:, None]

    def scale_shift(
        self, encoded: Mapping[int, Tensor], embedding: Tensor
    ) -> tuple[Tensor, Tensor]:
        """Predict the log scale and the shift, each (K, N).

        Args:
            encoded: Positional encodings of the conditioning coordinates, by axis.
            embedding: Output of `embed`.
        """
        h = torch.cat([encoded[a] for a in self.input_axes], dim=-1)
        h = leaky_relu(h @ self.entry.weight[:, : h.shape[-1]].T + embedding)
        for layer in self.layers:
            h = leaky_relu(layer(h))
        raw, shift = self.output(h).unbind(-1)
        return self.bound * torch.tanh(raw / self.bound), shift


class RealNVP(nn.Module):
    """Stack of coupling layers conditioned on a frame code, with a closed-form inverse.

    Points may have a higher precision than the networks. A round trip of float64 points through
    float32 networks is accurate to 1e-9, because both directions condition on identical values.

    Args:
        code: Module that maps times (K,) to codes (K, code_dim).
        code_dim: Dimension of the frame code.
        couplings: Number of coupling layers.
        octaves: Number of frequencies in the positional encoding.
        **coupling: Additional arguments of `Coupling`.
    """

    def __init__(
        self,
        code: nn.Module,
        code_dim: int,
        couplings: int,
        octaves: int,
        **coupling: Any,
    ):
        super().__init__()
        self.code, self.octaves = code, octaves
        self.couplings = nn.ModuleList(
            Coupling(COUPLING_AXES[i % 3], octaves, code_dim, **coupling) for i in range(couplings)
        )

    def embed(self, times: Tensor) -> list[Tensor]:
        """Compute the time embedding (K, 1, H) of each coupling layer at times (K,)."""
        code = self.code(times)
        return [layer.embed(code) for layer in cast("Iterable[Coupling]", self.couplings)]

    def forward(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Map local points to canonical space.

        Args:
            points: (K, N, 3) local points.
            embedding: Output of `embed` for the K times.

        Returns:
            Canonical points (K, N, 3) and log absolute Jacobian determinants (K, N).
        """
        return self._apply_couplings(
            points, list(zip(self.couplings, embedding, strict=True)), False
        )

    def inverse(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Map canonical points to local space. Shapes are the same as in `forward`."""
        pairs = list(zip(self.couplings, embedding, strict=True))[::-1]
        return self._apply_couplings(points, pairs, True)

    def _apply_couplings(self, points: Tensor, pairs: list, inverse: bool) -> tuple[Tensor, Tensor]:
        """Apply (coupling, embedding) pairs in order, and accumulate the log determinant."""
        values = list(points.unbind(-1))
        # Encodings are computed on demand and cached until their axis changes.
        encoded: dict[int, Tensor] = {}
        log_det = torch.zeros_like(values[0])
        for layer, embedding in pairs:
            for input_axis in layer.input_axes:
                if input_axis not in encoded:
                    # Condition in the precision of the networks.
                    value = values[input_axis].to(embedding.dtype)
                    encoded[input_axis] = positional_encoding(value, self.octaves)
            scale, shift = (v.to(points.dtype) for v in layer.scale_shift(encoded, embedding))
            axis = layer.axis
            if inverse:
                values[axis] = values[axis] * scale.exp() + shift
                log_det = log_det + scale
            else:
                values[axis] = (values[axis] - shift) * (-scale).exp()
                log_det = log_det - scale
            encoded.pop(axis, None)
        return torch.stack(values, dim=-1), log_det


class GlobalMotion(nn.Module):
    """Per-frame affine transform of x and y into a common stabilized plane.

    It absorbs camera motion, so that the coupling layers only have to fit the residual motion. The
    matrices are interpolated between frames with a Catmull-Rom spline.
    """

    def __init__(self, num_frames: int):
        super().__init__()
        identity = torch.tensor([[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]])
        self.matrices = nn.Parameter(torch.empty(num_frames, 2, 3).copy_(identity))

    def at(self, times: Tensor) -> Tensor:
        """Interpolate the matrices (K, 2, 3) at times (K,), in frames."""
        return evaluate_spline(self.matrices, *catmull_rom_weights(times, len(self.matrices)))

    @staticmethod
    def stabilize(points: Tensor, matrix: Tensor) -> Tensor:
        """Transform local points (K, N, 3) to the stabilized plane with matrices (K, 2, 3)."""
        matrix = matrix.to(points.dtype)
        xy = points[..., :2] @ matrix[..., :2].mT + matrix[..., None, :, 2]
        return torch.cat([xy, points[..., 2:]], dim=-1)

    @staticmethod
    def restore(points: Tensor, matrix: Tensor) -> Tensor:
        """Transform stabilized points (K, N, 3) back to local space, inverting `stabilize`."""
        matrix = matrix.to(points.dtype)
        a, b, c, d = matrix[..., :2].flatten(-2).unbind(-1)
        adjugate = torch.stack([d, -b, -c, a], dim=-1).unflatten(-1, (2, 2))
        inverse = adjugate / (a * d - b * c)[..., None, None]
        xy = (points[..., :2] - matrix[..., None, :, 2]) @ inverse.mT
        return torch.cat([xy, points[..., 2:]], dim=-1)
