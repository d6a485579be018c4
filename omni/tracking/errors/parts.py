"""The parts of a frame that move against the scene, and the paths on which they carry a query.

A part is a mask, or a region of flow that has none. Its motion is that of the long tracks well
inside it, because those at an outline or on a thin limb may belong to either side. A query well
inside a part has no other answer than its own track. One at the rim of a mask may move with that
part, and any other may lie on a limb of each part nearby.

Shapes: N queries, K parts, L long tracks, F frames. Positions are in processing pixels. `_PX`
constants apply at a 256 px short side.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple, Self

import cv2
import numpy as np

from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import length, locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.labels import dilate_square, erode_square, label_components
from omni.geometry.subsampling import evenly_spaced_indices
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.common_motion import CommonMotion

__all__ = ["MovingParts"]

CELL_SIDE = 2
"""Side of the cells in which parts are mapped, in processing pixels."""

MIN_MOTION_PX = 1.5
"""Distance from the motion of the camera from which a region moves by itself."""

MARGIN_PX = 3
"""Distance from the outline within which flow mixes the motions of both sides."""

INTERIOR_PX = 6
"""Distance from the outline from which a query or a long track is well inside."""

REACH_RADII = 3.0
"""Length of the longest limb, relative to the radius of its part."""

MAX_DISTANCE_PX = 64
"""Its length at most."""

MAX_PARTS = 8
"""Number of the largest parts of a frame that are kept."""

MIN_TRACKS = 3
"""Number of long tracks that a part needs."""

MAX_TRACKS = 48
"""Number of long tracks that give the motion of a part."""

MIN_TRUST = 0.05
"""Weight that is added to the confidence of each of their positions."""


class _Part(NamedTuple):
    """One part.

    Attributes:
        ids: (L,) `LongTracks.ids` of its tracks.
        xy: (L, 2) their positions.
        reach: Length of its limbs.
        is_mask: Whether its outline is that of a mask, which is more precise than that of flow.
    """

    ids: np.ndarray
    xy: np.ndarray
    reach: float
    is_mask: bool


@dataclass(frozen=True)
class MovingParts:
    """The parts of one frame.

    Attributes:
        parts: The K parts.
        distances: (K, r, c) distance of each cell from their outlines, which is negative inside.
        scale: Result of `tolerance_scale`.
    """

    parts: list[_Part]
    distances: np.ndarray
    scale: float

    @classmethod
    def find(cls, scene: SceneAnalysis, t: int, other: int, tracks: LongTracks) -> Self:
        """Find the parts of frame `t` by its flow to another, given the long tracks in both."""
        scale = tolerance_scale(scene.store.size)
        labels = _label_parts(scene, t, other, max(1, round(MARGIN_PX * scale / CELL_SIDE)))
        xy, later = tracks.xy.numpy().swapaxes(0, 1)
        cells = locate_pixels(xy / CELL_SIDE, labels.shape)
        track_labels = labels[cells] * tracks.is_confident.numpy()[:, 0]
        # Where flow has only spread from a mover, the long tracks rest.
        rests = _measure_own_motion(scene, t, other, xy, later) < MIN_MOTION_PX * scale
        track_labels[rests & (track_labels > UNKNOWN_LABEL)] = 0

        areas = np.bincount(labels.ravel())
        counts = np.bincount(track_labels, minlength=len(areas))
        found = np.flatnonzero(counts[1:] >= MIN_TRACKS) + 1
        found = found[np.argsort(-areas[found], kind="stable")[:MAX_PARTS]]
        distances = np.empty((len(found), *labels.shape), np.float16)
        parts = []
        for label, distance in zip(found.tolist(), distances, strict=True):
            distance[:] = _measure_signed_distance(labels == label)
            rows = np.flatnonzero(track_labels == label)
            depths = -distance[cells][rows]
            rows = rows[depths >= min(INTERIOR_PX * scale, np.median(depths))]
            rows = rows[evenly_spaced_indices(len(rows), MAX_TRACKS)]
            radius = CELL_SIDE * math.sqrt(areas[label] / math.pi)
            reach = min(REACH_RADII * radius, MAX_DISTANCE_PX * scale)
            parts.append(_Part(tracks.ids.numpy()[rows], xy[rows], reach, label < UNKNOWN_LABEL))
        return cls(parts, distances, scale)

    def measure_outline_distance(self, points: np.ndarray) -> np.ndarray:
        """Return the least of the `distances` (N,) at points (N, 2), up to `MAX_DISTANCE_PX`."""
        return self._look_up(points).min(0, initial=MAX_DISTANCE_PX * self.scale)

    def measure_distance(
        self, points: np.ndarray, xy: np.ndarray, tracks: LongTracks, columns: np.ndarray
    ) -> np.ndarray:
        """Return how far (N, F) tracks are at most from where a part may carry their queries.

        Args:
            points: (N, 2) the queries, in the frame of the parts.
            xy: (N, F, 2) their tracks.
            tracks: The long tracks of the window that they have reached.
            columns: (F,) indices of the frames in that window.
        """
        largest = np.zeros(xy.shape[:2], np.float32)
        distances = self._look_up(points)
        is_interior = (distances < -INTERIOR_PX * self.scale).any(0)
        masks = [k for k, part in enumerate(self.parts) if part.is_mask]
        is_masked = (distances[masks] < 0).any(0)
        for part, distance in zip(self.parts, distances, strict=True):
            reach = np.where(
                is_masked, MARGIN_PX * self.scale if part.is_mask else -np.inf, part.reach
            )
            rows = np.flatnonzero((distance < reach) & ~is_interior)
            index, lasts = tracks.find_rows(part.ids)
            if len(rows) and lasts.any():
                cells = index[lasts, None], columns
                paths, trust = tracks.xy.numpy()[cells], tracks.confidence.numpy()[cells]
                motion = CommonMotion.fit(part.xy[lasts], paths, self.scale, trust + MIN_TRUST)
                offsets = xy[rows] - motion.move(points[rows])
                largest[rows] = np.maximum(largest[rows], length(offsets))
        return largest

    def _look_up(self, points: np.ndarray) -> np.ndarray:
        cells = locate_pixels(points / CELL_SIDE, self.distances.shape[1:])
        return self.distances[:, *cells].astype(np.float32)


def _measure_signed_distance(mask: np.ndarray) -> np.ndarray:
    """Return the distance (r, c) from the outline of some cells, in pixels and negative inside."""
    outside, inside = (
        cv2.distanceTransform(cells.view(np.uint8), cv2.DIST_L2, 3) for cells in (~mask, mask)
    )
    return CELL_SIDE * (outside - inside.clip(max=max(mask.shape)))


def _measure_own_motion(
    scene: SceneAnalysis, t: int, other: int, xy: np.ndarray, moved: np.ndarray
) -> np.ndarray:
    """Return how far (N,) points (N, 2) have moved to another frame, against the camera."""
    return length(moved - scene.camera.carry(xy, np.array([t]), np.array([other]))[:, 0])


def _label_parts(scene: SceneAnalysis, t: int, other: int, margin: int) -> np.ndarray:
    """Return the labels (r, c) of the parts, of which those without a mask are `margin` thick."""
    store = scene.store
    centers = pixel_centers(store.size, CELL_SIDE)
    xy = centers.reshape(-1, 2)
    moved, cycle_error = scene.flow_graph.follow(t, other, xy)
    limit = cycle_error + MIN_MOTION_PX * tolerance_scale(store.size)
    moves = (_measure_own_motion(scene, t, other, xy, moved) > limit).reshape(centers.shape[:2])

    masks = np.zeros(moves.shape, np.uint8)
    if store.tracked_labels is not None:
        masks = store.tracked_labels[t][locate_pixels(centers, store.size)]
        masks = masks * (masks != UNKNOWN_LABEL)
    moves = dilate_square(erode_square(moves & (masks == 0), margin), margin)
    _, regions = label_components(moves)
    return np.where(moves, UNKNOWN_LABEL + regions, masks)
