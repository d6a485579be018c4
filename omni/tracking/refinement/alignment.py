"""Locate square patches in other images, under an affine deformation and a change of exposure.

Robust Gauss-Newton steps maximize the posterior of shift and shape. The prior holds a patch in
place where it has no texture, and along an edge. The eight unknowns are the two rows of an affine
transform (2, 3) of the template, then the gain and the bias.

Sources: Baker and Matthews, "Lucas-Kanade 20 Years On", IJCV 2004, with the gradients of the
template; the zero-mean normalized differences of Pan et al., Experimental Mechanics 2013.

Shapes: N patches, P samples of a patch. Values are in 8-bit gray levels.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Self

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

_NUM_UNKNOWNS = 8
"""Number of unknowns. A template has one channel for the derivative by each."""

_AFFINE = slice(6)
"""Unknowns of the affine transform."""

_SHIFT = slice(2, None, 3)
"""Unknowns of the shift along x and y, which is the last column of the affine transform."""

_GAIN = 6
"""Index of the gain. The derivative by it is the zero-mean patch itself."""

_BIAS = 7
"""Index of the bias."""

_WEIGHT = 8
"""Last channel of a template, which holds the weights of its samples."""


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


class _Fit(NamedTuple):
    """The result of a Gauss-Newton step.

    Attributes:
        transform: (N, 2, 3) affine maps from the offsets of samples to the image.
        covariance: (N, 8, 2) covariances of all unknowns with the shift.
        error: (N, 1, 1) mean squared residuals.
        template_variance: (N, 1, 1) weighted variances of the templates' values.
    """

    transform: Tensor
    covariance: Tensor
    error: Tensor
    template_variance: Tensor

    def where(self, mask: Tensor, other: _Fit) -> _Fit:
        """Return this fit where a mask (N, 1, 1) is set, and the other fit elsewhere."""
        return _Fit(*(new.where(mask, old) for new, old in zip(self, other, strict=True)))

    def measure_correlation(self) -> Tensor:
        """Return the correlations (N,) that the errors imply, apart from the assumed noise."""
        error = (self.error - NOISE_GRAY_LEVELS**2).clamp(min=0) + ROUNDING_GRAY_LEVELS**2
        return (1 - error / (2 * self.template_variance)).flatten()


class PatchAligner:
    """Aligns patches of one size. Each result depends on its own patch alone.

    Args:
        radius: Number of samples on each side of the center.
        window: Standard deviation of the Gaussian weights, in samples; may be infinite.
        device: Device of all tensors.
        excludes_spots: Whether to ignore the few samples that stand far out from a patch, such as a
            highlight or dust. They would outweigh all others, but need not move with them.
        tolerance: Shift, in samples, below which a patch has converged. The first step never
            counts, because it rejects no outliers.

    Attributes:
        side: Number of samples along each side.
        offsets: (3, P) homogeneous offsets of the samples from the center.
        window: (P,) weights of the samples.
        precision: (8, 8) prior precision of the unknowns. It is 0 for the shift, whose prior
            differs between patches.
    """

    def __init__(
        self,
        radius: int,
        window: float,
        device: torch.device,
        excludes_spots: bool = False,
        tolerance: float = 0.0,
    ):
        # The gradients of a template need one more sample on each side.
        ticks = torch.arange(-radius - 1.0, radius + 2, device=device)
        x, y = torch.meshgrid(ticks, ticks, indexing="xy")
        self._padded = torch.stack([x, y, torch.ones_like(x)])
        self.side = 2 * radius + 1
        self.offsets = self._padded[:, 1:-1, 1:-1].flatten(1)
        self.window = (self.offsets[:2].square().sum(0) / (-2 * window**2)).exp()

        self.precision = _make_precision().to(device)
        self._excludes_spots = excludes_spots
        self.tolerance = tolerance

    def cut(self, sample: Sampler, xy: Tensor, spacing: Tensor) -> Tensor:
        """Return templates (N, 9, P) around positions (N, 2), with samples `spacing` (N,) apart.

        They hold the derivatives of the patch by the eight unknowns, and the samples' weights.
        """
        linear = spacing[:, None, None] * torch.eye(2, device=xy.device)
        patch, inside = sample(torch.dstack([linear, xy]), self._padded.flatten(1))
        patch = patch.unflatten(1, self._padded.shape[1:])
        inside = inside.unflatten(1, self._padded.shape[1:])

        # The derivatives by each row of the transform are a central difference times (x, y, 1).
        along_x = patch[:, 1:-1, 2:] - patch[:, 1:-1, :-2]
        along_y = patch[:, 2:, 1:-1] - patch[:, :-2, 1:-1]
        templates = patch.new_empty(len(patch), _NUM_UNKNOWNS + 1, len(self.window))
        torch.mul(along_x.flatten(1)[:, None], self.offsets / 2, out=templates[:, :3])
        torch.mul(along_y.flatten(1)[:, None], self.offsets / 2, out=templates[:, 3:6])

        values = patch[:, 1:-1, 1:-1].flatten(1)
        templates[:, _GAIN] = values - values.mean(1, keepdim=True)
        templates[:, _BIAS] = 1

        # A gradient is valid if the neighbors on both sides lie within the image.
        templates[:, _WEIGHT] = self.window * (inside[:, 2:, 2:] * inside[:, :-2, :-2]).flatten(1)
        if self._excludes_spots:
            templates[:, _WEIGHT] *= self._weight_spots(values)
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
            The posterior, and the zero-mean normalized cross-correlation (N,) at its mean. The
            correlation disregards `NOISE_GRAY_LEVELS`, or a faint patch could never match well.
        """
        basis = templates[:, :_NUM_UNKNOWNS]
        window = templates[:, _WEIGHT]

        # The unknowns are measured in the axes of the template, starting from the prior.
        axes = prior.jacobian
        start = torch.dstack([axes, prior.xy])
        unknowns = basis.new_zeros(len(basis), _NUM_UNKNOWNS, 1)
        shift_precision = axes.mT @ _solve(prior.covariance, axes)
        precision = self.precision.repeat(len(basis), 1, 1)
        precision[:, _SHIFT, _SHIFT] = shift_precision
        # Solving for these columns of the identity gives the covariance of the shift.
        identity = torch.eye(_NUM_UNKNOWNS, device=axes.device)
        shift_columns = identity[:, _SHIFT].expand(len(basis), _NUM_UNKNOWNS, 2)

        transform = start
        weight = window
        residual: Tensor | None = None
        is_moving = torch.ones_like(unknowns[:, :1], dtype=torch.bool)
        for step in range(steps):
            values, inside = sample(transform, self.offsets)
            if step == 0 and self._excludes_spots:
                window = window * self._weight_spots(values)
            window = window * inside  # a sample that came and went would prevent convergence
            weight = window if residual is None else window * _weight_inliers(residual, weight)
            difference, template_variance, noise_variance = _compare(
                basis[:, _GAIN], values, weight, residual
            )

            weighted = basis * (weight / noise_variance)[:, None]
            hessian = precision.baddbmm(weighted, basis.mT)
            gradient = (difference[:, None] @ weighted.mT).mT - precision @ unknowns
            solution = _solve(hessian, torch.cat([gradient, shift_columns], 2))
            change, covariance = solution.split([1, 2], dim=2)

            # Gain and bias do not accumulate, because `_compare` matches the exposure every time.
            unknowns[:, _AFFINE] += change[:, _AFFINE]
            transform = start + axes @ unknowns[:, _AFFINE].view(-1, 2, 3)
            residual = difference - (change.mT @ basis)[:, 0]

            # Tracks have heavy tails: the farther a patch has moved, the less its prior holds it.
            squared_distance = unknowns[:, _SHIFT].mT @ shift_precision @ unknowns[:, _SHIFT]
            precision[:, _SHIFT, _SHIFT] = shift_precision / (1 + squared_distance)

            # A patch that has converged keeps its result. Leaving it out would wait for a GPU.
            error = _average(residual.square(), window)
            latest = _Fit(transform, covariance, error[..., None], template_variance[..., None])
            if step <= 1:
                fit = latest
            else:
                fit = latest.where(is_moving, fit)
            if 0 < step < steps - 1:
                step_size = change[:, _SHIFT].abs().amax(1, keepdim=True)
                is_moving = is_moving & (step_size >= self.tolerance)

        posterior = PatchPose(
            xy=fit.transform[..., 2],
            jacobian=fit.transform[..., :2],
            covariance=axes @ fit.covariance[:, _SHIFT] @ axes.mT,
        )
        return posterior, fit.measure_correlation()

    def _weight_spots(self, values: Tensor) -> Tensor:
        """Return weights (N, P) that vanish on and beside spots, except for one at the center."""

        def find_quartile(patch: Tensor, quarters: int) -> Tensor:
            ranked = patch[..., 1::2, 1::2].flatten(1).sort(1).values
            return ranked[:, quarters * ranked.shape[1] // 4, None, None, None]

        patch = values.reshape(-1, 1, self.side, self.side)
        median = find_quartile(patch, quarters=2)
        squares = (patch - median).square()

        # A spot at the center is the tracked detail itself, so it raises the threshold.
        center = squares[..., self.side // 2, self.side // 2, None, None]
        typical = find_quartile(squares, quarters=3) + MIN_DEVIATION_GRAY_LEVELS**2 + 0.75 * center
        excess = F.max_pool2d(squares, 3, stride=1, padding=1) / (SPOT_DEVIATIONS**2 * typical)
        return 1 / (1 + excess.flatten(1) ** 4)


def _make_precision() -> Tensor:
    """Return the prior precision (8, 8) of the unknowns, with zeros for the shift."""
    affine_row = [SHAPE_SIGMA**-2, SHAPE_SIGMA**-2, 0]
    gain = 1
    bias = 1e-3
    independent = torch.tensor([*affine_row, *affine_row, gain, bias]).diag()

    # Add the variance of a rotation, by the Sherman-Morrison formula.
    rotation = torch.tensor([0.0, -1, 0, 1, 0, 0, 0, 0])
    slack = (SHAPE_SIGMA**-2 - 1 / (SHAPE_SIGMA**2 + 2 * TURN_SIGMA**2)) / 2
    return independent - slack * rotation.outer(rotation)


def _compare(
    template: Tensor, values: Tensor, weight: Tensor, residual: Tensor | None
) -> tuple[Tensor, Tensor, Tensor]:
    """Subtract an image's samples from templates, after matching their means and variances.

    Args:
        template: (N, P) values of the templates.
        values: (N, P) values of the image.
        weight: (N, P) weights of the samples.
        residual: (N, P) residuals of the previous step, or None in the first step.

    Returns:
        The differences (N, P), the variances (N, 1) of the templates, and the effective variances
        (N, 1) of a sample's noise.
    """
    weight = weight / (weight.sum(1, keepdim=True) + 1e-6)
    template, template_variance = _center(template, weight)
    values, image_variance = _center(values, weight)
    gain = (template_variance / image_variance).sqrt()
    difference = template.addcmul_(values, -gain)

    # At first, much of the difference is misalignment rather than noise.
    noise = difference / 2 if residual is None else residual
    noise_variance = _dot(weight, noise.square()) + NOISE_GRAY_LEVELS**2
    return difference, template_variance, SAMPLES_PER_OBSERVATION * noise_variance


def _solve(matrices: Tensor, right: Tensor) -> Tensor:
    """Solve positive definite systems (N, K, K) for (N, K, R) by Gauss-Jordan elimination.

    For many tiny systems, this is faster than `torch.linalg.solve`, and it never waits for a GPU.
    """
    system = torch.cat([matrices, right], 2).permute(1, 2, 0).contiguous()
    for k in range(len(system)):
        column = system[:, :1]
        system = system[:, 1:]  # once all K columns are dropped, the solution remains
        row = system[k] / column[k]
        system.addcmul_(column, row, value=-1)
        system[k] = row
    return system.permute(2, 0, 1).contiguous()


def _weight_inliers(residual: Tensor, weight: Tensor) -> Tensor:
    """Return the Cauchy weights (N, P) of residuals, given the weights that they were fitted by."""
    scale = _average(residual.abs(), weight)
    relative = residual / (OUTLIER_RESIDUAL * (scale + ROUNDING_GRAY_LEVELS))
    return relative.square_().add_(1).reciprocal_()


def _center(values: Tensor, weight: Tensor) -> tuple[Tensor, Tensor]:
    """Return zero-mean values (N, P) and their positive variance (N, 1). Weights must sum to 1."""
    values = values - _dot(weight, values)
    return values, _dot(weight, values.square()) + 0.01


def _average(values: Tensor, weight: Tensor) -> Tensor:
    """Return the weighted mean (N, 1) of values (N, P), or 0 if they have no weight."""
    return _dot(weight, values) / (weight.sum(1, keepdim=True) + 1e-6)


def _dot(first: Tensor, second: Tensor) -> Tensor:
    return (first * second).sum(1, keepdim=True)
