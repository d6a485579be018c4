"""The loss terms of one training batch.

Shapes: K frame pairs, N points per pair, S samples per ray.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from omni.config import Config
from omni.field import losses
from omni.field.model.field import Field, Rays
from omni.field.model.layered import LayeredField
from omni.field.model.neural import NeuralField
from omni.field.model.rendering import FAR, NEAR, composite, distortion
from omni.field.pixel_sampling import PixelBatch
from omni.field.sampling import Batch, Residuals
from omni.geometry.coords import denormalize, normalize, tolerance_scale

__all__ = ["Objective"]

ACCELERATION_RAY_FRACTION = 0.25
"""Fraction of the rays on which the acceleration loss is evaluated, as in the paper's code."""


@dataclass(frozen=True)
class Objective:
    """Compares the field with measured correspondences and colors.

    Attributes:
        config: Settings of the run. Optional terms with zero weight are not computed.
        size: Processing size (h, w).
        num_frames: Number of frames.
    """

    config: Config
    size: tuple[int, int]
    num_frames: int

    def compute_terms(
        self, field: Field, batch: Batch, jitter: Tensor
    ) -> tuple[dict[str, Tensor], Residuals]:
        """Compute the unweighted loss terms and the residuals for hard mining.

        Args:
            field: Field in training mode.
            batch: K pairs of N correspondences.
            jitter: (K, N, S) offsets of the ray samples within their bins, in [-0.5, 0.5].

        Returns:
            Scalar terms by their names in `LossConfig`, and the residuals.
        """
        if isinstance(field, NeuralField):
            return self._compute_neural_terms(field, batch, jitter)
        assert isinstance(field, LayeredField) and isinstance(batch, PixelBatch)
        return self._compute_layered_terms(field, batch)

    def _compute_neural_terms(
        self, field: NeuralField, batch: Batch, jitter: Tensor
    ) -> tuple[dict[str, Tensor], Residuals]:
        source = batch.source.float()
        rays = field.cast(source, normalize(batch.xy, self.size), jitter)
        composited, mapped = field.map_rays(rays, batch.target.float())
        residual = denormalize(composited[..., :2], self.size) - batch.target_xy
        terms, residuals = self._compare(batch, residual, rays, batch.color)
        terms["flow"] = self._flow(residual, batch.sigma, batch.weight)
        terms["depth_range"] = losses.depth_range(mapped[..., 2], NEAR, FAR)
        if self.config.loss.acceleration.weight and self.num_frames > 2:
            terms["acceleration"] = self._acceleration(field, rays, source)
        return terms, residuals

    def _compute_layered_terms(
        self, field: LayeredField, batch: PixelBatch
    ) -> tuple[dict[str, Tensor], Residuals]:
        config, bijections = self.config.loss, field.bijection()
        rays = field.cast(batch.source, normalize(batch.xy, self.size), None, bijections)
        mapped = field.from_canonical(batch.target, rays.canonical.flatten(1, 2), bijections)
        predicted = denormalize(mapped[..., :2], self.size).unflatten(1, rays.weight.shape[1:])
        residual = predicted - batch.target_xy[:, :, None]
        frames = torch.arange(self.num_frames, device=mapped.device)
        pixel_rays = field.cast(frames, normalize(batch.pixel_xy, self.size), None, bijections)
        terms, residuals = self._compare(
            batch, composite(rays.weight, residual), pixel_rays, batch.pixel_color
        )
        # Composite the penalties, not the positions: a mix of two wrong layers must not match.
        weight = batch.weight[..., None] * rays.weight
        terms["flow"] = self._flow(residual, batch.sigma[..., None], weight)
        # The homographies are left out, so that camera shake costs nothing.
        shifts = bijections.shifts / tolerance_scale(self.size)
        if config.acceleration.weight and self.num_frames > 2:
            acceleration = losses.acceleration(shifts[:-2], shifts[1:-1], shifts[2:])
            terms["acceleration"] = field.num_layers * acceleration
        if config.bending.weight:
            terms["bending"] = field.num_layers * losses.bending(shifts)
        if config.opacity_variation.weight:
            variation = losses.total_variation(field.volume.raw_density.sigmoid())
            terms["opacity_variation"] = variation / (self.size[0] * self.size[1])
        return terms, residuals

    def _flow(self, residual: Tensor, sigma: Tensor, weight: Tensor) -> Tensor:
        if self.config.loss.flow_penalty == "l1":
            return losses.flow_l1(residual, weight)
        return losses.flow_robust(residual, sigma, weight)

    def _compare(
        self, batch: Batch, residual: Tensor, rays: Rays, observed: Tensor
    ) -> tuple[dict[str, Tensor], Residuals]:
        """Compute the terms of a flow `residual` (K, N, 2) and of rays with `observed` colors."""
        config, color = self.config.loss, rays.composite_color()
        robust = config.photometric_penalty == "robust"
        photometric = losses.photometric_robust if robust else losses.photometric
        terms = {"photometric": photometric(color, observed)}
        if config.flow_difference.weight:
            terms["flow_difference"] = losses.pairwise_difference(residual, batch.weight)
        if config.photometric_difference.weight:
            terms["photometric_difference"] = losses.pairwise_difference(
                color - observed, torch.ones_like(color[..., 0])
            )
        if config.distortion.weight:
            terms["distortion"] = distortion(rays.weight, rays.depth, rays.step).mean()
        flow_error = residual.detach().norm(dim=-1) / batch.sigma
        return terms, Residuals(flow_error, (color.detach() - observed).abs().mean(-1))

    def _acceleration(self, field: NeuralField, rays: Rays, times: Tensor) -> Tensor:
        """Penalize the 3D acceleration of ray samples, including occluded and empty ones.

        Global motion is removed first, so that camera shake costs nothing.
        """
        count = max(1, int(ACCELERATION_RAY_FRACTION * rays.weight.shape[1]))
        points = rays.canonical[:, :count].flatten(1, 2)
        middle = times.clamp(1, self.num_frames - 2)
        stacked = torch.cat([middle - 1, middle, middle + 1])
        path = field.from_canonical(stacked, points.repeat(3, 1, 1), stabilized=True)
        return losses.acceleration(*path.chunk(3))
