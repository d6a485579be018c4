"""Keep each point on its object: a position that is clearly off it cannot show the point.

- Masks are wrong at outlines, so another object's label counts only where it holds all around a
  position, and the query's own label all around the query.
- Far from its object, a point is off it on the background too. Its color can excuse that, because
  an automatic mask may miss a whole leg, and any mask may include its surroundings at its outline.
  If the color suits the object too, as on a thin limb before a similar wall, a given mask decides.
- A point of a static surface is covered wherever an object is.

Shapes: N points, T frames, M requested frames. Positions are in processing pixels. `_PX` constants
apply at a 256 px short side.
"""

import numpy as np

from omni.correspondences.colors import estimate_noise, sample_query_patches
from omni.correspondences.interface import FrameQueries
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import locate_pixels, tolerance_scale
from omni.geometry.labels import dilate_square
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["check_membership", "find_on_other_label", "find_on_other_object", "look_up_objects"]

MASK_ERROR_PX = 2.0
"""Distance along each axis by which the outline of a mask can be wrong."""

MAX_MISSED_PX = 8.0
"""Distance along each axis beyond a mask at which a position is clearly off its object."""

MAX_MISSED_PART_ERROR = 2.0
"""Change of color, in noise levels, up to which a position may be on a part that a mask misses."""

MAX_SURROUNDINGS_ERROR = 0.5
"""That change for a point of the surroundings that a mask has included at its outline."""

_NEIGHBORHOOD = np.array([(x, y) for x in (-1, 0, 1) for y in (-1, 0, 1) if x or y])


def check_membership(
    store: Store, queries: FrameQueries, frames: np.ndarray, xy: np.ndarray, source: np.ndarray
) -> np.ndarray:
    """Return an (N, M) mask of the positions that the labels put off their object or surface.

    Args:
        store: The preprocessed video, which must have `tracked_labels`.
        queries: Starts of the tracks.
        frames: (M,) frames of the positions.
        xy: (N, M, 2) positions.
        source: (N, M) their sources.
    """
    labels = store.tracked_labels
    assert labels is not None
    reached = labels[frames, *locate_pixels(xy, store.size)]
    is_off = has_trait(source, Trait.STATIONARY) & (reached != 0) & (reached != UNKNOWN_LABEL)
    is_off |= find_on_other_object(labels, queries, frames, xy)

    own = labels[queries.frames, *locate_pixels(queries.xy, store.size)]
    has_left = ~np.isin(own, (0, UNKNOWN_LABEL))[:, None] & (reached != own[:, None]) & ~is_off
    for column in np.flatnonzero(has_left.any(0)):
        rows = np.flatnonzero(has_left[:, column])
        t = int(frames[column])
        rows = rows[_find_far(labels[t], own[rows], xy[rows, column])]
        if len(rows):
            is_off[rows, column] = _doubt_colors(store, queries.subset(rows), t, xy[rows, column])
    return is_off


def _find_far(labels: np.ndarray, own: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return which positions (N, 2) are far from their objects (N,) among labels (h, w)."""
    pixels = locate_pixels(xy, labels.shape)
    radius = round(MAX_MISSED_PX * tolerance_scale(labels.shape))
    is_near = np.zeros(len(xy), bool)
    for label in np.unique(own).tolist():
        near_object = dilate_square((labels == label) | (labels == UNKNOWN_LABEL), radius)
        is_near |= near_object[pixels] & (own == label)
    return ~is_near


def _doubt_colors(store: Store, queries: FrameQueries, t: int, xy: np.ndarray) -> np.ndarray:
    """Return which positions (N, 2) in a frame lack the color that could excuse their label."""
    labels = store.tracked_labels
    assert labels is not None
    image = store.frames[t]
    center = np.zeros((1, 2), np.float32)
    change = sample_colors(image, xy, center) - sample_query_patches(store.frames, queries, center)
    noise = 255 * estimate_noise(image)
    error = np.abs(change).mean((1, 2)) / noise

    is_automatic = store.masks is None or UNKNOWN_LABEL in store.masks[t]
    may_be_missed = is_automatic & (labels[t][locate_pixels(xy, store.size)] == 0)
    starts_at_outline = look_up_objects(labels, queries.frames, queries.xy) == 0
    may_be_included = starts_at_outline & (error <= MAX_SURROUNDINGS_ERROR)
    if not is_automatic:
        may_be_included &= _compare_with_object(store, queries) > MAX_SURROUNDINGS_ERROR * noise
    return ~(may_be_included | (may_be_missed & (error <= MAX_MISSED_PART_ERROR)))


def _compare_with_object(store: Store, queries: FrameQueries) -> np.ndarray:
    """Return by how many gray levels (N,) queries differ from their object's mean color nearby."""
    labels = store.tracked_labels
    assert labels is not None
    steps = np.array([MASK_ERROR_PX, MAX_MISSED_PX / 2, MAX_MISSED_PX])
    offsets = np.vstack([(0, 0), *np.multiply.outer(steps, _NEIGHBORHOOD)])
    xy = queries.xy[:, None] + offsets * tolerance_scale(store.size)
    pixels = queries.frames[:, None], *locate_pixels(xy, store.size)
    colors = store.frames[pixels].astype(np.float32)
    is_own = labels[pixels] == labels[pixels][:, :1]
    mean = (colors * is_own[..., None]).sum(1) / is_own.sum(1, keepdims=True)
    return np.abs(colors[:, 0] - mean).mean(1)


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


def find_on_other_label(
    labels: np.ndarray, queries: FrameQueries, frames: np.ndarray, xy: np.ndarray
) -> np.ndarray:
    """Return an (N, M) mask of the positions that lack their query's label, which may be 0.

    This is only a hint, because masks miss parts, and objects get their labels late. The arguments
    are those of `find_on_other_object`.
    """
    size = labels.shape[1:]
    own = np.asarray(labels[queries.frames, *locate_pixels(queries.xy, size)])[:, None]
    differs = np.broadcast_to(own != UNKNOWN_LABEL, xy.shape[:2])
    for offset in np.vstack([(0, 0), _NEIGHBORHOOD]) * MASK_ERROR_PX * tolerance_scale(size):
        reached = labels[frames, *locate_pixels(xy + offset, size)]
        differs = differs & (reached != own) & (reached != UNKNOWN_LABEL)
    return differs
