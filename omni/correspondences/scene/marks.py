"""The marks of a plain surface: the corners in its holes and along its rim, with their flow chains.

An outline says nothing along itself, so that of a road, a corridor or a horizon seems to rest. The
lane marks and the roadside do move. Some marks lie on other surfaces, so their cost is robust.

Shapes: N marks, T frames. Positions are in processing pixels. `_PX` constants apply at a 256 px
short side.
"""

from collections.abc import Mapping

import cv2
import numpy as np

from omni.correspondences.flow.chaining import STRICT, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.labels import dilate_square
from omni.preprocess.flow.texture import CORNER_SIDE, find_corner_pixels
from omni.storage.store import Store

__all__ = ["Marks", "find_marks"]

MAX_MARKS = 60
"""Number of marks in one frame."""

RIM_PX = 3
"""Distance from a surface within which a corner is taken to lie at about its depth."""

TOLERANCE_PX = 1.0
"""Error at which a resting mark costs half as much as an outlier."""

TOLERANCE_FRACTION = 0.1
"""Growth of that tolerance with the distance that the mark has moved."""


def find_marks(store: Store, masks: Mapping[int, np.ndarray]) -> FrameQueries:
    """Return the strongest corners in and around masks (h, w) by frame, but none on objects."""
    rim = max(1, round(RIM_PX * tolerance_scale(store.size)))
    found = {}
    for t, mask in masks.items():
        image = store.frames[t]
        allowed = dilate_square(mask, rim) & find_corner_pixels(image)
        if store.tracked_objects is not None:
            allowed &= ~dilate_square(store.tracked_objects[t] > 0, CORNER_SIDE)
        corners = cv2.goodFeaturesToTrack(
            cv2.cvtColor(image, cv2.COLOR_RGB2GRAY),
            MAX_MARKS,
            qualityLevel=1e-3,
            minDistance=CORNER_SIDE + 1,
            mask=allowed.view(np.uint8),
            blockSize=CORNER_SIDE,
        )
        found[t] = np.empty((0, 2)) if corners is None else corners.reshape(-1, 2) + 0.5
    return FrameQueries.from_frames(found)


class Marks:
    """The flow chains of some marks, which rate the paths (N, T, 2) that a model gives them.

    Args:
        graph: Flows of one shot.
        points: Result of `find_marks`, which is not empty.

    Attributes:
        points: The marks.
        xy: (N, T, 2) positions of their chains.
        is_strict: (N, T) mask of the reliable positions.
        sigma: (N, T) their standard deviations, in pixels at a 256 px short side.
    """

    def __init__(self, graph: FlowGraph, points: FrameQueries):
        scale = tolerance_scale(graph.size)
        chains = chain_flows(graph, points.frames, points.xy)
        self.points = points
        self.xy = chains.xy.swapaxes(0, 1)
        self.is_strict = chains.level.T == STRICT
        self.sigma = chains.sigma.T / scale

        travel = length(self.xy - points.xy[:, None])
        self._tolerance = TOLERANCE_PX * scale + TOLERANCE_FRACTION * travel
        # Each mark counts alike, because the near ones, which say most, soon leave the frame.
        is_compared = self.is_strict & (np.arange(graph.num_frames) != points.frames[:, None])
        self._weight = is_compared / is_compared.sum(1, keepdims=True).clip(1)

    def measure_residuals(self, paths: np.ndarray) -> np.ndarray:
        """Return residuals (N, T), whose squares sum to a cost of at most 1 for each mark."""
        errors = length(paths - self.xy)
        return np.sqrt(self._weight) * errors / np.hypot(errors, self._tolerance)

    def rate(self, paths: np.ndarray) -> float:
        """Return the mean cost of the marks, which is about the fraction of outliers."""
        return float(np.square(self.measure_residuals(paths)).sum() / max(1, self._weight.sum()))
