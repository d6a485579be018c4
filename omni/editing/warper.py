"""Dense backward warping between any two frames.

The initial estimate comes from the fitted field. Chained flows replace it if the run has no field,
and wherever the field renders the video badly. Where the estimate loses an object, the flow
of the object's cutout replaces it. It is then refined by `MotionConsensus` and by manual
corrections.

Shapes: H x W is the original size, h x w the processing size, N the number of pixels. Positions are
in processing pixels unless stated otherwise.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache, partial

import cv2
import numpy as np

from omni.editing.consensus import Anchors, MotionConsensus, log_odds
from omni.field.motion import WELL_RENDERED_ERROR
from omni.geometry.coords import inside, length, pixel_centers, remap_image, rescale
from omni.tracking.objects import assign_objects
from omni.tracking.predictor import TrackPredictor

__all__ = ["Warp", "Warper"]

GRID_STEP_PX = 4
"""Spacing of the first tracking pass. A second pass tracks every pixel near boundaries."""

MOTION_BOUNDARY_PX = 1.0
"""Motion difference between neighbors that indicates a motion boundary."""

LOGIT_SIGMA_PX = 1.0
"""Gaussian sigma with which the visibility logits are smoothed."""

PRIOR_LOGIT = 1.0
"""Bias added to the visibility logits when there are no anchors."""

MIN_VISIBLE_AREA_PX = 64
"""Smaller visible components are treated as occluded."""

COVERAGE_MARGIN = 0.2
"""Coverage within this distance of 0 or 1 saturates."""

OCCLUDED_LOGIT = -1.0
"""Visibility logit below which motion boundaries are not refined."""

CONSENSUS_CACHE_SIZE = 16
"""Number of cached frame pairs. Each thread reuses a pair several times per warp."""

MIN_LOGIT = -8.0
"""Visibility logit of pixels that are not tracked or are known to be occluded."""


@dataclass(frozen=True)
class Warp:
    """Mapping from each pixel of a target frame to a source frame.

    Attributes:
        xy: (H, W, 2) float32 positions (x, y) in the source frame, in original pixels.
        coverage: (H, W) float32 visibility of each pixel in the source frame, in [0, 1].
    """

    xy: np.ndarray
    coverage: np.ndarray

    def sample(self, image: np.ndarray) -> np.ndarray:
        """Resample a source image into the target frame, ignoring occlusion.

        Args:
            image: (H, W) or (H, W, C) image; uint8, uint16 or float32. Its border is replicated.
        """
        return remap_image(image, self.xy)


class Warper:
    """Dense correspondences between any two frames of a run.

    Args:
        predictor: Track predictor of the run, with or without a motion field.
        anchors: Dense tracks from key frames. Each warp is refined with the tracks that start
            closest to its source frame.
    """

    def __init__(self, predictor: TrackPredictor, anchors: Sequence[Anchors] = ()):
        self.predictor, self.anchors = predictor, anchors
        self.num_frames, self._pinned = predictor.num_frames, predictor.control_points()
        self._consensus = lru_cache(CONSENSUS_CACHE_SIZE)(
            partial(_build_consensus, predictor, anchors)
        )

    def warp(self, target: int, source: int, where: np.ndarray | None = None) -> Warp:
        """Locate each pixel of the target frame in the source frame.

        Args:
            target: Index of the target frame.
            source: Index of the source frame.
            where: (H, W) bool mask of the target pixels to compute. Defaults to all pixels.
        """
        size, region = self.predictor.size, self.predictor.region
        requested = (
            np.ones(size, bool) if where is None else _downsample_mask(region.crop(where), size)
        )
        grid, track = pixel_centers(size, GRID_STEP_PX), partial(self._track_grid, target, source)
        selected = _downsample_mask(requested, grid.shape[:2])
        motion, logits = (_upsample(values, size) for values in track(grid, selected))
        needs_refinement = (
            _find_motion_boundaries(motion) & (logits > OCCLUDED_LOGIT) | _find_outline(logits > 0)
        ) & requested
        finer = track(pixel_centers(size), needs_refinement)
        motion[needs_refinement] = finer[0][needs_refinement]
        logits[needs_refinement] = finer[1][needs_refinement]
        # Remove speckles and soften the occlusion boundaries.
        logits = cv2.medianBlur(logits, 5)
        logits[_find_small_components(logits > 0)] = OCCLUDED_LOGIT
        logits = cv2.GaussianBlur(logits, (0, 0), LOGIT_SIGMA_PX)
        logits = region.paste(cv2.resize(logits, region.extent[::-1]), MIN_LOGIT)
        displacement = rescale(_upsample(motion, region.extent), size, region.extent)
        xy = pixel_centers(region.video) + region.paste(displacement)
        coverage = inside(xy, region.video) / (1 + np.exp(-4 * logits))
        return Warp(xy, np.clip((coverage - COVERAGE_MARGIN) / (1 - 2 * COVERAGE_MARGIN), 0, 1))

    def _track_grid(
        self, target: int, source: int, grid: np.ndarray, where: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the motion (R, C, 2) and visibility logits (R, C) of an (R, C, 2) target grid.

        Points outside the mask `where` get zero motion and `MIN_LOGIT`.
        """
        motion = np.zeros(grid.shape, np.float32)
        logits = np.full(grid.shape[:2], MIN_LOGIT, np.float32)
        points = grid[where]
        if not len(points):
            return motion, logits
        source_xy, visibility = self._predict_initial(points, target, source)
        if self.anchors:
            source_xy, point_logits = self._consensus(target, source).correct(
                points, source_xy, visibility
            )
        else:
            point_logits = PRIOR_LOGIT + log_odds(visibility)
        source_xy, pin_weight = self._pinned.correct(target, source, points, source_xy)
        point_logits = (1 - np.abs(pin_weight)) * point_logits - MIN_LOGIT * pin_weight
        motion[where], logits[where] = source_xy - points, point_logits
        return motion, logits

    def _predict_initial(
        self, points: np.ndarray, target: int, source: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Predict source positions (N, 2) and visibility (N,) before any refinement."""
        xy, visibility = self._predict_whole_frame(points, target, source)
        frames = np.full(len(points), target)
        for tracker, rows in assign_objects(self.predictor.objects, frames, points):
            xy[rows], visibility[rows] = tracker.refine_pair(
                target, source, points[rows], xy[rows], visibility[rows]
            )
        return xy, visibility

    def _predict_whole_frame(
        self, points: np.ndarray, target: int, source: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Predict source positions (N, 2) and visibility (N,) with the field or chained flows."""
        field, graph = self.predictor.field, self.predictor.flow_graph
        if field is None:
            return graph.compose(target, source, points)
        region = self.predictor.region
        tracks = field.track(region.make_queries(target, points), [source])
        xy, visibility = region.to_processing(tracks.xy[:, 0]), tracks.visibility[:, 0]
        rejected = tracks.error[:, 0] >= WELL_RENDERED_ERROR
        xy[rejected], visibility[rejected] = graph.compose(target, source, points[rejected])
        return xy, visibility


def _build_consensus(
    predictor: TrackPredictor, anchors: Sequence[Anchors], target: int, source: int
) -> MotionConsensus:
    """Build the consensus of a frame pair from the anchors closest to the source frame."""
    nearest = min(anchors, key=lambda candidate: abs(candidate.frame - source))
    return MotionConsensus(predictor, nearest, target, source)


def _find_motion_boundaries(motion: np.ndarray) -> np.ndarray:
    """Return an (h, w) mask of the discontinuities of an (h, w, 2) motion field."""
    kernel = np.ones((3, 3), np.uint8)
    return length(cv2.dilate(motion, kernel) - cv2.erode(motion, kernel)) > MOTION_BOUNDARY_PX


def _find_outline(mask: np.ndarray) -> np.ndarray:
    """Return a band around the outline of an (h, w) mask, one grid step wide."""
    kernel = np.ones((2 * (GRID_STEP_PX // 2) + 1,) * 2, np.uint8)
    values = mask.astype(np.uint8)
    return cv2.dilate(values, kernel) != cv2.erode(values, kernel)


def _find_small_components(mask: np.ndarray) -> np.ndarray:
    """Mark the components of an (h, w) mask that are smaller than `MIN_VISIBLE_AREA_PX`."""
    _, components, stats, _ = cv2.connectedComponentsWithStats(mask.astype(np.uint8))
    small = stats[:, cv2.CC_STAT_AREA] < MIN_VISIBLE_AREA_PX
    small[0] = False
    return small[components]


def _upsample(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Upsample logits or motion bilinearly, using nearest neighbors at motion boundaries."""
    smooth = cv2.resize(values, size[::-1], interpolation=cv2.INTER_LINEAR)
    if values.ndim == 2:
        return smooth
    nearest = cv2.resize(values, size[::-1], interpolation=cv2.INTER_NEAREST)
    boundaries = cv2.resize(
        _find_motion_boundaries(values).astype(np.uint8),
        size[::-1],
        interpolation=cv2.INTER_NEAREST,
    )
    return np.where(boundaries[..., None] > 0, nearest, smooth)


def _downsample_mask(mask: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Downsample a mask to `size` (h, w) and dilate it by two pixels."""
    small = cv2.resize(mask.astype(np.float32), size[::-1], interpolation=cv2.INTER_AREA) > 0
    return cv2.dilate(small.astype(np.uint8), np.ones((5, 5), np.uint8)) > 0
