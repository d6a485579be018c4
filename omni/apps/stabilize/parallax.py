"""Measure how the static scene deviates from the camera's homography, for filling borders.

A near object that slowly leaves the frame is copied from many frames. Unless each is shifted by the
object's parallax, it comes out sheared (Matsushita et al., Full-Frame Video Stabilization with
Motion Inpainting, 2006).
"""

from collections.abc import Callable
from functools import lru_cache

import cv2
import numpy as np

from omni.apps.shared.inpainting.spatial import spread
from omni.correspondences import FlowGraph
from omni.geometry.coords import inside, length, pixel_centers, remap_image
from omni.geometry.region import Region

__all__ = ["Parallax"]

NODES_PER_SIDE = 32
"""Number of points along the short side of the frame at which the flow is compared."""

FLOW_NOISE_PX = 0.15
"""Deviation in processing pixels that is taken for an error of the flow, which must not add up."""

REACH_FRACTION = 0.12
"""Distance beyond the frame at which its parallax has faded to 1/e, per short side."""

CACHED_PAIRS = 1000
"""Number of pairs of frames whose parallax is kept."""


class Parallax:
    """The motion of the background that the homographies `camera` (T, 3, 3) leave unexplained.

    Args:
        flow_graph: Stored flows.
        region: Part of the video that the flows cover.
        camera: Matrices that align the background, in pixels of the video.
        background: Returns the (H, W) bool mask of a frame's static pixels.
    """

    def __init__(
        self,
        flow_graph: FlowGraph,
        region: Region,
        camera: np.ndarray,
        background: Callable[[int], np.ndarray],
    ):
        self._flow_graph = flow_graph
        self._region = region
        self._camera = camera
        self._background = background
        self._spacing = max(1, min(region.video) // NODES_PER_SIDE)
        self._get_field = lru_cache(CACHED_PAIRS)(self._measure)

    def sample(self, source: int, target: int, xy: np.ndarray) -> np.ndarray:
        """Return the shift in frame `target` of positions (A, B, 2) in or around frame `source`."""
        size = self._region.video
        outside = length(xy - xy.clip(0, np.array(size[::-1], np.float32)))
        shift = remap_image(self._get_field(source, target), xy / self._spacing)
        return shift * np.exp(-outside / (REACH_FRACTION * min(size)))[..., None]

    def _measure(self, source: int, target: int) -> np.ndarray:
        """Return the shifts on a coarse grid, interpolated where the flow does not show them."""
        region = self._region
        grid = pixel_centers(region.video, self._spacing)
        start = region.to_processing(grid)
        end, confidence = self._flow_graph.compose(source, target, start.reshape(-1, 2))
        end = end.reshape(grid.shape)
        static = remap_image(self._background(source).view(np.uint8), grid, 0, cv2.INTER_NEAREST)
        known = inside(start, region.size) & inside(end, region.size) & (static > 0)
        matrix = np.linalg.solve(self._camera[target], self._camera[source])
        shift = region.to_original(end) - cv2.perspectiveTransform(grid, matrix)
        shift = spread(shift.astype(np.float32), known * confidence.reshape(known.shape) ** 4, 1)
        noise = FLOW_NOISE_PX / region.scale
        return shift * (1 - np.exp(-((length(shift) / noise) ** 2)))[..., None]
