"""The points that can measure the motion of a plain surface: those of its outline, and its corners.

A point of the outline must stay on the outline, along which it is free to slide. A corner must
follow its flow chain. Some landmarks belong to occluders or to shadows, so all costs are robust.

Shapes: L landmarks, T frames, M compared frames. Positions are in processing pixels. `_PX`
constants apply at a 256 px short side.
"""

import cv2
import numpy as np

from omni.correspondences.flow.chaining import STRICT, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.marks import Marks, find_marks
from omni.geometry.bilinear import sample_image
from omni.geometry.coords import inside, length, locate_pixels, tolerance_scale
from omni.geometry.labels import dilate_square, erode_square
from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.flow.texture import extract_texture, find_plain_pixels
from omni.preprocess.surfaces.outlines import Outline, trace_outline
from omni.preprocess.surfaces.trimming import sharpen_outline
from omni.storage.store import Store

__all__ = ["Landmarks"]

NUM_COMPARED_FRAMES = 9
"""Number of frames in which landmarks are compared. They start in every second one."""

MAX_OUTLINE_POINTS = 400
"""Number of landmarks on the outline in one frame."""

MAX_CORNERS = 20
"""Number of corners in one frame."""

OBJECT_MARGIN_PX = 5
"""Distance from a moving object within which an outline is that of the object."""

HULL_DISTANCE = 4
"""Distance from the convex hull, in pixels, within which an outline is convex."""

MIN_CONVEX_FRACTION = 0.3
"""Part of the outline that must be convex, for the rest to be ignored."""

MIN_MARKS = 20
"""Number of marks, in all frames together, from which they can place a plane."""

INLIER_PX = 1.5
"""Error at which a landmark costs half as much as an outlier. It is at least one pixel."""


class Landmarks:
    """The landmarks of one surface, which rate the paths (..., L, M, 2) that a model gives them.

    Args:
        store: Preprocessed frames of one shot.
        graph: Their flows.
        masks: (T, h, w) bool masks of the surface, which are not all empty.

    Attributes:
        points: The L landmarks, with the corners last.
        frames: (M,) frames in which they are compared by default.
        is_compared: (L, T) mask of the frames that can test each landmark.
        has_own_outline: Whether the outline is convex. Otherwise, it belongs to occluders.
        outline: The n landmarks on the outline in the frame that has the most.
        marks: The corners in and around the surface, or None if there are too few. Not all of them
            belong to it, so they decide only what the landmarks leave open.
    """

    def __init__(self, store: Store, graph: FlowGraph, masks: np.ndarray):
        self._size = store.size
        scale = tolerance_scale(store.size)
        self._inlier_radius = max(1, INLIER_PX * scale)
        shown = np.flatnonzero(masks.any((1, 2)))
        self.frames = shown[evenly_spaced_indices(len(shown), NUM_COMPARED_FRAMES)]
        sharp_masks = list(map(sharpen_outline, store.frames, masks, strict=True))
        self._distances = np.stack([_measure_signed_distance(mask) for mask in sharp_masks])

        outlines = {}
        corners = {}
        is_own = []
        for t in self.frames[::2].tolist():
            outline = _trace_without_objects(store, t, sharp_masks[t])
            is_convex = _find_convex(outline, sharp_masks[t])
            is_own.append(is_convex.sum() > MIN_CONVEX_FRACTION * len(outline))
            rows = np.flatnonzero(is_convex) if is_own[-1] else np.arange(len(outline))
            # A regular stride through the rows of pixels could skip one side of the surface.
            rows = np.random.default_rng(0).permutation(rows)[:MAX_OUTLINE_POINTS]
            outlines[t] = outline.subset(rows)
            corners[t] = _find_corners(store.frames[t], masks[t])
        self.has_own_outline = bool(np.mean(is_own) >= 0.5)
        self.outline = max(outlines.values(), key=len)
        self._images = store.frames

        points = find_marks(store, {t: masks[t] for t in outlines})
        # The rim of a sky has many corners, but all of them belong to occluders.
        num_own = len(points) if self.has_own_outline else _count_enclosed(points, masks)
        self.marks = Marks(graph, points) if num_own >= MIN_MARKS else None

        on_outline = FrameQueries.from_frames({t: part.xy for t, part in outlines.items()})
        on_corners = FrameQueries.from_frames(corners)
        self.points = FrameQueries.concatenate([on_outline, on_corners])
        self._num_on_outline = len(on_outline)

        pixels = locate_pixels(on_outline.xy, store.size)
        self._own_distance = self._distances[on_outline.frames, *pixels]

        self.is_compared = self.points.frames[:, None] != np.arange(len(masks))
        self.is_compared &= masks.any((1, 2))
        chains = chain_flows(graph, on_corners.frames, on_corners.xy)
        self._chains = chains.xy.swapaxes(0, 1)
        self.is_compared[len(on_outline) :] &= chains.level.T == STRICT

    def measure_residuals(self, paths: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Return residuals (..., L, M) of paths in frames (M,); 0 unless `is_compared`.

        Their squares are Geman-McClure costs, from 0 to 1.
        """
        outline_paths, corner_paths = np.split(paths, [self._num_on_outline], axis=-3)
        distances = [
            sample_image(self._distances[t], outline_paths[..., column, :]) - self._own_distance
            for column, t in enumerate(frames)
        ]
        corner_errors = length(corner_paths - self._chains[:, frames])
        errors = np.concatenate([np.stack(distances, -1), corner_errors], -2)
        return self.is_compared[:, frames] * errors / np.hypot(errors, self._inlier_radius)

    def measure_costs(self, paths: np.ndarray) -> np.ndarray:
        """Return the costs (..., L, M) of paths. Leaving the frame is neither right nor wrong."""
        costs = self.measure_residuals(paths, self.frames) ** 2
        return np.where(inside(paths, self._size), costs, self.is_compared[:, self.frames] / 2)

    def measure_edge_shifts(self) -> np.ndarray:
        """Return the subpixel distances (T, n) of the edges at `outline` from their medians."""
        positions = np.array([self.outline.locate_edges(image) for image in self._images])
        return positions - np.median(positions, axis=0)

    def rate(self, paths: np.ndarray) -> float:
        """Return the mean cost of paths (L, M, 2) within the frame, or 1 if none is compared."""
        is_rated = self.is_compared[:, self.frames] & inside(paths, self._size)
        return float(self.measure_costs(paths)[is_rated].mean()) if is_rated.any() else 1.0


def _trace_without_objects(store: Store, t: int, mask: np.ndarray) -> Outline:
    """Return the outline of a surface (h, w) in a frame, without that of the moving objects."""
    outline = trace_outline(store.frames[t], mask)
    if store.tracked_objects is None:
        return outline
    margin = round(OBJECT_MARGIN_PX * tolerance_scale(store.size))
    return outline.subset(~outline.look_up(dilate_square(store.tracked_objects[t] > 0, margin)))


def _count_enclosed(points: FrameQueries, masks: np.ndarray) -> int:
    """Count the points that masks (T, h, w) enclose, as a road does its lane marks."""
    size = masks.shape[1:]
    margin = round(OBJECT_MARGIN_PX * tolerance_scale(size))
    count = 0
    for t in np.unique(points.frames).tolist():
        enclosed = erode_square(dilate_square(masks[t], margin), 2 * margin)
        count += enclosed[locate_pixels(points.xy[points.frames == t], size)].sum()
    return count


def _find_convex(outline: Outline, mask: np.ndarray) -> np.ndarray:
    """Return the points (n,) on the convex hull of a mask. Occluders cut into it."""
    hull = np.zeros(mask.shape, np.uint8)
    if mask.any():
        cv2.fillConvexPoly(hull, cv2.convexHull(cv2.findNonZero(mask.view(np.uint8))), (1,))
    return ~outline.look_up(erode_square(hull > 0, HULL_DISTANCE))


def _measure_signed_distance(mask: np.ndarray) -> np.ndarray:
    """Return the distance (h, w) from the outline of a mask, which is negative within it."""
    to_mask = cv2.distanceTransform((~mask).view(np.uint8), cv2.DIST_L2, 5)
    to_rest = cv2.distanceTransform(mask.view(np.uint8), cv2.DIST_L2, 5)
    distance = np.where(mask, 0.5 - to_rest, to_mask - 0.5).clip(-max(mask.shape), max(mask.shape))
    return cv2.GaussianBlur(distance, (0, 0), 1)  # removes the steps of a slanted outline


def _find_corners(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return the strongest corners (n, 2) on the textured parts of a surface (h, w)."""
    texture = extract_texture(image)
    allowed = erode_square(mask, 4) & ~find_plain_pixels(texture)
    spacing = min(mask.shape) / 12
    found = cv2.goodFeaturesToTrack(texture, MAX_CORNERS, 0.1, spacing, mask=allowed.view(np.uint8))
    return found.reshape(-1, 2) + 0.5 if isinstance(found, np.ndarray) else np.empty((0, 2))
