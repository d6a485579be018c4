"""Align frames by optical flow, for what the field renders badly or does not cover.

Source: Xu et al., Deep Flow-Guided Video Inpainting, 2019, with interpolation instead of a network.
"""

from collections.abc import Iterator, Sequence

import cv2
import numpy as np

from omni.apps.shared.inpainting.footage import CACHED_FRAMES, Footage, Hole, HoleAlignment
from omni.apps.shared.inpainting.spatial import spread
from omni.geometry.coords import inside, length, pixel_centers, remap_image
from omni.geometry.labels import dilate
from omni.runtime.threads import locked_cache

__all__ = ["FlowAligner"]

FLOW_SPACING_CELLS = 2
"""Spacing of the completed flow."""

FLOW_MARGIN_CELLS = 3
"""Distance from the mask within which the stored flow tends to follow the object."""

MAX_CYCLE_ERROR_CELLS = 2.0
"""Forward-backward error at which a point counts as occluded."""

PLANE_SPACING_CELLS = 10
"""Spacing of the points to which a homography is fitted."""

PLANE_TOLERANCE_CELLS = 1.5
"""Distance within which a point moves with a homography."""

MIN_PLANE_POINTS = 12
"""Number of points that must agree on a homography."""


class FlowAligner:
    """Aligns the frames of a masked video by the stored flows of its unmasked parts.

    Attributes:
        get_plane: Function of two frames; see `_fit_plane`.
    """

    def __init__(self, footage: Footage):
        self.footage = footage
        self._grid = pixel_centers(footage.size, FLOW_SPACING_CELLS)
        self._get_flow = locked_cache(self._complete_flow, 2 * CACHED_FRAMES)
        self._get_static = locked_cache(self._find_static, CACHED_FRAMES)
        self.get_plane = locked_cache(self._fit_plane, CACHED_FRAMES)

    def align_by_chain(self, hole: Hole, sources: Sequence[int]) -> Iterator[HoleAlignment]:
        """Follow the completed flow to frames on one side of a hole's frame, nearest first."""
        t = hole.t
        xy = hole.grid
        visible = np.ones_like(hole.cells)
        for source in sources:
            while t != source:
                s = t + (1 if source > t else -1)
                if not (self.footage.graph.has_pair(t, s) and (visible & hole.cells).any()):
                    return
                motion = remap_image(self._get_flow(t, s), xy / FLOW_SPACING_CELLS)
                xy = xy + motion
                cycle = motion + remap_image(self._get_flow(s, t), xy / FLOW_SPACING_CELLS)
                t = s
                visible = visible & (length(cycle) < MAX_CYCLE_ERROR_CELLS)
            yield HoleAlignment(source, xy, visible, True)

    def align_by_plane(self, hole: Hole, sources: Sequence[int]) -> Iterator[HoleAlignment]:
        """Follow the dominant motion, which reaches any frame of the shot without much drift."""
        for s in sources:
            if (homography := self.get_plane(hole.t, s)) is not None:
                xy = cv2.perspectiveTransform(hole.grid, homography)
                static = remap_image(self._get_static(s), xy / FLOW_SPACING_CELLS) > 0
                yield HoleAlignment(s, xy, static, True)

    def _track(self, t: int, s: int, grid: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions of a grid (R, C, 2) in frame `s`, and their confidence (R, C)."""
        footage = self.footage
        xy, confidence = footage.compose(t, s, grid)
        start = footage.region.to_processing(grid * footage.cell_px)
        confidence *= inside(start, footage.region.size)
        for frame, points in ((t, grid), (s, xy)):
            near = dilate(footage.get_masked(frame), FLOW_MARGIN_CELLS)
            confidence *= remap_image(near.view(np.uint8), points) == 0
        return xy, confidence

    def _complete_flow(self, t: int, s: int) -> np.ndarray:
        """Return the flow between adjacent frames, interpolated where either is masked."""
        xy, confidence = self._track(t, s, self._grid)
        return spread(xy - self._grid, confidence**4)

    def _fit_plane(self, t: int, s: int) -> np.ndarray | None:
        """Fit a homography (3, 3) from frame `t` to frame `s`, or return None."""
        spacing = (
            PLANE_SPACING_CELLS * min(self.footage.region.extent) / min(self.footage.region.video)
        )
        grid = pixel_centers(self.footage.size, max(2, round(spacing)))
        xy, confidence = self._track(t, s, grid)
        valid = (confidence > 0.5) & inside(xy, self.footage.size)
        if valid.sum() < MIN_PLANE_POINTS:
            return None
        homography, inliers = cv2.findHomography(
            grid[valid], xy[valid], cv2.RANSAC, PLANE_TOLERANCE_CELLS, maxIters=200
        )
        return homography if homography is not None and inliers.sum() >= MIN_PLANE_POINTS else None

    def _find_static(self, t: int) -> np.ndarray:
        """Return a uint8 mask of the points of the flow grid that follow the dominant motion."""
        static = np.ones(self._grid.shape[:2], bool)
        for s in (t - 1, t + 1):
            if self.footage.graph.has_pair(t, s) and (plane := self.get_plane(t, s)) is not None:
                expected = cv2.perspectiveTransform(self._grid, plane) - self._grid
                static &= length(self._get_flow(t, s) - expected) < PLANE_TOLERANCE_CELLS
        return static.view(np.uint8)
