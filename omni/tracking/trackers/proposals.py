"""Propose paths for a query from those of its neighbors, and fit one position to them robustly.

Shapes: N queries, K neighbors, M frames. Jacobians (4, ...) are in row-major order. Neighbors and
coordinates come first, because a short last axis is much slower.
"""

import torch
from torch import Tensor

from omni.tracking.trackers.local_motion import replace_degenerate

__all__ = ["combine_jacobians", "fit_affine", "propose", "solve", "transform", "weight_inliers"]

MODE_ITERATIONS = 2
"""Iterations of reweighted least squares in the search for the mode of the proposals."""

AFFINE_RIDGE_PX2 = 4.0
"""Variance that is added to the neighbors' offsets, which limits how far the fit extrapolates."""


def propose(xy: Tensor, jacobian: Tensor, offset: Tensor) -> Tensor:
    """Add to positions (2, ...) the offsets (2, ...) transformed by Jacobians (4, ...)."""
    return xy.addcmul(jacobian[::2], offset[0]).addcmul_(jacobian[1::2], offset[1])


def transform(jacobian: Tensor, offset: Tensor) -> Tensor:
    """Transform offsets (2, ...) by Jacobians (4, ...)."""
    return (jacobian[::2] * offset[0]).addcmul_(jacobian[1::2], offset[1])


def solve(jacobian: Tensor, offset: Tensor) -> Tensor:
    """Transform offsets (2, ...) by the inverses of Jacobians (4, ...)."""
    a, b, c, d = jacobian
    x, y = offset
    return torch.stack([d * x - b * y, a * y - c * x]) / (a * d - b * c)


def weight_inliers(paths: Tensor, votes: Tensor) -> Tensor:
    """Concentrate weights (K, N, M) on the mode of proposals (2, K, N, M), in units of its radius.

    The medoid under the Cauchy loss starts a few iterations of reweighted least squares.
    """
    x, y = paths
    cost = torch.zeros_like(votes)
    for k in range(1, len(votes)):  # each pair once
        dx, dy = x[k:] - x[:-k], y[k:] - y[:-k]
        loss = dx.square_().addcmul_(dy, dy).add_(1).log_()
        cost[k:].addcmul_(loss, votes[:-k])
        cost[:-k].addcmul_(loss, votes[k:])
    medoid = cost.min(0).indices

    center = paths.gather(1, medoid.expand(2, 1, -1, -1))
    for _ in range(MODE_ITERATIONS):
        inliers = votes / (1 + (paths - center).square_().sum(0)).square_()
        inliers /= inliers.sum(0)
        center = (inliers * paths).sum(1, keepdim=True)
    return inliers


def fit_affine(paths: Tensor, weight: Tensor, offset: Tensor) -> tuple[Tensor, Tensor]:
    """Regress proposals (2, K, N, M) on offsets (2, K, N, 1), with weights (K, N, M) that sum to 1.

    Returns the value (2, N, M) at 0, and the slope (2, 2, N, M), which the Jacobians have missed.
    """
    mean = (weight * offset).sum(1)
    u, v = offset - mean[:, None]
    uu = (weight * u * u).sum(0) + AFFINE_RIDGE_PX2
    vv = (weight * v * v).sum(0) + AFFINE_RIDGE_PX2
    uv = (weight * u * v).sum(0)
    covariance = torch.stack([uu, uv, uv, vv])

    # Relative to the first proposal, the numbers are small and keep their precision.
    weighted = (paths - paths[:, :1]).mul_(weight)
    cross_covariance = torch.stack([(weighted * u).sum(1), (weighted * v).sum(1)])
    slope = solve(covariance, cross_covariance).transpose(0, 1)
    intercept = paths[:, 0] + weighted.sum(1) - (slope * mean).sum(1)
    return intercept, slope


def combine_jacobians(weighted: Tensor, axes: Tensor, slope: Tensor) -> Tensor:
    """Return the derivatives (N, M, 2, 2) of the interpolated positions by their queries.

    Args:
        weighted: (4, K, N, M) Jacobians of the neighbors, times weights that sum to 1.
        axes: (N, K, 2, 2) `Neighbors.axes`.
        slope: (2, 2, N, M) slope of `fit_affine`, per processing pixel.
    """
    axes = axes.permute(3, 2, 1, 0)[..., None]
    mean = torch.stack([transform(weighted, axis).sum(1) for axis in axes], 1)
    jacobian = replace_degenerate((mean - slope).flatten(0, 1))
    return jacobian.movedim(0, -1).unflatten(2, (2, 2))
