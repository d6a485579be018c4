"""Track points all over a video, and compare the visible positions with the frames.

A point that is not visible proves nothing: it may be covered, have turned away, or be lost. Only a
position that the tracker takes for visible can be shown to be wrong, by its appearance.

Shapes: N points, T frames.
"""

from dataclasses import dataclass

import cv2
import numpy as np
from scipy.ndimage import binary_erosion

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import length, pixel_centers, tolerance_scale
from omni.geometry.labels import dilate_square
from omni.io.tracks.api import Tracks
from omni.storage.effort import Need
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.details import detect_details
from omni.tracking.visibility.rules import VisibilityRules

__all__ = [
    "MOVING_LABEL",
    "Probes",
    "judge_tracks",
    "measure_areas",
    "place_probes",
    "place_small_object_probes",
]

MOVING_LABEL = UNKNOWN_LABEL + 1
"""Label of all that moves against the scene, but has no mask because flow can track it."""

NUM_OBJECT_POINTS = 64
"""Number of points that start together on an object."""

NUM_BACKGROUND_POINTS = 128
"""Number of points that start together on the background, which includes objects without a mask."""

NUM_BACKGROUND_FRAMES = 3
"""Number of frames in which they start on the background, besides the first of each shot, because a
pan carries them out of view."""

NUM_SMALL_OBJECTS = 16
"""Number of the most distinct small objects of a frame that get a point."""

MASK_MARGIN_PX = 2
"""Margin along the outline of a mask in which no point starts, because it may miss the object."""

MASK_TOLERANCE_PX = 4
"""Distance from the masks within which a point is on an object, at a 256 px short side."""

MIN_COLOR_CHANGE = 20
"""Change, in gray levels, that contradicts a point off the masks, which may be wrong too."""

FLOW_GAPS = 1, 4, 16
"""Frames from the query at which a position is compared with the one that the flow gives."""

MIN_FLOW_DISTANCE_PX = 3.0
"""Distance beyond which these are two different positions, at a 256 px short side."""

MIN_ERROR_RATIO = 2.0
"""Factor by which the flow's position must match the query better than the track's position."""

MIN_ERROR_EXCESS = 3.0
"""Gray levels by which the track's error must also exceed that multiple of the flow's error."""


@dataclass(frozen=True)
class Probes:
    """Tracks with the evidence against them.

    Attributes:
        tracks: The tracks in every frame.
        labels: (N,) object on which each starts, `MOVING_LABEL`, or 0 for the background.
        claimed: (N, T) positions that the tracker took for visible, without the queries. This
            includes those that were then hidden because of their appearance.
        contradicted: (N, T) those among them whose appearance contradicts the query.
    """

    tracks: Tracks
    labels: np.ndarray
    claimed: np.ndarray
    contradicted: np.ndarray

    @property
    def starts(self) -> np.ndarray:
        """(N,) frames of the queries."""
        return np.rint(self.tracks.query_points[:, 0]).astype(int)


def place_probes(store: Store, usable: np.ndarray, grid: np.ndarray) -> np.ndarray:
    """Return queries (N, 3) on each object and the background, in the `usable` frames (T,).

    An object gets them where half of its usual area is first seen. They are taken from the
    queries (G, 3) of a `grid`, whose tracks may exist already, wherever it has enough of them.
    """
    areas = measure_areas(store) * usable[:, None]
    parts = [np.empty((0, 3), np.float32)]
    areas[:, 0] += areas[:, UNKNOWN_LABEL]
    areas[:, UNKNOWN_LABEL] = 0
    for label in np.flatnonzero(areas.any(0)).tolist():
        area = areas[:, label]
        frames = np.flatnonzero(area >= np.median(area[area > 0]) / 2)
        firsts = np.unique(store.shots[frames], return_index=True)[1]
        spread = len(frames) * np.arange(NUM_BACKGROUND_FRAMES) // NUM_BACKGROUND_FRAMES
        for t in frames[[0] if label else np.union1d(firsts, spread)].tolist():
            parts.append(_spread_queries(store, label, t, grid))
    return np.concatenate(parts)


def place_small_object_probes(video: OriginalFrames, usable: np.ndarray) -> np.ndarray:
    """Return queries (N, 3) on markers and the like, which scattered points would miss."""
    parts = [np.empty((0, 3), np.float32)]
    for frames in filter(len, np.array_split(np.flatnonzero(usable), NUM_BACKGROUND_FRAMES)):
        t = int(frames[0])
        details = detect_details(video, t)
        count = sum(map(bool, details.silhouettes[:NUM_SMALL_OBJECTS]))
        parts.append(video.region.make_queries(t, details.xy[:count]))
    return np.concatenate(parts)


def judge_tracks(tracks: Tracks, rules: VisibilityRules, mismatched: np.ndarray | bool) -> Probes:
    """Compare tracks that cover every frame with the video, whichever tracker made them.

    `mismatched` (N, T) marks the positions that the original frames have already contradicted.
    """
    store = rules.scene.store
    queries = tracks.query_points
    times = tracks.timeline.times
    starts = np.rint(queries[:, 0]).astype(int)
    visible = tracks.visible & (times != starts[:, None])
    contradicted = (tracks.lost & rules.scene.are_connected(starts, times)) | (mismatched & visible)
    contradicted |= rules.find_contradicted(queries, times, tracks.tracks, visible)

    locate = rules.scene.flow_graph.locate_pixels
    origins = store.region.query_positions(queries)
    labels = np.zeros(len(queries), int)
    patches = np.zeros((len(queries), 9, 3), np.float32)
    for t in np.unique(starts).tolist():
        rows = starts == t
        labels[rows] = _load_known_labels(store, t)[locate(origins[rows])]
        patches[rows] = _sample_patches(store.frames[t], origins[rows])
        # On a static surface, the flow finds the shadow that has moved on, and not the point.
        rows &= store.read_static_surfaces(t)[locate(origins)] == 0
        contradicted[rows] |= _find_better_matches(
            rules.scene, t, tracks.subset(rows), patches[rows]
        )

    side = 2 * round(MASK_TOLERANCE_PX * tolerance_scale(store.size)) + 1
    kernel = np.ones((side, side), np.uint8)
    for t in store.span:
        shown = _load_masks(store, t)  # `MOVING_LABEL` is too rough to contradict a point
        for label in set(labels[visible[:, t]].tolist()) - {0}:
            if label in shown:  # or else segmentation has lost the object
                rows = np.flatnonzero(visible[:, t] & (labels == label))
                xy = store.region.to_processing(tracks.tracks[rows, t])
                near = cv2.dilate((shown != 0).view(np.uint8), kernel)[locate(xy)]
                difference = _sample_patches(store.frames[t], xy) - patches[rows]
                change = np.abs(difference.mean(1)).max(1)
                contradicted[rows, t] |= (near == 0) & (change > MIN_COLOR_CHANGE)
        store.release()
    return Probes(tracks, labels, visible | contradicted, contradicted)


def _find_better_matches(
    scene: SceneAnalysis, start: int, tracks: Tracks, patches: np.ndarray
) -> np.ndarray:
    """Return the visible positions (N, T) of tracks whose patch is clearly somewhere else.

    This reveals a point that stays behind on a surface of similar colors. It counts as wrong from
    such a frame on, until the flow confirms it again.
    """
    store = scene.store
    graph = scene.flow_graph
    scale = tolerance_scale(scene.store.size)
    xy = store.region.to_processing(tracks.tracks)
    wrong = np.zeros_like(tracks.visible)
    for t, step in ((start + k * gap, k) for k in (-1, 1) for gap in FLOW_GAPS):
        if t in store.span:
            moved, cycle_error = graph.follow(start, t, xy[:, start])
            track_error = np.abs(_sample_patches(store.frames[t], xy[:, t]) - patches).mean((1, 2))
            flow_error = np.abs(_sample_patches(store.frames[t], moved) - patches).mean((1, 2))
            apart = length(moved - xy[:, t]) > MIN_FLOW_DISTANCE_PX * scale
            better = track_error > MIN_ERROR_RATIO * flow_error + MIN_ERROR_EXCESS
            decided = tracks.visible[:, t] & (cycle_error < scale) & (better | ~apart)
            wrong[decided, t::step] = apart[decided, None]
    return wrong & tracks.visible


def measure_areas(store: Store) -> np.ndarray:
    """Count the pixels (T, 257) of each label in each frame."""
    areas = np.zeros((store.num_frames, MOVING_LABEL + 1), int)
    for t in store.span:
        areas[t] = np.bincount(_load_labels(store, t).ravel(), minlength=MOVING_LABEL + 1)
        store.release()
    return areas


def _spread_queries(store: Store, label: int, t: int, grid: np.ndarray) -> np.ndarray:
    """Return queries (N, 3) on an object or on the background of a frame."""
    mask = _load_known_labels(store, t) == label
    interior = binary_erosion(mask, iterations=MASK_MARGIN_PX)
    xy = pixel_centers(store.size)[interior if interior.any() else mask]
    count = min(NUM_OBJECT_POINTS if label else NUM_BACKGROUND_POINTS, len(xy))
    queries = grid[grid[:, 0] == t]
    x, y = store.region.query_positions(queries).clip(0, np.subtract(store.size[::-1], 1)).T
    queries = queries[interior[y.astype(int), x.astype(int)]]
    if len(queries) < count:
        queries = store.region.make_queries(t, xy)
    return np.random.default_rng(t).choice(queries, count, replace=False)


def _sample_patches(frame: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the colors (N, 9, 3) of the 3 x 3 pixels around positions (N, 2)."""
    return sample_colors(frame, xy, pixel_centers((3, 3)).reshape(-1, 2) - 1.5).astype(np.float32)


def _load_masks(store: Store, t: int) -> np.ndarray:
    """Return the tracked labels (h, w) of a frame, which are 0 in a run without any."""
    masks = store.tracked_labels
    return np.zeros(store.size, np.uint8) if masks is None else masks[t]


def _load_known_labels(store: Store, t: int) -> np.ndarray:
    labels = _load_labels(store, t)
    return labels * (labels != UNKNOWN_LABEL)


def _load_labels(store: Store, t: int) -> np.ndarray:
    """Return the int16 labels (h, w) of a frame: those of its masks, and `MOVING_LABEL`."""
    labels = _load_masks(store, t).astype(np.int16)
    if store.has_effort_map:
        radius = round(MASK_TOLERANCE_PX * tolerance_scale(store.size))
        is_apart = ~dilate_square(labels % UNKNOWN_LABEL > 0, radius)
        moving = store.read_needs(t, Need.MOVING) & is_apart
        if store.tracked_labels is not None:  # beside its mask, such a subject only drags flow
            moving &= ~store.read_needs(t, Need.UNSTABLE)
        labels[moving] = MOVING_LABEL
    return labels
