"""Validate the field on held-out correspondences."""

import torch

from omni.field.model.field import Field
from omni.field.sampling import Batch
from omni.geometry.coords import denormalize, normalize

__all__ = ["METRIC_NAMES", "evaluate_held_out"]

METRIC_NAMES = ("median", "mean", "within_1px", "within_3px", "outliers", "in_front")
"""Names of the values that `evaluate_held_out` returns, in order."""

OUTLIER_THRESHOLD_PX = 16.0
"""Error above which a correspondence is an outlier, in pixels at a 256 px short side."""


@torch.no_grad()
def evaluate_held_out(
    field: Field, batch: Batch, size: tuple[int, int], occlusion_margin: float
) -> dict[str, float]:
    """Compute the errors of the field on held-out correspondences.

    Args:
        field: Field to evaluate.
        batch: Held-out correspondences.
        size: Processing size (h, w).
        occlusion_margin: Depth by which an occluded point should lie behind the visible surface.

    Returns:
        The median and mean error in pixels, the fractions within 1 and 3 pixels, the fraction of
            outliers, and the fraction of occluded points placed in front of their occluders. The
            keys are `METRIC_NAMES`.
    """
    target = batch.target.float()
    rays = field.cast(batch.source.float(), normalize(batch.xy, size))
    predicted, _ = field.map_rays(rays, target)
    predicted_xy = predicted[..., :2]
    distance = (denormalize(predicted_xy, size) - batch.target_xy).norm(dim=-1)[batch.visible > 0]
    occluded = (batch.occluded > 0) & (predicted_xy.abs() < 1).all(-1)
    min_depth = field.cast(target, predicted_xy).composite_depth() - occlusion_margin / 2
    is_in_front = (predicted[..., 2] < min_depth)[occluded]
    if len(distance) == 0:
        distance = torch.zeros(1)
    masks = distance < 1, distance < 3, distance > OUTLIER_THRESHOLD_PX * min(size) / 256
    fractions = [float(mask.float().mean()) for mask in masks]
    in_front = float(is_in_front.float().mean()) if len(is_in_front) else 0.0
    values = float(distance.median()), float(distance.mean()), *fractions, in_front
    return dict(zip(METRIC_NAMES, values, strict=True))
