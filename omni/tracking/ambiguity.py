"""Measure how far the possible motions of a query in a plain area differ, for the error model.

The images show only the motion of the *marks*, which are the long tracks on corners of the
background's texture. The nearest one in each direction is a possible motion of the query.

- If most of these rest, so does the camera. Rest is then certain, but following a shadow is not.
  Before a resting background, a mark that sways belongs to an object, and counts as resting. Such
  an object may have most of the marks, but the resting ones then surround it.
- Otherwise, the result covers each of them, and the affine motion of all marks. In a pan, these
  agree. If the camera travels, they differ by their depths, of which the query may have any.
- Rest is what flow reports where it sees nothing. A track that has moved far has seen something, so
  the result only has to reach the most similar mark.
- Outside all marks, a floor or a wall along the direction of travel is nearer than any of them.

On a plain part of an object, the other possible motion is that of the object's mask.

Shapes: N queries, S sectors, L marks, F frames. Positions are in processing pixels. `_PX` constants
apply at a 256 px short side.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache, partial

import cv2
import numpy as np
import torch
from torch import Tensor

from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.sources import Trait, has_trait
from omni.field.windows import Windows
from omni.geometry.coords import length, locate_pixels, tolerance_scale
from omni.geometry.labels import dilate_square
from omni.geometry.records import ArrayRecord
from omni.runtime.threads import chunk_slices, locked_cache
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.common_motion import CommonMotion
from omni.tracking.extrapolation import (
    MAX_RESTING_PX,
    Extrapolation,
    TextureSupport,
)
from omni.tracking.interface import Origins, TrackEstimate

__all__ = ["AmbiguityCheck"]

NUM_SECTORS = 8
"""Number of directions in which a query has a mark. One passing object cannot fill most of them."""

MAX_RELATIVE_ERROR = 0.5
"""Ambiguity of a motion that no mark confirms, as a fraction of its displacement."""

MARK_SPACING_PX = 8
"""Spacing to which the marks are thinned out, and their least distance from an object."""

MIN_STRAIGHTNESS = 0.75
"""Displacement of a straight path, relative to its length. A person who sways has far less."""

EXCUSED_FRACTION = 0.5
"""Part of a track's own displacement by which it may differ from a mark without any doubt."""

CACHED_CENTROID_FRAMES = 1024
"""Number of frames whose objects' centroids are kept, which is more than a window has."""

BATCH_QUERIES = 1024
"""Number of queries that are compared with all marks at once."""


@dataclass
class _Marks(ArrayRecord):
    """The `LongTracks.ids` (L,) of the marks of one frame, and their positions (L, 2) in it."""

    ids: np.ndarray
    xy: np.ndarray


class AmbiguityCheck:
    """Compares the tracks of queries in plain areas with those of the marks around them.

    Args:
        store: The preprocessed video.
        texture_support: Parts of each frame in which motion can be measured.
        windows: Frames of each window.
        read_long_tracks: Returns the long tracks in the frames of a window, from a cache.
    """

    def __init__(
        self,
        store: Store,
        texture_support: TextureSupport,
        windows: Windows,
        read_long_tracks: Callable[[range], LongTracks],
    ):
        self._size = store.size
        self._get_centroids = lru_cache(CACHED_CENTROID_FRAMES)(partial(_measure_centroids, store))
        self._read_long_tracks = read_long_tracks
        find_marks = partial(_find_marks, store, texture_support, windows, read_long_tracks)
        self._get_marks = locked_cache(find_marks, texture_support.num_cached_frames)

    def measure(
        self,
        origins: Origins,
        extrapolation: Extrapolation,
        span: range,
        frames: np.ndarray,
        tracks: TrackEstimate,
    ) -> Tensor:
        """Return the distance (N, F) between the motions which the images cannot tell apart.

        Args:
            origins: Where the tracks start.
            extrapolation: How far they are from texture.
            span: Frames of the window that they have reached.
            frames: (F,) frames of the tracks.
            tracks: Refined tracks.
        """
        starts = origins.frame.cpu().numpy()
        points = origins.xy.cpu().numpy()
        xy = tracks.xy.cpu().numpy()
        plainness = extrapolation.plainness.cpu().numpy()
        labels = extrapolation.label.cpu().numpy()
        spin_sigma = extrapolation.spin_sigma.cpu().numpy()

        ambiguity = np.zeros(xy.shape[:2], np.float32)
        shows_shadows = extrapolation.shows_shadows.cpu().numpy()
        background_plainness = np.maximum(plainness * (labels == 0), shows_shadows)
        for t, rows in _group_by_frame(starts, (background_plainness > 0) | (spin_sigma > 0)):
            marks = self._get_marks(t)
            spread = self._compare_with_marks(marks, points[rows], span, frames, xy[rows])
            by_spin = np.minimum(spread, spin_sigma[rows, None])
            ambiguity[rows] = np.maximum(by_spin, background_plainness[rows, None] * spread)
        for t, rows in _group_by_frame(starts, (plainness > 0) & (labels > 0)):
            spread = self._compare_with_masks(t, labels[rows], points[rows], frames, xy[rows])
            ambiguity[rows] = np.maximum(ambiguity[rows], plainness[rows, None] * spread)
        # The paths of marks diverge once they pass the camera.
        return torch.from_numpy(ambiguity.clip(max=min(self._size))).to(tracks.sigma)

    def _compare_with_masks(
        self, t: int, labels: np.ndarray, points: np.ndarray, frames: np.ndarray, xy: np.ndarray
    ) -> np.ndarray:
        """Return the ambiguity (N, F) of tracks (N, F, 2) from (N, 2) on objects (N,) at t."""
        centroids = np.stack([self._get_centroids(frame)[labels] for frame in frames.tolist()], 1)
        carried = centroids + (points - self._get_centroids(t)[labels])[:, None]
        return np.nan_to_num(length(xy - carried))

    def _compare_with_marks(
        self, marks: _Marks, points: np.ndarray, span: range, frames: np.ndarray, xy: np.ndarray
    ) -> np.ndarray:
        """Return the ambiguity (N, F) of tracks (N, F, 2) from (N, 2) in the frame of marks."""
        displacement = length(xy - points[:, None])
        ambiguity = MAX_RELATIVE_ERROR * displacement
        if not len(marks):
            return ambiguity

        tracks = self._read_long_tracks(span)
        index, lasts = tracks.find_rows(marks.ids)
        has_ended = ~lasts
        paths = tracks.xy.numpy()[index]
        scale = tolerance_scale(self._size)
        # A long track ends once it has long been out of view, so the camera has moved on.
        moves = has_ended | (length(paths - marks.xy[:, None]).max(1) > MAX_RESTING_PX * scale)
        if _has_resting_background(marks.xy, moves):
            # The camera is fixed, unless it travels straight before a distant scene.
            moves &= has_ended | _is_straight(paths)

        nearest = _find_nearest_by_sector(points, marks.xy)
        exists = nearest >= 0
        rows = np.flatnonzero(2 * (moves[nearest] & exists).sum(1) >= exists.sum(1))
        if not len(rows):
            return ambiguity
        if has_ended.all():
            return np.full_like(ambiguity, min(self._size))

        paths = paths[:, frames - span.start]
        affine = CommonMotion.fit(marks.xy[~has_ended], paths[~has_ended], scale)
        own_offset = xy[rows] - affine.move(points[rows])
        mark_offset = (paths - affine.move(marks.xy)) * ~has_ended[:, None, None]

        largest = length(own_offset)
        smallest = np.full_like(largest, np.inf)
        for mark, is_present in zip(nearest[rows].T, exists[rows].T, strict=True):
            difference = length(own_offset - mark_offset[mark])
            np.maximum(largest, difference, out=largest, where=is_present[:, None])
            np.minimum(smallest, difference, out=smallest, where=is_present[:, None])

        among_marks = np.maximum(smallest, largest - EXCUSED_FRACTION * displacement[rows])
        ambiguity[rows] = among_marks + affine.estimate_unseen_parallax(points[rows])
        return ambiguity


def _group_by_frame(starts: np.ndarray, mask: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
    """Yield each frame with the rows of the queries in a mask (N,) that start (N,) there."""
    for t in np.unique(starts[mask]).tolist():
        yield t, np.flatnonzero(mask & (starts == t))


def _measure_centroids(store: Store, t: int) -> np.ndarray:
    """Return the centroid (x, y) of each possible label in a frame, or NaN if it is absent."""
    assert store.tracked_labels is not None
    labels = store.tracked_labels[t]
    centroids = np.full((UNKNOWN_LABEL, 2), np.nan, np.float32)
    for label in np.flatnonzero(np.bincount(labels.ravel())[1:UNKNOWN_LABEL]) + 1:
        moments = cv2.moments((labels == label).view(np.uint8))
        centroids[label] = np.array([moments["m10"], moments["m01"]]) / moments["m00"] + 0.5
    return centroids


def _find_marks(
    store: Store,
    texture_support: TextureSupport,
    windows: Windows,
    read_long_tracks: Callable[[range], LongTracks],
    t: int,
) -> _Marks:
    """Return the marks of a frame."""
    span = windows.spans[windows.find(np.array([t]))[0]]
    tracks = read_long_tracks(span).select_frames(np.array([t - span.start]))
    xy = tracks.xy.numpy()[:, 0]
    pixels = locate_pixels(xy, store.size)
    is_mark = tracks.is_confident.numpy()[:, 0] & texture_support.get_corners(t)[pixels]
    is_mark &= ~has_trait(tracks.source.numpy()[:, 0], Trait.ASSUMED)

    spacing = MARK_SPACING_PX * tolerance_scale(store.size)
    if store.tracked_labels is not None:
        on_objects = ~np.isin(store.tracked_labels[t], (0, UNKNOWN_LABEL))
        on_background = is_mark & ~dilate_square(on_objects, round(spacing))[pixels]
        # If all texture is on objects, nothing shows whether they move or the camera does.
        if on_background.sum() >= NUM_SECTORS:
            is_mark = on_background

    rows = np.flatnonzero(is_mark)
    _, one_per_cell = np.unique(xy[rows] // spacing, axis=0, return_index=True)
    return _Marks(tracks.ids.numpy(), xy).subset(rows[one_per_cell])


def _has_resting_background(xy: np.ndarray, moves: np.ndarray) -> bool:
    """Return whether most marks (L, 2) rest, or lie among those that do, given a mask (L,)."""
    if (~moves).sum() < NUM_SECTORS:  # so few may be stuck, and surround the others by chance
        return bool(moves.mean() < 0.5)
    hull = cv2.convexHull(xy[~moves])
    is_outside = [cv2.pointPolygonTest(hull, point, False) < 0 for point in xy[moves].tolist()]
    return sum(is_outside) < len(xy) / 2


def _is_straight(paths: np.ndarray) -> np.ndarray:
    """Return which (L,) paths (L, T, 2) lead steadily in one direction."""
    path_length = length(np.diff(paths, axis=1)).sum(1)
    return length(paths[:, -1] - paths[:, 0]) > MIN_STRAIGHTNESS * path_length


def _find_nearest_by_sector(points: np.ndarray, marks: np.ndarray) -> np.ndarray:
    """Return the row (N, S) of the nearest mark (L, 2) in each sector of points (N, 2), or -1."""
    nearest = np.empty((len(points), NUM_SECTORS), int)
    for batch in chunk_slices(len(points), BATCH_QUERIES):
        dx = marks[:, 0] - points[batch, :1]
        dy = marks[:, 1] - points[batch, 1:]
        squared_distance = dx * dx + dy * dy
        turns = np.arctan2(dy, dx) / (2 * np.pi)
        sectors = np.rint(NUM_SECTORS * turns).astype(np.int8) % NUM_SECTORS
        for sector in range(NUM_SECTORS):
            is_inside = sectors == sector
            found = np.where(is_inside, squared_distance, np.inf).argmin(1)
            nearest[batch, sector] = np.where(is_inside.any(1), found, -1)
    return nearest
