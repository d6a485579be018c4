"""Keep each point on its object: a position on another object cannot show it.

Masks are wrong at outlines and on thin parts, so a label counts only where it also holds all around
a position. A point that starts near an outline, or on no object, is therefore never rejected.

Shapes: N points, T frames, M requested frames. Positions are in processing pixels.
"""

import numpy as np

from omni.correspondences.interface import FrameQueries
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import locate_pixels, tolerance_scale
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["check_membership", "find_on_other_object", "look_up_objects"]

MASK_ERROR_PX = 2.0
"""Distance along each axis by which the outline of a mask can be wrong, at a 256 px short side."""

_NEIGHBORHOOD = np.array([(x, y) for x in (-1, 0, 1) for y in (-1, 0, 1) if x or y])


def check_membership(
    labels: np.ndarray,
    queries: FrameQueries,
    frames: np.ndarray,
    xy: np.ndarray,
    source: np.ndarray,
) -> np.ndarray:
    """Return an (N, M) mask of the positions that the labels put off their object or surface.

    Args:
        labels: (T, h, w) uint8 object labels.
        queries: Starts of the tracks.
        frames: (M,) frames of the positions.
        xy: (N, M, 2) positions.
        source: (N, M) their sources.
    """
    is_covered = has_trait(source, Trait.STATIONARY)
    rows, columns = is_covered.nonzero()
    reached = labels[frames[columns], *locate_pixels(xy[rows, columns], labels.shape[1:])]
    is_covered[rows, columns] = ~np.isin(reached, (0, UNKNOWN_LABEL))
    return is_covered | find_on_other_object(labels, queries, frames, xy)


def look_up_objects(labels: np.ndarray, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the objects (N,) that surely show at points (N, 2) in frames (N,), and 0 elsewhere.

    >>> labels = np.zeros((1, 8, 16), np.uint8)
    >>> labels[..., :8] = 3
    >>> look_up_objects(labels, np.zeros(2, int), np.array([[2.5, 4.5], [7.5, 4.5]])).tolist()
    [3, 0]
    """
    size = labels.shape[1:]
    found = np.asarray(labels[frames, *locate_pixels(xy, size)])
    is_sure = found != UNKNOWN_LABEL
    for offset in _NEIGHBORHOOD * MASK_ERROR_PX * tolerance_scale(size):
        is_sure &= labels[frames, *locate_pixels(xy + offset, size)] == found
    return found * is_sure


def find_on_other_object(
    labels: np.ndarray, queries: FrameQueries, frames: np.ndarray, xy: np.ndarray
) -> np.ndarray:
    """Return an (N, M) mask of the positions that surely lie on another object than their query.

    Args:
        labels: (T, h, w) uint8 object labels.
        queries: Starts of the tracks.
        frames: (M,) frames of the positions.
        xy: (N, M, 2) positions.
    """
    own = look_up_objects(labels, queries.frames, queries.xy)
    on_object = own > 0
    reached = labels[frames, *locate_pixels(xy[on_object], labels.shape[1:])]
    differs = np.zeros(xy.shape[:2], bool)
    differs[on_object] = reached != own[on_object, None]

    rows, columns = differs.nonzero()
    differs[rows, columns] = look_up_objects(labels, frames[columns], xy[rows, columns]) > 0
    return differs
