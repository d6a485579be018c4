"""Splines that interpolate per-frame quantities at fractional times.

Shapes: T frames, C control points, B times.
"""

import numpy as np
import torch
from torch import Tensor

__all__ = [
    "bspline_weights",
    "catmull_rom_weights",
    "clamp_inclusive",
    "evaluate_spline",
    "interpolate_rows",
    "locate_cells",
    "piecewise_linear",
]


def bspline_weights(times: Tensor, count: int) -> tuple[Tensor, Tensor]:
    """Compute the four control point indices and weights of a cubic B-spline at each time.

    The curve is C2 continuous. Weights are non-negative and sum to 1.

    Source: de Boor, "A Practical Guide to Splines", uniform cubic case.

    Args:
        times: (B,) times in frames, which are clamped to the range of the spline.
        count: Number of control points, C = T + 2, which lie one frame apart.

    Returns:
        (B, 4) int64 indices and (B, 4) weights for `evaluate_spline`.
    """
    u = clamp_inclusive(times, count - 3)
    first = u.floor().clamp(max=count - 4)
    f = u - first
    weights = torch.stack(
        [(1 - f) ** 3, 3 * f**3 - 6 * f**2 + 4, -3 * f**3 + 3 * f**2 + 3 * f + 1, f**3], dim=-1
    )
    index = first.long()[:, None] + torch.arange(4, device=times.device)
    return index, weights / 6


def catmull_rom_weights(times: Tensor, num_frames: int) -> tuple[Tensor, Tensor]:
    """Compute the frame indices (B, 4) and weights (B, 4) of a Catmull-Rom spline at `times`.

    The curve is C1 continuous and passes through every frame's value. Times are clamped to [0, T -
    1]. The missing neighbors of the first and last frame are extrapolated linearly, so a constant
    velocity is reproduced up to the ends.
    """
    u = times.clamp(0, num_frames - 1)
    first = u.floor().clamp(max=max(num_frames - 2, 0))
    f = u - first
    weights = 0.5 * torch.stack(
        [
            -(f**3) + 2 * f**2 - f,
            3 * f**3 - 5 * f**2 + 2,
            -3 * f**3 + 4 * f**2 + f,
            f**3 - f**2,
        ],
        dim=-1,
    )
    index = first.long()[:, None] + torch.arange(-1, 3, device=times.device)
    before, start, end, after = weights.unbind(-1)
    early = torch.where(index[:, 0] < 0, before, 0)
    late = torch.where(index[:, 3] > num_frames - 1, after, 0)
    weights = torch.stack(
        [before - early, start + 2 * early - late, end + 2 * late - early, after - late], dim=-1
    )
    return index.clamp(0, num_frames - 1), weights


def evaluate_spline(table: Tensor, index: Tensor, weights: Tensor) -> Tensor:
    """Blend control points `table` (C, ...) into values (B, ...) by indices and weights (B, 4).

    >>> table = torch.tensor([0.0, 10.0, 20.0])[:, None]
    >>> evaluate_spline(table, *catmull_rom_weights(torch.tensor([1.5]), 3)).item()
    15.0
    """
    # The gradient of a matrix product would be an outer product, which torch 2.14 has to compile.
    return (weights.reshape(*weights.shape, *[1] * (table.ndim - 1)) * table[index]).sum(1)


def clamp_inclusive(values: Tensor, last: int | Tensor) -> Tensor:
    """Clamp values to [0, last]. Unlike `Tensor.clamp`, this passes gradients at both ends too."""
    clamped = values.detach().clamp(min=0).clamp(max=last)
    return torch.where(clamped == values, values, clamped) if values.requires_grad else clamped


def locate_cells(position: Tensor, count: int | Tensor) -> tuple[Tensor, Tensor]:
    """Find positions (...) among `count` nodes at 0, 1, ..., for linear interpolation.

    Returns:
        The int64 index (...) of the node before each position, and the fraction (...) of the way to
        the next one. Positions beyond the ends are clamped, and NaN counts as 0.

    >>> [part.tolist() for part in locate_cells(torch.tensor([0.25, 7.0]), 3)]
    [[0, 1], [0.25, 1.0]]
    """
    position = clamp_inclusive(position.nan_to_num(), count - 1)
    cell = position.detach().long().clamp(max=count - 2)
    return cell, position - cell


def interpolate_rows(table: Tensor, times: Tensor) -> Tensor:
    """Interpolate a table (T, ...) linearly at fractional rows (M,)."""
    row, fraction = locate_cells(times, len(table))
    return torch.lerp(table[row], table[row + 1], fraction.view(-1, *[1] * (table.ndim - 1)))


def piecewise_linear(times: np.ndarray, knots: np.ndarray, values: np.ndarray) -> np.ndarray:
    """Interpolate vectors linearly, holding the first and last value outside the knots.

    Args:
        times: Evaluation times of any shape (...).
        knots: (C,) ascending times.
        values: (C, D) values at the knots.

    Returns:
        (..., D) interpolated values.

    >>> piecewise_linear(np.array([1, 9]), np.array([0, 4]), np.array([[0, 8], [4, 0]])).tolist()
    [[1.0, 6.0], [4.0, 0.0]]
    """
    return np.stack([np.interp(times, knots, column) for column in values.T], -1)
