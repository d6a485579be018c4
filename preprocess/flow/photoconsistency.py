"""Select and propagate flow by an edge-aware photometric cost.

Smoothed flow bleeds across motion boundaries, and the result is as cycle-consistent as the true
flow. Only the photometric error reveals it. Each pixel can therefore adopt a neighbor's flow if
that lowers a matching cost that is aggregated without crossing image edges.
"""

from collections.abc import Iterator, Sequence

import cv2
import numpy as np

from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.guided_filter import GuidedFilter
from omni.preprocess.flow.matching import compute_warped_cost
from omni.preprocess.flow.warp import median_filter_flow
from omni.runtime.kernels import as_input, fma_kernel, kernel

__all__ = ["PhotoConsistency"]

FILTER_RADIUS_PX = 3
"""Box radius of the guided filter."""

PROPAGATION_STEPS_PX = (12, 6, 3)
"""Distance to the neighbors in successive passes."""

GRADIENT_CELL_PX = 2
"""Side of the cells over which flow is averaged before differentiation."""


class PhotoConsistency:
    """Evaluates the photometric cost of candidate flows between two frames.

    Sources: Hosni et al., Fast Cost-Volume Filtering for Visual Correspondence and Beyond, TPAMI
    2013 (cost, guided filter); Lu et al., PatchMatch Filter, CVPR 2013 (propagation); Bleyer et
    al., PatchMatch Stereo, BMVC 2011 (slanted surfaces).

    Args:
        source: Source frame of the flow.
        target: Target frame of the same size.
        radius: Radius of the windows over which the cost is aggregated, in pixels. Wide windows
            are robust, narrow ones resolve structures as thin as wires and spokes.
    """

    def __init__(self, source: Frame, target: Frame, radius: int = FILTER_RADIUS_PX):
        self._source = source.features
        self._target = target.features
        self._filter = GuidedFilter(source.gray, radius)

    def cost(self, flow: np.ndarray) -> np.ndarray:
        """Compute the locally averaged `(h, w)` matching cost of a flow, in gray levels.

        The average is a guided filter with the source as its guide (He et al., TPAMI 2013).

        Args:
            flow: `(h, w, 2)` flow from source to target, in pixels.
        """
        return self._filter.apply(compute_warped_cost(self._source, self._target, flow))

    def choose(self, flow: np.ndarray, alternative: np.ndarray, penalty: float = 0) -> np.ndarray:
        """Return a copy of an `(h, w, 2)` float32 flow, with the alternative where that costs less.

        `penalty` is added to the cost of the alternative, in gray levels.
        """
        chosen = flow.copy()
        cost = self.cost(alternative) + penalty
        _keep_lower_cost(chosen, self.cost(flow), as_input(alternative), cost)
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
        gradients = _differentiate_flow(flow)
        for distance in PROPAGATION_STEPS_PX:
            for candidate in _extrapolate_neighbors(flow, gradients, distance):
                _keep_lower_cost(flow, min_cost, as_input(candidate), self.cost(candidate))
        return flow


@kernel
def _keep_lower_cost(
    flow: np.ndarray, min_cost: np.ndarray, candidate: np.ndarray, cost: np.ndarray
) -> None:
    """Update `flow` and `min_cost` in place wherever the candidate's `cost` is lower."""
    for y in range(cost.shape[0]):
        for x in range(cost.shape[1]):
            if cost[y, x] < min_cost[y, x]:
                min_cost[y, x] = cost[y, x]
                flow[y, x, 0] = candidate[y, x, 0]
                flow[y, x, 1] = candidate[y, x, 1]


def _differentiate_flow(flow: np.ndarray) -> list[np.ndarray]:
    """Return the derivatives (h, w, 2) of a flow along x and y, without its motion boundaries."""
    height, width = flow.shape[:2]
    size = -(-width // GRADIENT_CELL_PX), -(-height // GRADIENT_CELL_PX)
    cells = cv2.resize(flow, size, interpolation=cv2.INTER_AREA)
    taps = np.array([[0, -1, 1]], np.float32) / GRADIENT_CELL_PX
    differences = (
        cv2.filter2D(cells, -1, along, borderType=cv2.BORDER_REPLICATE) for along in (taps, taps.T)
    )
    # A motion boundary affects at most two of five differences, so the median rejects it.
    return [cv2.resize(median_filter_flow(values, 5), (width, height)) for values in differences]


def _extrapolate_neighbors(
    flow: np.ndarray, gradients: Sequence[np.ndarray], distance: int
) -> Iterator[np.ndarray]:
    """Yield four candidate flows, from the neighbors `distance` pixels left, right, up and down.

    Each neighbor's flow is extrapolated along its gradient, because flow varies across a rotating
    or scaling surface.
    """
    flow = flow.copy()
    for (dx, dy), gradient in zip(((1, 0), (0, 1)), gradients, strict=True):
        for step in (-distance, distance):
            candidate = np.empty_like(flow)
            rows = (values.reshape(len(flow), -1) for values in (flow, gradient, candidate))
            _extrapolate(dx * step, dy * step, *rows)
            yield candidate


@fma_kernel
def _extrapolate(
    dx: int, dy: int, flow: np.ndarray, gradient: np.ndarray, result: np.ndarray
) -> None:
    """Extend a flow (h, 2 w) from `(x + dx, y + dy)` to `(x, y)`, replicating the border."""
    height, length = flow.shape
    step = np.float32(dx + dy)
    before = min(max(-2 * dx, 0), length - 2)
    after = min(max(2 * dx, 0), length - 2)
    for y in range(height):
        row = min(max(y + dy, 0), height - 1)
        for k in range(length - before - after):
            i = np.uint64(k + after)
            result[y, np.uint64(k + before)] = flow[row, i] - step * gradient[row, i]
        for k in range(before):
            result[y, k] = result[y, before + k % 2]
        for k in range(length - after, length):
            result[y, k] = result[y, k - 2]
