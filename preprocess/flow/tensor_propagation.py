"""`PhotoConsistency` for batches on a torch device, with the same cost and constants.

A CPU runs the compiled loops of `omni.preprocess.flow.photoconsistency` several times as fast.
"""

from collections.abc import Sequence
from functools import partial

import torch
from torch import Tensor

from omni.geometry.guided_filter import make_guided_filter
from omni.preprocess.flow.guided_filter import GUIDE_EPSILON
from omni.preprocess.flow.matching import MAX_COLOR_COST_GRAY_LEVELS, MAX_GRADIENT_COST_GRAY_LEVELS
from omni.preprocess.flow.photoconsistency import GRADIENT_CELL_PX, PROPAGATION_STEPS_PX
from omni.preprocess.flow.tensors import (
    box_mean,
    centers_like,
    filter_axis,
    median_filter,
    mix_channels,
    resize,
    sample,
    shift,
    to_gray,
)

__all__ = ["TensorPhotoConsistency"]


class TensorPhotoConsistency:
    """Evaluates the photometric cost of candidate flows between B pairs of frames.

    Args:
        source: `(B, 3, h, w)` RGB source frames in gray levels.
        target: Target frames of the same shape.
        radius: Radius of the window over which the cost is aggregated, in pixels.
    """

    def __init__(self, source: Tensor, target: Tensor, radius: int):
        self._source = _compute_features(source)
        self._target = _compute_features(target)
        average = partial(box_mean, radius=radius)
        self._filter = make_guided_filter(self._source[:, :1], average, GUIDE_EPSILON**0.5)

    def choose(self, flow: Tensor, alternative: Tensor) -> Tensor:
        """Return the `(B, 2, h, w)` flow, with the alternative wherever that costs less."""
        cost, other = self._compute_costs([flow, alternative]).split(1, 1)
        return torch.where(other < cost, alternative, flow)

    def propagate(self, flow: Tensor, margin: float = 0.5) -> Tensor:
        """Let each pixel adopt the flow of a neighbor that costs `margin` gray levels less."""
        min_cost = self._compute_costs([flow]) - margin
        gradients = _differentiate_flow(flow)
        for distance in PROPAGATION_STEPS_PX:
            candidates = _extrapolate_neighbors(flow, gradients, distance)
            costs = self._compute_costs(candidates).split(1, 1)
            for candidate, cost in zip(candidates, costs, strict=True):
                flow = torch.where(cost < min_cost, candidate, flow)
                min_cost = min_cost.minimum(cost)
        return flow

    def _compute_costs(self, flows: list[Tensor]) -> Tensor:
        """Return the `(B, K, h, w)` costs of K flows in gray levels, after the guided filter."""
        ends = torch.stack(flows, 2) + centers_like(self._source)[:, :, None]
        warped = sample(self._target, ends.flatten(2, 3)).unflatten(2, (len(flows), -1))
        difference = warped.round_().sub_(self._source[:, :, None]).abs_()
        color, gradient = (difference[:, ::2] + difference[:, 1::2]).unbind(1)
        cost = color.clamp(max=2 * MAX_COLOR_COST_GRAY_LEVELS).div_(4)
        cost.add_(gradient.clamp(max=2 * MAX_GRADIENT_COST_GRAY_LEVELS), alpha=0.5)
        return self._filter(cost)


def _compute_features(images: Tensor) -> Tensor:
    """Compute `matching_features` as `(B, 4, h, w)`, without their offset."""
    gray = to_gray(images)
    chroma = mix_channels(images, [[0.5, 0, -0.5]])
    gradients = [
        filter_axis(filter_axis(gray, (-1, 0, 1), along), (0.25, 0.5, 0.25), across)
        for along, across in ((-1, -2), (-2, -1))
    ]
    return torch.cat([gray, torch.cat([chroma, *gradients], 1).floor_().clamp_(-128, 127)], 1)


def _differentiate_flow(flow: Tensor) -> Sequence[Tensor]:
    """Return the change of a flow per cell along x and y, without its motion boundaries."""
    height, width = flow.shape[-2:]
    cells = resize(flow, (-(-height // GRADIENT_CELL_PX), -(-width // GRADIENT_CELL_PX)))
    differences = torch.cat([shift(cells, 1, axis) - cells for axis in (-1, -2)], 1)
    return resize(median_filter(differences, 5), (height, width)).split(2, 1)


def _extrapolate_neighbors(
    flow: Tensor, gradients: Sequence[Tensor], distance: int
) -> list[Tensor]:
    """Extrapolate the flow of the four neighbors `distance` pixels away along its gradient."""
    return [
        shift(flow.add(gradient, alpha=-step / GRADIENT_CELL_PX), step, axis)
        for axis, gradient in zip((-1, -2), gradients, strict=True)
        for step in (-distance, distance)
    ]
