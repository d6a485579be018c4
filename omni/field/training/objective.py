"""The loss terms of one training batch.

Each entry of `compute_losses` is weighted by the `Term` of its name in `omni.config.LossConfig`,
and is logged to TensorBoard as `loss/NAME`.

Shapes: T frames, N correspondences and P pixels per frame, S samples per ray.
"""

from collections.abc import Mapping
from functools import partial

import torch
from torch import Tensor

from omni.config import LossConfig, OptimConfig, Term
from omni.field.model import rendering
from omni.field.model.bijection import Bijection
from omni.field.model.field import MIN_TRAINED_WEIGHT, Field
from omni.field.training import losses
from omni.field.training.optimizer import make_optimizer
from omni.field.training.sampling import RayBatch, Residuals
from omni.field.training.schedules import ramp
from omni.field.training.update import Update
from omni.geometry.coords import tolerance_scale

__all__ = ["compute_losses", "make_update", "measure_acceleration", "term_weights"]

ACCELERATION_STRIDE = 4
"""The acceleration loss is evaluated on every fourth ray, as in the code of OmniMotion."""

PX_PER_KNOT = 8.0
"""Length of one knot of depth in the acceleration loss, at a 256 px short side."""


def make_update(field: Field, optim: OptimConfig) -> Update:
    """Create the optimization step of a field on its device, which takes `term_weights`."""
    optimizer = make_optimizer(field, optim)
    return Update(partial(_sum_losses, field), optimizer, field.bijection.project)


def term_weights(config: LossConfig, fraction: float) -> dict[str, float]:
    """Return the weight of each loss term at the given fraction of the fit."""
    terms = {name: term for name, term in vars(config).items() if isinstance(term, Term)}
    return {name: ramp(term, fraction) for name, term in terms.items()}


def _sum_losses(
    field: Field, batch: RayBatch, weights: Mapping[str, float | Tensor]
) -> tuple[Tensor, dict[str, Tensor], Residuals]:
    """Evaluate the weighted sum of the terms, in the form of an `update.Loss`."""
    terms, residuals = compute_losses(field, batch)
    total = torch.stack([weights[name] * term for name, term in terms.items()]).sum()
    # Summing over frames makes the gradient of each frame independent of their number.
    return field.num_frames * total, terms | {"total": total}, residuals


def compute_losses(field: Field, batch: RayBatch) -> tuple[dict[str, Tensor], Residuals]:
    """Render a batch, and compare it with the measured correspondences and colors.

    Returns:
        The unweighted scalar terms by their names in `LossConfig`, and the residuals.
    """
    scale = tolerance_scale(field.size)
    num_matches = batch.target.shape[1]
    matched = slice(num_matches)
    pixels = slice(num_matches, None)
    frames = torch.arange(field.num_frames, device=batch.xy.device)[:, None]
    rays = field.cast(batch.xy, frames, batch.jitter)

    weight = rays.weight[..., matched]
    canonical = rays.canonical[:, :, matched]
    predicted_xy = field.bijection.inverse(canonical, batch.target)[..., :2]
    # Composite the penalties, not the positions: a mix of two wrong surfaces must not match.
    trained_weight = weight * (weight > MIN_TRAINED_WEIGHT)
    flow = (trained_weight * losses.flow((predicted_xy - batch.target_xy) / scale)).sum(0)

    color = rendering.composite(rays.weight, rays.color)[:, pixels]
    photometric = losses.photometric(color, batch.color)
    depth = losses.depth_prior(rays.weight[..., pixels], rays.depth[..., pixels], batch.depth)

    strongest_sample = weight.max(0, keepdim=True).indices
    surface = canonical.take_along_dim(strongest_sample[..., None], 0)[0]
    terms = {
        "flow": (batch.weight * flow).mean(),
        "photometric": photometric.mean(),
        "acceleration": measure_acceleration(field.bijection, surface, batch.probe, scale),
        "smoothness": field.bijection.measure_roughness(),
        "depth": depth.mean(),
        "distortion": losses.distortion(rays.weight).mean(),
    }
    return terms, Residuals(flow.detach(), photometric.detach())


def measure_acceleration(
    bijection: Bijection, canonical: Tensor, frames: Tensor, scale: float
) -> Tensor:
    """Return the mean 3D acceleration of canonical points, whether they are visible or not.

    The dominant motion of each band is left out, so that camera shake costs nothing.

    Args:
        bijection: Map of a field.
        canonical: (T, N, 3) canonical points.
        frames: (T, N) frames in which to measure.
        scale: `tolerance_scale` of the frames.
    """
    num_frames = len(bijection.planes.motion)
    if num_frames < 3:
        return canonical.new_zeros(())

    points = canonical.detach()[:, ::ACCELERATION_STRIDE]
    middle = frames[:, ::ACCELERATION_STRIDE].clamp(1, num_frames - 2)
    path = bijection.deform(points, torch.stack([middle - 1, middle, middle + 1]))

    # The path has x and y in the unit square of its band, and depth in knots.
    knot = bijection.bands.find_knot(points[..., 2])
    square_sides = bijection.planes.boxes[:, 2:]
    extent = square_sides[knot] / scale
    px_per_unit = torch.cat([extent, torch.full_like(extent[..., :1], PX_PER_KNOT)], -1)
    before, now, after = path * px_per_unit
    return losses.acceleration(before, now, after).mean()
