"""Keep a lost point with its object, instead of letting it fly across the frame.

A hidden position is only a guess, and often continues the motion of the background. If the point's
object is in view and far from there, the better guess is the same place within that object's mask.

A position stays if it is certain, as that of a rigid object behind an occluder is. It also stays
near any object that touches its own, because the border between two labels can wander.

Shapes: N queries, F frames. Positions are in processing pixels.
"""

import math
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import cv2
import numpy as np
import torch

from omni.geometry.coords import inside, length, locate_pixels
from omni.geometry.labels import dilate_square, touches_border
from omni.runtime.threads import locked_cache
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.interface import Origins, TrackEstimate

__all__ = ["StrayReturn"]

STRAY_DISTANCES = 0.5, 1.0
"""Distances from an object, in its radii, between which a position turns into its place there."""

MAX_DISTANCE_SIGMAS = 4.0
"""Distance from its object, in sigmas, beyond which a position is known not to be on it."""

MIN_AREA_FRACTION = 0.25
"""Area of a mask, relative to that at the query, below which it is only a piece of its object."""

CONTACT_PX = 2
"""Distance up to which two objects touch."""

CACHED_PIXELS = 2**23
"""Number of pixels whose distances are kept, at 4 bytes each."""


class _Shape(NamedTuple):
    """An object in one frame.

    Attributes:
        center: (2,) its centroid.
        radius: That of a disk of the same area.
        distance: (h, w) distance from it, and from the objects that it touches.
        is_cut: Whether it may continue outside the frame.
    """

    center: np.ndarray
    radius: float
    distance: np.ndarray
    is_cut: bool


class StrayReturn:
    """Moves the lost positions of a video with `tracked_labels` back to their objects."""

    def __init__(self, store: Store):
        assert store.tracked_labels is not None
        self._labels = store.tracked_labels
        self._size = store.size
        count = math.ceil(CACHED_PIXELS / math.prod(store.size))
        self._get_shape = locked_cache(partial(_measure_shape, self._labels), count)

    def apply(self, origins: Origins, frames: np.ndarray, tracks: TrackEstimate) -> TrackEstimate:
        """Return judged tracks in frames (F,) whose strays are with their objects, still hidden."""
        starts = origins.frame.cpu().numpy()
        points = origins.xy.cpu().numpy()
        labels = self._labels[starts, *locate_pixels(points, self._size)]
        is_hidden = ~tracks.visible.cpu().numpy() & ~np.isin(labels, (0, UNKNOWN_LABEL))[:, None]
        if not is_hidden.any():
            return tracks

        offsets = np.zeros_like(points)
        radii = np.zeros(len(points))
        for t, label in np.unique(np.c_[starts, labels][is_hidden.any(1)], axis=0).tolist():
            shape = self._get_shape(t, label)
            assert shape is not None  # it has the query
            rows = (starts == t) & (labels == label)
            offsets[rows] = (points[rows] - shape.center) / shape.radius
            radii[rows] = shape.radius

        xy = tracks.xy.cpu().numpy().copy()
        sigma = tracks.sigma.masked_fill(tracks.lost, math.inf)
        reach = MAX_DISTANCE_SIGMAS * sigma.cpu().numpy()
        for column, t in enumerate(frames.tolist()):
            for label in np.unique(labels[is_hidden[:, column]]).tolist():
                if (shape := self._get_shape(t, label)) is None:
                    continue
                is_whole = shape.radius**2 >= MIN_AREA_FRACTION * radii**2
                rows = is_hidden[:, column] & (labels == label) & is_whole
                positions = xy[rows, column]
                weight = self._weigh(shape, positions, reach[rows, column])
                places = shape.center + shape.radius * offsets[rows]
                xy[rows, column] += weight[:, None] * (places - positions)
        return replace(tracks, xy=torch.from_numpy(xy).to(tracks.xy))

    def _weigh(self, shape: _Shape, xy: np.ndarray, reach: np.ndarray) -> np.ndarray:
        """Return how far (N,), from 0 to 1, positions (N, 2) that can err by `reach` go back."""
        beyond = length(xy - xy.clip(0, self._size[::-1]))
        distance = shape.distance[locate_pixels(xy, self._size)] + beyond
        may_be_right = (distance > reach) | (shape.is_cut & ~inside(xy, self._size))
        return np.interp(distance / shape.radius, STRAY_DISTANCES, (0, 1)) * ~may_be_right


def _measure_shape(labels: np.ndarray, t: int, label: int) -> _Shape | None:
    """Describe an object in one frame of the labels (T, h, w), unless it is out of view."""
    mask = labels[t] == label
    moments = cv2.moments(mask.view(np.uint8))
    if not (area := moments["m00"]):
        return None
    center = np.array([moments["m10"], moments["m01"]]) / area + 0.5
    touched = np.unique(labels[t][dilate_square(mask, CONTACT_PX)])
    is_apart = ~np.isin(labels[t], touched[touched > 0])
    distance = cv2.distanceTransform(is_apart.view(np.uint8), cv2.DIST_L2, 3)
    return _Shape(center, math.sqrt(area / math.pi), distance, touches_border(mask))
