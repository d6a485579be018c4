"""Where each pixel of a target frame lies in a source frame.

The field, or without one the composed flows, answers for any pixel. Tracks that pass by in both
frames correct it, and so do the flows, which are better on what turns: see `consensus`.

Letters: H x W the size of the original video, h x w the processing size, N pixels. Positions are
processing pixels unless stated otherwise.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache, partial

import cv2
import numpy as np

from omni.editing.consensus import MotionConsensus, log_odds
from omni.geometry.coords import inside, length, pixel_centers, rescale
from omni.tracking.anchors import Anchors
from omni.tracking.predictor import TrackPredictor

__all__ = ["Warp", "Warper"]

GRID_STEP_PX = 4
"""Distance of the pixels that are followed first; where motion changes from one to the next, those
between them are followed as well."""

SEARCH_GRID_FACTOR = 2
"""Steps between the pixels by which a part of a frame is found in another one."""

MOTION_BOUNDARY_PX = 1.0
"""Difference of the motions of neighbours from which there is a border between them, pixels."""

LOGIT_SIGMA_PX = 1.0
"""Standard deviation over which the log-odds of being seen are averaged, pixels."""

PRIOR_LOGIT = 1.0
"""Log-odds that a pixel is seen, added to those of an estimate that nothing corrects."""

MIN_VISIBLE_AREA_PX = 64
"""Pixels that a separate part of what is seen has at least."""

COVERAGE_MARGIN = 0.2
"""Coverage that counts as none, and its distance from what counts as full."""

OCCLUDED_LOGIT = -1.0
"""Log-odds below which a pixel is certainly not seen, and its motion need not be exact."""

CONSENSUS_CACHE_SIZE = 16
"""Pairs of frames whose consensus is kept: a warp asks for it more than once, on each thread."""

MIN_LOGIT = -8.0
"""Log-odds of pixels that are not followed, or hidden for sure."""


@dataclass(frozen=True)
class Warp:
    """The pixels of a target frame in a source frame.

    Attributes:
        xy: (H, W, 2) float32 positions x, y in the source, raster pixels of the original video.
        coverage: (H, W) float32 in [0, 1], how much of each pixel the source shows.
    """

    xy: np.ndarray
    coverage: np.ndarray

    def sample(self, picture: np.ndarray) -> np.ndarray:
        """What a picture of the source shows at each pixel of the target, seen there or not.

        Args:
            picture: (H, W) or (H, W, C), uint8, uint16 or float32; beyond its border it goes on.
        """
        x, y = np.moveaxis(self.xy - np.float32(0.5), -1, 0)
        return cv2.remap(picture, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)


class Warper:
    """Warps between any two frames of a run.

    Args:
        predictor: of a run, with its field; without one, of its flows alone.
        anchors: of some frames; those nearest to the source of a warp correct the field.
    """

    def __init__(self, predictor: TrackPredictor, anchors: Sequence[Anchors] = ()):
        self.predictor, self.anchors = predictor, anchors
        self.num_frames, self._pinned = predictor.num_frames, predictor.control_points()
        self._consensus = lru_cache(CONSENSUS_CACHE_SIZE)(
            partial(_build_consensus, predictor, anchors)
        )

    def warp(self, target: int, source: int, where: np.ndarray | None = None) -> Warp:
        """Where each pixel of a frame lies in another one.

        Args:
            target: the frame whose pixels they are, counted from 0.
            source: the other one.
            where: (H, W) bool, the pixels that matter, which saves time; None: all.
        """
        size, region = self.predictor.size, self.predictor.region
        wanted = (
            np.ones(size, bool) if where is None else _downsample_mask(region.crop(where), size)
        )
        grid, follow = pixel_centers(size, GRID_STEP_PX), partial(self._follow, target, source)
        some = _downsample_mask(wanted, grid.shape[:2])
        motion, odds = (_upsample(values, size) for values in follow(grid, some))
        between = (
            _find_motion_boundaries(motion) & (odds > OCCLUDED_LOGIT) | _find_outline(odds > 0)
        ) & wanted
        finer = follow(pixel_centers(size), between)
        motion[between], odds[between] = finer[0][between], finer[1][between]
        # Without speckles, and with soft borders.
        odds = cv2.medianBlur(odds, 5)
        odds[_find_small_components(odds > 0)] = OCCLUDED_LOGIT
        odds = cv2.GaussianBlur(odds, (0, 0), LOGIT_SIGMA_PX)
        odds = region.paste(cv2.resize(odds, region.extent[::-1]), MIN_LOGIT)
        moved = rescale(_upsample(motion, region.extent), size, region.extent)
        xy = pixel_centers(region.video) + region.paste(moved)
        coverage = inside(xy, region.video) / (1 + np.exp(-4 * odds))
        return Warp(xy, np.clip((coverage - COVERAGE_MARGIN) / (1 - 2 * COVERAGE_MARGIN), 0, 1))

    def sample_correspondences(
        self, target: int, source: int, where: np.ndarray, count: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Some pixels of a frame that another one shows, and where.

        Args:
            target: frame, counted from 0.
            source: the other one.
            where: (H, W) bool, the pixels that may be taken.
            count: about as many are followed, evenly spaced.

        Returns:
            positions (n, 2) in both, x, y in pixels of the original video.
        """
        size, region = self.predictor.size, self.predictor.region
        grid = pixel_centers(size, max(1, round(np.sqrt(size[0] * size[1] / count))))
        x, y = region.to_original(grid).astype(int).reshape(-1, 2).T
        some = where[y, x].reshape(grid.shape[:2])
        here = grid[some]
        there, visibility = self._estimated(here, target, source)
        shown = visibility > 0.5
        return region.to_original(here[shown]), region.to_original(there[shown])

    def find_target_region(self, target: int, source: int, where: np.ndarray) -> np.ndarray:
        """(H, W) bool, the pixels of a frame that may lie in a part (H, W) of another one."""
        size, region = self.predictor.size, self.predictor.region
        grid = pixel_centers(size, SEARCH_GRID_FACTOR * GRID_STEP_PX)
        xy = grid + self._follow(target, source, grid, np.ones(grid.shape[:2], bool))[0]
        part = _downsample_mask(region.crop(where), size).astype(np.uint8)
        near = cv2.dilate(part, np.ones((4 * SEARCH_GRID_FACTOR * GRID_STEP_PX + 1,) * 2, np.uint8))
        x, y = np.moveaxis(xy - np.float32(0.5), -1, 0)
        found = cv2.remap(near, x, y, cv2.INTER_NEAREST, borderValue=0)
        found = cv2.dilate(found, np.ones((3, 3), np.uint8))
        found = cv2.resize(found, region.extent[::-1], interpolation=cv2.INTER_NEAREST)
        return region.paste(found) > 0

    def _follow(
        self, target: int, source: int, grid: np.ndarray, where: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Motion (r, c, 2) of pixels (r, c, 2) from the target to the source, and the log-odds
        (r, c) that they are seen there; nothing is known of those not `where` (r, c).
        """
        motion = np.zeros(grid.shape, np.float32)
        odds = np.full(grid.shape[:2], MIN_LOGIT, np.float32)
        points = grid[where]
        if not len(points):
            return motion, odds
        there, visibility = self._estimated(points, target, source)
        if self.anchors:
            there, found = self._consensus(target, source).correct(points, there, visibility)
        else:
            found = PRIOR_LOGIT + log_odds(visibility)
        there, known = self._pinned.correct(target, source, points, there)
        found = (1 - np.abs(known)) * found - MIN_LOGIT * known
        motion[where], odds[where] = there - points, found
        return motion, odds

    def _estimated(
        self, points: np.ndarray, target: int, source: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Positions (N, 2) in the source by field or flows, and the probability to be seen."""
        predictor = self.predictor
        if predictor.field_predictor is None:
            return predictor.flow_graph.compose(target, source, points)
        found = predictor.field_predictor.predict(
            predictor.region.make_queries(target, points), np.array([source])
        )
        return found.xy[:, 0], found.visibility[:, 0]


def _build_consensus(
    predictor: TrackPredictor, anchors: Sequence[Anchors], target: int, source: int
) -> MotionConsensus:
    """That of two frames, by the anchors nearest to the source."""
    nearest = min(anchors, key=lambda each: abs(each.frame - source))
    return MotionConsensus(predictor, nearest, target, source)


def _find_motion_boundaries(motion: np.ndarray) -> np.ndarray:
    """(h, w) bool, where the motion (h, w, 2) of a pixel and of its neighbours differs."""
    box = np.ones((3, 3), np.uint8)
    return length(cv2.dilate(motion, box) - cv2.erode(motion, box)) > MOTION_BOUNDARY_PX


def _find_outline(mask: np.ndarray) -> np.ndarray:
    """(h, w) bool, the pixels around the outlines of a mask, which STEP may have misplaced."""
    box = np.ones((2 * (GRID_STEP_PX // 2) + 1,) * 2, np.uint8)
    values = mask.astype(np.uint8)
    return cv2.dilate(values, box) != cv2.erode(values, box)


def _find_small_components(mask: np.ndarray) -> np.ndarray:
    """(h, w) bool, the separate parts of a mask that are too small to be seen so."""
    _, parts, found, _ = cv2.connectedComponentsWithStats(mask.astype(np.uint8))
    small = found[:, cv2.CC_STAT_AREA] < MIN_VISIBLE_AREA_PX
    small[0] = False
    return small[parts]


def _upsample(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Values of a grid of pixels at every pixel; motion is not mixed across its borders."""
    smooth = cv2.resize(values, size[::-1], interpolation=cv2.INTER_LINEAR)
    if values.ndim == 2:
        return smooth
    nearest = cv2.resize(values, size[::-1], interpolation=cv2.INTER_NEAREST)
    apart = cv2.resize(
        _find_motion_boundaries(values).astype(np.uint8),
        size[::-1],
        interpolation=cv2.INTER_NEAREST,
    )
    return np.where(apart[..., None] > 0, nearest, smooth)


def _downsample_mask(mask: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A mask at a smaller size, and a little larger than it is."""
    small = cv2.resize(mask.astype(np.float32), size[::-1], interpolation=cv2.INTER_AREA) > 0
    return cv2.dilate(small.astype(np.uint8), np.ones((5, 5), np.uint8)) > 0
