"""The loss terms of one training batch.

Shapes: K frame pairs, N points per pair, S samples per ray.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from omni.config import Config
from omni.field import losses
from omni.field.model.field import Field, Rays
from omni.field.model.rendering import FAR, NEAR, distortion
from omni.field.sampling import Batch, CorrespondenceSampler
from omni.geometry.coords import denormalize, normalize

__all__ = ["Objective"]

ACCELERATION_RAY_FRACTION = 0.25
"""Fraction of the rays on which the acceleration loss is evaluated, as in the paper's code."""


@dataclass(frozen=True)
class Objective:
    """Compares the field with measured correspondences and colors.

    Attributes:
        config: Settings of the run. Optional terms with zero weight are not computed.
        sampler: Source of the batches, which also reads image patches.
        size: Processing size (h, w).
        num_frames: Number of frames.
    """

    config: Config
    sampler: CorrespondenceSampler
    size: tuple[int, int]
    num_frames: int

    def compute_terms(
        self, field: Field, batch: Batch, jitter: Tensor
    ) -> tuple[dict[str, Tensor], Tensor]:
        """Compute the unweighted loss terms and the residuals for hard mining.

        Args:
            field: Field in training mode.
            batch: K pairs of N correspondences.
            jitter: (K, N, S) offsets of the ray samples within their bins, in [-0.5, 0.5].

        Returns:
            Scalar terms by their names in `LossConfig`, and (K, N) flow residuals in units of the
            measurement's standard deviation.
        """
        config = self.config.loss
        source, target = batch.source.float(), batch.target.float()
        rays = field.cast(source, normalize(batch.xy, self.size), jitter)
        composited, mapped = field.map_rays(rays, target)
        predicted = denormalize(composited[..., :2], self.size)
        residual, color = predicted - batch.target_xy, rays.composite_color()
        terms = {
            "flow": (
                losses.flow_l1(residual, batch.weight)
                if config.flow_penalty == "l1"
                else losses.flow_robust(residual, batch.sigma, batch.weight)
            ),
            "photometric": losses.photometric(color, batch.color),
            "depth_range": losses.depth_range(mapped[..., 2], NEAR, FAR),
        }
        if config.flow_difference.weight:
            terms["flow_difference"] = losses.pairwise_difference(residual, batch.weight)
        if config.photometric_difference.weight:
            terms["photometric_difference"] = losses.pairwise_difference(
                color - batch.color, torch.ones_like(batch.weight)
            )
        if config.constancy.weight:
            source_patches = self.sampler.sample_patches(batch.source, batch.xy)
            target_patches = self.sampler.sample_patches(batch.target, predicted)
            terms["constancy"] = losses.constancy(target_patches, source_patches, batch.visible)
        if config.acceleration.weight and self.num_frames > 2:
            terms["acceleration"] = self._acceleration(field, rays, source)
        if config.distortion.weight:
            terms["distortion"] = distortion(rays.weight, rays.depth, rays.step).mean()
        return terms, residual.detach().norm(dim=-1) / batch.sigma

    def _acceleration(self, field: Field, rays: Rays, times: Tensor) -> Tensor:
        """Penalize the 3D acceleration of ray samples, including occluded and empty ones.

        Global motion is removed first, so that camera shake costs nothing.
        """
        count = max(1, int(ACCELERATION_RAY_FRACTION * rays.weight.shape[1]))
        points = rays.canonical[:, :count].flatten(1, 2)
        middle = times.clamp(1, self.num_frames - 2)
        stacked = torch.cat([middle - 1, middle, middle + 1])
        path = field.from_canonical(stacked, points.repeat(3, 1, 1), stabilized=True)
        return losses.acceleration(*path.chunk(3))
