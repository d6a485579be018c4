"""Select and propagate flow by an edge-aware photometric cost.

Smoothed flow bleeds across motion boundaries, and the result is as cycle-consistent as the true
flow. Only the photometric error reveals it. Each pixel can therefore adopt a neighbor's flow if
that lowers a matching cost that is aggregated without crossing image edges.
"""

from collections.abc import Iterator, Sequence
from copy import copy

import cv2
import numpy as np

from omni.preprocess.flow.frame import Frame, matching_features
from omni.preprocess.flow.warp import median_filter_flow, sample

__all__ = ["COST_UNIT_GRAY_LEVELS", "PhotoConsistency", "matching_cost"]

_FILTER_RADIUS_PX = 3  # box radius of the guided filter
_PROPAGATION_STEPS_PX = (12, 6, 3)  # distance to the neighbors in successive passes
_GRADIENT_CELL_PX = 2  # flow is averaged over cells of this size before differentiation

# Costs are truncated, because larger differences come from occlusions or highlights.
_MAX_COLOR_COST_GRAY_LEVELS = 24
_MAX_GRADIENT_COST_GRAY_LEVELS = 8

COST_UNIT_GRAY_LEVELS = np.float32(0.25)
"""Gray levels per integer unit of `matching_cost`."""


class PhotoConsistency:
    """Evaluates the photometric cost of candidate flows between two frames.

    Sources: Hosni et al., Fast Cost-Volume Filtering for Visual Correspondence and Beyond, TPAMI
    2013 (cost, guided filter); Lu et al., PatchMatch Filter, CVPR 2013 (propagation); Bleyer et
    al., PatchMatch Stereo, BMVC 2011 (slanted surfaces).

    Args:
        source: Source frame of the flow.
        target: Target frame of the same size.
    """

    def __init__(self, source: Frame, target: Frame):
        self._frame = source
        self._source, self._target = (
            matching_features(source.image),
            matching_features(target.image),
        )
        self._set_radius(_FILTER_RADIUS_PX)

    def with_radius(self, radius: int) -> "PhotoConsistency":
        """Return a copy that aggregates the cost over windows of `radius` pixels.

        Wide windows are robust, narrow ones resolve structures as thin as wires and spokes.
        """
        clone = copy(self)
        clone._set_radius(radius)
        return clone

    def _set_radius(self, radius: int) -> None:
        self._box = (2 * radius + 1, 2 * radius + 1)
        self._guide, self._mean, self._variance = self._frame.guide_statistics(radius)

    def cost(self, flow: np.ndarray) -> np.ndarray:
        """Compute the locally averaged `(h, w)` matching cost of a flow, in gray levels.

        The average is a guided filter with the source as its guide (He et al., TPAMI 2013).

        Args:
            flow: `(h, w, 2)` flow from source to target, in pixels.
        """
        difference = cv2.absdiff(self._source, sample(self._target, flow))
        cost = matching_cost(cv2.split(difference)) * COST_UNIT_GRAY_LEVELS
        mean = self._box_mean(cost)
        cost *= self._guide
        slope = self._box_mean(cost)
        slope -= np.multiply(self._mean, mean, out=cost)
        slope /= self._variance
        mean -= np.multiply(slope, self._mean, out=cost)
        average = self._box_mean(slope)
        average *= self._guide
        average += self._box_mean(mean)
        return average

    def _box_mean(self, values: np.ndarray) -> np.ndarray:
        return cv2.blur(values, self._box)

    def choose(self, flows: Sequence[np.ndarray], penalties: Sequence[float]) -> np.ndarray:
        """Select the lowest-cost flow for each pixel; ties go to the earlier candidate.

        Args:
            flows: Candidate flows, each `(h, w, 2)` float32 in pixels.
            penalties: Cost added to each candidate, in gray levels.
        """
        chosen = flows[0].copy()
        min_cost = self.cost(flows[0]) + penalties[0]
        for flow, penalty in zip(flows[1:], penalties[1:], strict=True):
            _keep_lower_cost(chosen, min_cost, flow, self.cost(flow) + penalty)
        return chosen

    def propagate(self, flow: np.ndarray, margin: float = 0.5) -> np.ndarray:
        """Let each pixel adopt lower-cost flow from neighbors up to 21 pixels away.

        Args:
            flow: `(h, w, 2)` float32 flow in pixels. It is not modified.
            margin: Cost reduction, in gray levels, required to replace a pixel's original flow.

        Returns:
            The updated `(h, w, 2)` flow.
        """
        flow = flow.copy()
        min_cost = self.cost(flow) - margin
        for distance in _PROPAGATION_STEPS_PX:
            for candidate in _extrapolate_neighbors(flow, distance):
                _keep_lower_cost(flow, min_cost, candidate, self.cost(candidate))
        return flow


def matching_cost(differences: Sequence[np.ndarray]) -> np.ndarray:
    """Compute the truncated color and gradient cost, as uint8 in `COST_UNIT_GRAY_LEVELS`.

    Color has half the weight of the gradient because it varies with illumination. Saturating uint8
    addition loses nothing, since the truncation limits are below 255.

    Args:
        differences: Absolute differences of the four `matching_features` channels, as uint8 arrays
            of equal shape.
    """
    gray, chroma, gradient_x, gradient_y = differences
    color = _truncate(cv2.add(gray, chroma), 2 * _MAX_COLOR_COST_GRAY_LEVELS)
    gradient = _truncate(cv2.add(gradient_x, gradient_y), 2 * _MAX_GRADIENT_COST_GRAY_LEVELS)
    return cv2.add(cv2.add(color, gradient), gradient)


def _truncate(values: np.ndarray, cap: int) -> np.ndarray:
    return cv2.threshold(values, cap, 0, cv2.THRESH_TRUNC, values)[1]


def _keep_lower_cost(
    flow: np.ndarray, min_cost: np.ndarray, candidate: np.ndarray, cost: np.ndarray
) -> None:
    """Update `flow` and `min_cost` in place wherever the candidate's `cost` is lower."""
    cv2.copyTo(candidate, (cost < min_cost).view(np.uint8), flow)
    np.minimum(cost, min_cost, out=min_cost)


def _extrapolate_neighbors(flow: np.ndarray, distance: int) -> Iterator[np.ndarray]:
    """Yield four candidate flows, from the neighbors `distance` pixels left, right, up and down.

    Each neighbor's flow is extrapolated along its gradient, because flow varies across a rotating
    or scaling surface.
    """
    height, width = flow.shape[:2]
    size = -(-width // _GRADIENT_CELL_PX), -(-height // _GRADIENT_CELL_PX)
    flow, cells = flow.copy(), cv2.resize(flow, size, interpolation=cv2.INTER_AREA)
    for dx, dy in ((1, 0), (0, 1)):
        # A motion boundary affects at most two of five differences, so the median rejects it.
        forward_difference = (
            np.array([0, -1, 1], np.float32).reshape(1 + 2 * dy, -1) / _GRADIENT_CELL_PX
        )
        gradient = cv2.filter2D(cells, -1, forward_difference, borderType=cv2.BORDER_REPLICATE)
        gradient = cv2.resize(median_filter_flow(gradient, 5), (width, height))
        for step in (-distance, distance):
            extrapolated = cv2.scaleAdd(gradient, -step, flow)
            padded = cv2.copyMakeBorder(
                extrapolated, distance, distance, distance, distance, cv2.BORDER_REPLICATE
            )
            yield padded[distance + dy * step :, distance + dx * step :][:height, :width]
