"""Locate square patches in other images, under an affine deformation and a change of exposure.

Robust Gauss-Newton steps maximize the posterior of shift and shape. The prior holds a patch in
place where it has no texture, and along an edge.

Sources: Baker and Matthews, "Lucas-Kanade 20 Years On", IJCV 2004, with the gradients of the
template; the zero-mean normalized differences of Pan et al., Experimental Mechanics 2013.

Shapes: N patches, P samples of a patch. Values are in 8-bit gray levels.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.geometry.records import ArrayRecord

__all__ = ["PatchAligner", "PatchPose", "Sampler"]

Sampler = Callable[[Tensor, Tensor], tuple[Tensor, Tensor]]
"""Maps affine transforms (N, 2, 3) and homogeneous offsets (3, P) to the gray levels (N, P) at the
transformed offsets, and to weights (N, P) that are 1 within the image and 0 outside."""

SHAPE_SIGMA = 0.05
"""Prior standard deviation of the relative change of each entry of a Jacobian."""

TURN_SIGMA = 0.15
"""Prior standard deviation of a further rotation in radians. Flow underestimates it on small
parts."""

NOISE_GRAY_LEVELS = 1.0
"""Noise that any video is assumed to have."""

ROUNDING_GRAY_LEVELS = 0.5
"""Residual that rounding alone can cause."""

SAMPLES_PER_OBSERVATION = 20.0
"""Number of samples that count as one, because blur and compression correlate their errors."""

OUTLIER_RESIDUAL = 2.0
"""Residual that halves the weight of a sample, in mean absolute residuals."""

SPOT_DEVIATIONS = 3.5
"""Distance from a patch's median that halves the weight of a sample, in upper quartiles of all
such distances. With their median, the far side of any edge between plain areas would be a spot."""

MIN_DEVIATION_GRAY_LEVELS = 3.5
"""Upper quartile that any patch is assumed to have."""


@dataclass
class PatchPose(ArrayRecord):
    """The positions and shapes of patches in an image, in the units of its `Sampler`.

    Attributes:
        xy: (N, 2) centers.
        jacobian: (N, 2, 2) linear maps from offsets in the templates to offsets in the image.
        covariance: (N, 2, 2) covariances of the centers.
    """

    xy: Tensor
    jacobian: Tensor
    covariance: Tensor

    def to(self, device: torch.device) -> Self:
        """Return the poses on a device."""
        return type(self)(*(values.to(device) for values in vars(self).values()))


class PatchAligner:
    """Aligns patches of one size. Each result depends on its own patch alone.

    Args:
        radius: Number of samples on each side of the center.
        window: Standard deviation of their Gaussian weights in samples; may be infinite.
        device: Device of all tensors.
        excludes_spots: Whether to ignore the few samples that stand far out from a patch, such as a
            highlight or dust. They would outweigh all others, but need not move with them.
        tolerance: Shift, in samples, below which a patch has converged. The first step never
            counts, because it rejects no outliers.

    Attributes:
        side: Number of samples along each side.
        offsets: (3, P) their homogeneous offsets from the center.
        window: (P,) their weights.
        precision: (8, 8) prior precision of the unknowns, without that of the shift.
    """

    def __init__(
        self,
        radius: int,
        window: float,
        device: torch.device,
        excludes_spots: bool = False,
        tolerance: float = 0.0,
    ):
        ticks = torch.arange(-radius - 1.0, radius + 2, device=device)
        x, y = torch.meshgrid(ticks, ticks, indexing="xy")
        self._padded = torch.stack([x, y, torch.ones_like(x)])
        self.side = 2 * radius + 1
        self.offsets = self._padded[:, 1:-1, 1:-1].flatten(1)
        self.window = (self.offsets[:2].square().sum(0) / (-2 * window**2)).exp()
        # The unknowns are the affine transform by rows, the gain and the bias.
        row = [SHAPE_SIGMA**-2, SHAPE_SIGMA**-2, 0]
        turn = torch.tensor([0.0, -1, 0, 1, 0, 0, 0, 0])
        slack = (SHAPE_SIGMA**-2 - 1 / (SHAPE_SIGMA**2 + 2 * TURN_SIGMA**2)) / 2 * turn.outer(turn)
        self.precision = (torch.tensor([*row, *row, 1, 1e-3]).diag() - slack).to(device)
        self._excludes_spots = excludes_spots
        self.tolerance = tolerance

    def cut(self, sample: Sampler, xy: Tensor, spacing: Tensor) -> Tensor:
        """Return templates (N, 9, P) around positions (N, 2), with samples `spacing` (N,) apart.

        They hold the derivatives of the patch by the eight unknowns, and the samples' weights.
        """
        linear = spacing[:, None, None] * torch.eye(2, device=xy.device)
        samples = sample(torch.dstack([linear, xy]), self._padded.flatten(1))
        patch, inside = (values.unflatten(1, self._padded.shape[1:]) for values in samples)
        along_x = patch[:, 1:-1, 2:] - patch[:, 1:-1, :-2]
        along_y = patch[:, 2:, 1:-1] - patch[:, :-2, 1:-1]
        templates = patch.new_empty(len(patch), 9, len(self.window))
        torch.mul(along_x.flatten(1)[:, None], self.offsets / 2, out=templates[:, :3])
        torch.mul(along_y.flatten(1)[:, None], self.offsets / 2, out=templates[:, 3:6])
        center = patch[:, 1:-1, 1:-1].flatten(1)
        templates[:, 6] = center - center.mean(1, keepdim=True)
        templates[:, 7] = 1
        templates[:, 8] = self.window * (inside[:, 2:, 2:] * inside[:, :-2, :-2]).flatten(1)
        if self._excludes_spots:
            templates[:, 8] *= self._weight_spots(center)
        return templates

    def align(
        self, templates: Tensor, sample: Sampler, prior: PatchPose, steps: int
    ) -> tuple[PatchPose, Tensor]:
        """Locate templates in an image.

        Args:
            templates: Result of `cut`.
            sample: Reads the image.
            prior: Initial poses, with invertible Jacobians and covariances.
            steps: Largest number of Gauss-Newton steps, at least 1.

        Returns:
            The posterior, and the zero-mean normalized cross-correlation (N,) at its mean. That
            disregards `NOISE_GRAY_LEVELS`, or a faint patch could never match well.
        """
        basis = templates[:, :8]
        window = templates[:, 8]
        axes = prior.jacobian
        precision = self.precision.repeat(len(basis), 1, 1)
        precision[:, 2::3, 2::3] = stiffness = axes.mT @ _solve(prior.covariance, axes)
        transform = start = torch.dstack([axes, prior.xy])
        total = basis.new_zeros(len(basis), 8, 1)
        residual = None
        weight = window
        shifts = torch.eye(8, device=axes.device)[:, 2::3].expand(len(basis), 8, 2)
        results = list[Tensor]()
        moving = torch.ones_like(total[:, :1], dtype=torch.bool)
        for step in range(steps):
            values, inside = sample(transform, self.offsets)
            if residual is None and self._excludes_spots:
                window = window * self._weight_spots(values)
            window = window * inside  # a sample that came and went would prevent convergence
            weight = window if residual is None else window * _weight_inliers(residual, weight)
            share = weight / (weight.sum(1, keepdim=True) + 1e-6)
            (template, contrast), (values, other) = (
                _center(v, share) for v in (basis[:, 6], values)
            )
            difference = template.addcmul_(values, -(contrast / other).sqrt())
            # At first, much of the difference is misalignment rather than noise.
            noise = _dot(share, (difference / 2 if residual is None else residual).square())
            variance = SAMPLES_PER_OBSERVATION * (noise + NOISE_GRAY_LEVELS**2)
            weighted = basis * (weight / variance)[:, None]
            hessian = precision.baddbmm(weighted, basis.mT)
            gradient = (difference[:, None] @ weighted.mT).mT - precision @ total
            change, spread = _solve(hessian, torch.cat([gradient, shifts], 2)).split([1, 2], 2)
            total[:, :6] += change[:, :6]
            transform = start + axes @ total[:, :6].view(-1, 2, 3)
            residual = difference - (change.mT @ basis)[:, 0]
            # Tracks have heavy tails: the farther a patch has moved, the less its prior holds it.
            distance = total[:, 2::3].mT @ stiffness @ total[:, 2::3]
            precision[:, 2::3, 2::3] = stiffness / (1 + distance)
            error = _dot(window, residual.square()) / (window.sum(1, keepdim=True) + 1e-6)
            latest = [transform, spread, error[..., None], contrast[..., None]]
            # A patch that has converged keeps its result. Leaving it out would wait for a GPU.
            if step > 1:
                latest = [new.where(moving, old) for new, old in zip(latest, results, strict=True)]
            if 0 < step < steps - 1:
                moving = moving & (change[:, 2::3].abs().amax(1, keepdim=True) >= self.tolerance)
            results = latest
        transform, spread, error, contrast = results
        error = (error - NOISE_GRAY_LEVELS**2).clamp(min=0) + ROUNDING_GRAY_LEVELS**2
        correlation = 1 - error / (2 * contrast)
        covariance = axes @ spread[:, 2::3] @ axes.mT
        return PatchPose(transform[..., 2], transform[..., :2], covariance), correlation.flatten()

    def _weight_spots(self, values: Tensor) -> Tensor:
        """Return weights (N, P) that vanish on and beside spots, except for one at the center."""

        def find_quartile(patch: Tensor, quarters: int) -> Tensor:
            ranked = patch[..., 1::2, 1::2].flatten(1).sort(1).values
            return ranked[:, quarters * ranked.shape[1] // 4, None, None, None]

        patch = values.reshape(-1, 1, self.side, self.side)
        squares = (patch - find_quartile(patch, 2)).square()
        center = squares[..., self.side // 2, self.side // 2, None, None]
        typical = find_quartile(squares, 3) + MIN_DEVIATION_GRAY_LEVELS**2 + 0.75 * center
        excess = F.max_pool2d(squares, 3, stride=1, padding=1) / (SPOT_DEVIATIONS**2 * typical)
        return 1 / (1 + excess.flatten(1) ** 4)


def _solve(matrices: Tensor, right: Tensor) -> Tensor:
    """Solve positive definite systems (N, K, K) for (N, K, R) by Gauss-Jordan elimination.

    For many tiny systems, this is faster than `torch.linalg.solve`, and it never waits for a GPU.
    """
    system = torch.cat([matrices, right], 2).permute(1, 2, 0).contiguous()
    for k in range(len(system)):
        column = system[:, :1]
        system = system[:, 1:]
        row = system[k] / column[k]
        system.addcmul_(column, row, value=-1)[k] = row
    return system.permute(2, 0, 1).contiguous()


def _weight_inliers(residual: Tensor, weight: Tensor) -> Tensor:
    """Return the Cauchy weights (N, P) of residuals, given the weights that they were fitted by."""
    scale = _dot(weight, residual.abs()) / (weight.sum(1, keepdim=True) + 1e-6)
    relative = residual / (OUTLIER_RESIDUAL * (scale + ROUNDING_GRAY_LEVELS))
    return relative.square_().add_(1).reciprocal_()


def _center(values: Tensor, share: Tensor) -> tuple[Tensor, Tensor]:
    """Return values (N, P) without their weighted mean, and their positive variance (N, 1)."""
    values = values - _dot(share, values)
    return values, _dot(share, values.square()) + 0.01


def _dot(first: Tensor, second: Tensor) -> Tensor:
    return (first * second).sum(1, keepdim=True)
