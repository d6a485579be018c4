"""`smooth_flow` and `refine_flow` for batches on a torch device, with the same energies.

A CPU runs the compiled loops of `omni.preprocess.flow.smoothing` and
`omni.preprocess.flow.variational` several times as fast.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from scipy.linalg import block_diag
from torch import Tensor

from omni.geometry.coords import inside
from omni.preprocess.flow import smoothing, variational
from omni.preprocess.flow.frame import BLUR_SIGMA_PX, RGB_TO_OPPONENT
from omni.preprocess.flow.solver import PRECONDITIONER_LEVELS
from omni.preprocess.flow.tensors import (
    box_mean,
    centers_like,
    download,
    filter_axis,
    gaussian_blur,
    length,
    mix_channels,
    resize,
    shift,
    to_gray,
    warp,
)

__all__ = ["TensorRefinement"]

_AXES = (-1, -2)
"""Tensor dimensions of x and y."""


class TensorRefinement:
    """Minimizes variational energies of the flows between B pairs of frames.

    Args:
        source: `(B, 3, h, w)` RGB source frames in gray levels.
        target: Target frames of the same shape.
        statistics: `Frame.noise_factor` and `Frame.contrast` of each source frame.
    """

    def __init__(self, source: Tensor, target: Tensor, statistics: Sequence[tuple[float, float]]):
        self._colors = [
            gaussian_blur(mix_channels(images, RGB_TO_OPPONENT.tolist()), [BLUR_SIGMA_PX])
            for images in (source, target)
        ]
        self._grays = [gaussian_blur(to_gray(v) / 255, [BLUR_SIGMA_PX]) for v in (source, target)]
        self._sigmas = [variational.ILLUMINATION_SIGMA_PX * noise for noise, _ in statistics]
        self._noise, self._contrast = source.new_tensor(statistics).T[..., None, None, None]

    def smooth(self, flow: Tensor, reweightings: int, sweeps: int, smoothness: float) -> Tensor:
        """Smooth `(B, 2, r, c)` flow with a convex energy, at any resolution.

        Args:
            flow: Flow around which the data term is linearized.
            reweightings: Number of times that the robust weights are computed.
            sweeps: Number of SOR sweeps for each set of weights.
            smoothness: Weight of the total variation of the flow, at full contrast.
        """
        size = flow.shape[-2], flow.shape[-1]
        first, second = (resize(gray, size) for gray in self._grays)
        warped = warp(second, flow)
        mean = (first + warped) / 2
        change = warped - first
        # Channels: the constancy of the brightness, and of its x and y derivatives.
        x, y = _differentiate(torch.cat([mean, *_differentiate(mean)], 1))
        t = torch.cat([change, *_differentiate(change)], 1)
        normalization = 1 / (x * x + y * y + float(smoothing.DAMPING))
        epsilon = float(smoothing.EPSILON_SQUARED)
        update = torch.zeros_like(flow)
        for _ in range(reweightings):
            residual = t + x * update[:, :1] + y * update[:, 1:]
            error = normalization * residual**2
            current = flow + update
            brightness = float(smoothing.BRIGHTNESS_WEIGHT) * (error[:, :1] + epsilon).rsqrt()
            edges = (
                float(smoothing.GRADIENT_WEIGHT) * (error[:, 1:2] + error[:, 2:] + epsilon).rsqrt()
            )
            weight = normalization * torch.cat([brightness, edges, edges], 1)
            diagonal, coupling, gradient = _sum_products(weight * x, weight * y, x, y, residual)
            variation = torch.cat([shift(current, 1, axis) - current for axis in _AXES], 1)
            diffusivity = (
                smoothness / 2 * self._contrast * (length(variation) ** 2 + epsilon).rsqrt()
            )
            weights = diffusivity[..., :-1], diffusivity[..., :-1, :]
            rhs = -_add_laplacian(gradient + float(smoothing.DAMPING) * update, current, weights)
            diagonal = diagonal + float(smoothing.DAMPING)
            update = update + _relax(diagonal, coupling, weights, rhs, sweeps)
        return flow + update

    def refine(self, flow: Tensor, warps: int = variational.NUM_WARPS) -> Tensor:
        """Refine `(B, 2, r, c)` flow that is accurate to one or two pixels, at any resolution."""
        size = flow.shape[-2], flow.shape[-1]
        first, second = (resize(colors, size) for colors in self._colors)
        texture = self._extract_texture(first)
        affine_flow = _fit_affine_flow(flow)
        colors = torch.cat([first[:, :1], 2 * first[:, 1:]], 1)
        edges = [
            length(colors.diff(dim=axis)) / variational.EDGE_GRAY_LEVELS + 0.1 for axis in _AXES
        ]
        scale = size[1] / self._colors[0].shape[-1]
        smoothness = variational.SMOOTHNESS_WEIGHT * scale * self._contrast
        for _ in range(warps):
            diagonal, coupling, gradient = self._linearize(texture, second, flow)
            local_flow = flow - affine_flow
            weights = [
                smoothness * _compute_diffusivity(local_flow.diff(dim=axis), edge.clamp(max=1))
                for axis, edge in zip(_AXES, edges, strict=True)
            ]
            rhs = -_add_laplacian(gradient, local_flow, weights)
            diagonal = diagonal + variational.DAMPING_WEIGHT
            flow = flow + _solve(diagonal, coupling, weights, rhs, variational.CG_ITERATIONS)
        return flow

    def _extract_texture(self, colors: Tensor) -> Tensor:
        return colors - variational.ILLUMINATION_FRACTION * gaussian_blur(colors, self._sigmas)

    def _linearize(self, texture: Tensor, colors: Tensor, flow: Tensor) -> list[Tensor]:
        """Return the robustly weighted derivative products (xx, yy), (xy) and (xt, yt)."""
        warped = self._extract_texture(warp(colors, flow, "bicubic"))
        mean = (warped + texture) / 2
        t = warped - texture
        t = t - box_mean(t, variational.EXPOSURE_WINDOW_PX // 2)
        x, y = (
            filter_axis(mean, variational.DERIVATIVE[0].tolist(), axis, "replicate")
            for axis in _AXES
        )
        diagonal, coupling, gradient = _sum_products(x, y, x, y, t)
        strength = box_mean(diagonal.sum(1, keepdim=True), 1)
        weight = 1 / (1 + strength / variational.GRADIENT_SATURATION**2)
        residual = box_mean(t.square().sum(1, keepdim=True) * weight, 2)
        weight /= (residual + variational.DATA_EPSILON_GRAY_LEVELS**2).sqrt()
        weight /= 1 + residual / (variational.OUTLIER_GRAY_LEVELS * self._noise) ** 2
        indices = (flow + centers_like(flow) - 0.5).movedim(1, -1)
        weight *= inside(indices, (flow.shape[-2] - 1, flow.shape[-1] - 1))[:, None]
        return [diagonal * weight, coupling * weight, gradient * weight]


def _differentiate(images: Tensor) -> list[Tensor]:
    """Return the differences of opposite neighbors along x and y."""
    return [filter_axis(images, (-1, 0, 1), axis, "replicate") for axis in _AXES]


def _sum_products(wx: Tensor, wy: Tensor, x: Tensor, y: Tensor, t: Tensor) -> tuple[Tensor, ...]:
    """Sum (xx, yy), (xy) and (xt, yt) over the channels, given x and y times their weights."""
    factors = zip((wx, wy, wx, wx, wy), (x, y, y, t, t), strict=True)
    return tuple(torch.stack([(a * b).sum(1) for a, b in factors], 1).split([2, 1, 2], 1))


def _fit_affine_flow(flow: Tensor) -> Tensor:
    """Return each flow's dominant affine motion, which the host fits to a few hundred vectors."""
    size = flow.shape[-2], flow.shape[-1]
    samples = download(flow[:, :, *variational.select_affine_samples(size)])
    matrices = [variational.fit_affine_motion(motion, size) - np.eye(2, 3) for motion in samples]
    along_x, along_y, offset = torch.tensor(np.array(matrices, np.float32), device=flow.device)[
        ..., None, None
    ].unbind(2)
    x, y = (centers_like(flow) - 0.5).split(1, 1)
    return along_x * x + along_y * y + offset


def _compute_diffusivity(differences: Tensor, edge: Tensor) -> Tensor:
    """Compute the robust smoothness weights from the flow differences of neighbors."""
    distance = (length(differences) ** 2 + variational.SMOOTHNESS_EPSILON_PX**2).sqrt()
    return 1 / (distance * (1 + distance * edge / variational.MOTION_BOUNDARY_PX))


def _add_laplacian(total: Tensor, values: Tensor, weights: Sequence[Tensor]) -> Tensor:
    """Add the weighted Laplacian of `values` to `total` in place, and return that."""
    for axis, weight in zip(_AXES, weights, strict=True):
        flux = values.diff(dim=axis).mul_(weight)
        total.narrow(axis, 0, flux.shape[axis]).sub_(flux)
        total.narrow(axis, 1, flux.shape[axis]).add_(flux)
    return total


def _spread_weights(weights: Sequence[Tensor]) -> tuple[list[Tensor], Tensor]:
    """Return the weights of each pixel's left, right, upper and lower neighbor, and their sum."""
    across = F.pad(weights[0], (1, 1))
    down = F.pad(weights[1], (0, 0, 1, 1))
    couplings = [across[..., :-1], across[..., 1:], down[..., :-1, :], down[..., 1:, :]]
    return couplings, couplings[0] + couplings[1] + couplings[2] + couplings[3]


def _make_unknowns(like: Tensor) -> tuple[Tensor, list[Tensor]]:
    """Return zeros, and views of their four neighbors.

    Views and updates in place keep the number of operations low, each of which costs host time.
    """
    padded = F.pad(torch.zeros_like(like), (1, 1, 1, 1))
    rows = padded[..., 1:-1, :]
    columns = padded[..., 1:-1]
    neighbors = [rows[..., :-2], rows[..., 2:], columns[..., :-2, :], columns[..., 2:, :]]
    return rows[..., 1:-1], neighbors


def _relax(
    diagonal: Tensor, coupling: Tensor, weights: Sequence[Tensor], rhs: Tensor, sweeps: int
) -> Tensor:
    """Take the red-black SOR sweeps of `smooth_flow` on each pair's `NormalEquations`.

    They stop far from convergence, so another solver would smooth differently.
    """
    couplings, degree = _spread_weights(weights)
    solution, neighbors = _make_unknowns(rhs)
    red = centers_like(rhs).sum(1, keepdim=True) % 2
    rates = [float(smoothing.RELAXATION) * color for color in (red, 1 - red)]
    inverse = 1 / (diagonal + degree)
    couplings = [weight * inverse for weight in couplings]
    rhs = rhs * inverse
    goal = torch.empty_like(rhs)

    u, v = solution.split(1, 1)
    goal_u, goal_v = goal.split(1, 1)
    by_v, by_u = (-coupling * inverse).split(1, 1)
    for rate in rates * sweeps:
        torch.addcmul(rhs, couplings[0], neighbors[0], out=goal)
        for weight, neighbor in zip(couplings[1:], neighbors[1:], strict=True):
            goal.addcmul_(weight, neighbor)
        u.lerp_(goal_u.addcmul_(by_v, v), rate)
        v.lerp_(goal_v.addcmul_(by_u, u), rate)
    return solution


def _solve(
    diagonal: Tensor, coupling: Tensor, weights: Sequence[Tensor], rhs: Tensor, iterations: int
) -> Tensor:
    """Solve each pair's `NormalEquations` by preconditioned conjugate gradients."""
    couplings, degree = _spread_weights(weights)
    precondition = _make_preconditioner(diagonal, degree)
    diagonal = diagonal + degree
    direction, neighbors = _make_unknowns(rhs)
    solution = torch.zeros_like(rhs)
    residual = rhs.contiguous()
    previous_energy = rhs.new_ones(())
    for _ in range(iterations):
        descent = precondition(residual)
        energy = _dot(residual, descent)
        direction.mul_(energy / previous_energy).add_(descent)
        product = (diagonal * direction).addcmul_(coupling, direction.flip(1))
        for weight, neighbor in zip(couplings, neighbors, strict=True):
            product.addcmul_(weight, neighbor, value=-1)
        step_size = energy / _dot(direction, product)
        previous_energy = energy
        solution.addcmul_(direction, step_size)
        residual.addcmul_(product, step_size, value=-1)
    return solution


def _make_preconditioner(diagonal: Tensor, degree: Tensor) -> Callable[[Tensor], Tensor]:
    """Return the function that sums the Jacobi steps of a residual over several pyramid levels."""
    *matrices, areas = _stack_levels(*diagonal.shape[-2:], diagonal.device)
    fine = (1 / (diagonal + degree)).flatten(0, 1)
    shorten, narrow, heighten, widen = (matrix.expand(len(fine), -1, -1) for matrix in matrices)
    data = shorten.bmm(diagonal.flatten(0, 1)).bmm(narrow)
    smoothness = shorten.bmm(degree.expand_as(diagonal).flatten(0, 1)).bmm(narrow)
    inverse = (areas > 0) / (data + smoothness / areas.clamp(min=1))

    def precondition(residual: Tensor) -> Tensor:
        planes = residual.flatten(0, 1)
        coarse = shorten.bmm(planes).bmm(narrow).mul_(inverse)
        return (planes * fine).baddbmm_(heighten, coarse.bmm(widen)).view_as(residual)

    return precondition


def _dot(first: Tensor, second: Tensor) -> Tensor:
    """Return each pair's inner product, kept positive so that a solved system stays finite."""
    return (first * second).sum((1, 2, 3), keepdim=True).clamp_(min=1e-9)


@lru_cache(16)
def _stack_levels(height: int, width: int, device: torch.device) -> tuple[Tensor, ...]:
    """Return matrices that reduce an image to all coarse levels at once, and that enlarge those.

    They are the left and the right factor of both. Each level is a block on the diagonal of the
    reduced image. The last result holds the number of pixels that each entry of that image stands
    for, and zero in the other blocks.
    """
    levels = PRECONDITIONER_LEVELS[1:]
    rows = [_make_resampling(height, level) for level in levels]
    columns = [_make_resampling(width, level) for level in levels]
    blocks = zip(rows, columns, levels, strict=True)
    areas = block_diag(*(np.full((r.shape[1], c.shape[1]), 4**n) for r, c, n in blocks))
    shorten, heighten = np.hstack(rows)
    narrow, widen = np.hstack(columns)
    matrices = shorten, narrow.T, heighten.T, widen, areas
    return tuple(torch.tensor(matrix, dtype=torch.float32, device=device) for matrix in matrices)


def _make_resampling(side: int, level: int) -> np.ndarray:
    """Return `level` steps of `cv2.pyrDown`, and of `cv2.pyrUp` transposed, as (2, n, side)."""
    down = np.eye(side)
    up = np.eye(side)
    for _ in range(level):
        count = len(down)
        down = np.hstack([cv2.pyrDown(column[:, None]) for column in down.T])
        up = np.array([cv2.pyrUp(unit[None])[0, :count] for unit in np.eye(len(down))]) @ up
    return np.stack([down, up])
