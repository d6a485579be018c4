"""Estimate a pseudo-depth for every track, from its motion and from the occlusions between tracks.

Groups of tracks that move differently get separate depth bands, in the order that contradicts the
fewest occlusions. Within a band that is not planar, depth follows the parallax.

Shapes: T frames, N tracks, B bands, K depth knots. Positions are in pixels at a 256 px short side.
"""

from dataclasses import dataclass

import numpy as np
from scipy.ndimage import maximum_filter1d
from scipy.spatial import cKDTree

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.training.initialization.grouping import MotionGroup, group_tracks
from omni.geometry.coords import inside, pixel_centers, tolerance_scale

__all__ = ["PseudoDepth", "estimate_pseudo_depth"]

PLANAR_RESIDUAL_PX = 1.0
"""Deviation from a plane below which a group gets a single depth knot."""

PLANAR_OBJECT_RESIDUAL_PX = 0.3
"""The same for a segmented object. Its limbs are tracked briefly, so they add little deviation."""

OCCLUSION_COLOR_CHANGE = 15
"""Change of color, in gray levels, that confirms the occlusion of a track."""

MAX_OCCLUDED_FRAMES = 3
"""Number of frames for which the position of an occluded track is trusted."""

PX_PER_GRAY_LEVEL = 0.2
"""Weight of color against position in the search for the track that hides another."""

OBJECT_PRIOR = 0.02
"""Evidence that an object is in front of the scene, as occlusions per observation of the object."""


@dataclass(frozen=True)
class PseudoDepth:
    """Depth bands from front to back, and the depth of each track.

    Attributes:
        groups: Tracks of each of the B bands.
        knots: Depth knots of each band, which together count from 0 to K - 1.
        depth: (N,) depth of the tracks in knots.
        weight: (T, N) weight of each track position in [0, 1].
    """

    groups: list[MotionGroup]
    knots: list[range]
    depth: np.ndarray
    weight: np.ndarray


def estimate_pseudo_depth(
    tracks: LongTracks, frames: np.ndarray, objects: np.ndarray | None, config: Config
) -> PseudoDepth:
    """Group and order the tracks of a window.

    Args:
        tracks: At least one track.
        frames: (T, h, w, 3) uint8 frames.
        objects: (T, h, w) labels of the segmented objects, or None.
        config: Settings of the run.
    """
    size = frames.shape[1], frames.shape[2]
    pixels = tracks.xy.numpy().swapaxes(0, 1)
    scale = tolerance_scale(size)
    # Doubtful positions would blur the differences between the motions of the groups.
    precise = tracks.compute_weights(size) ** 4 * tracks.is_confident
    weight = np.ascontiguousarray(precise.numpy().T)
    column, row = np.moveaxis(pixels.clip(0, (size[1] - 1, size[0] - 1)).astype(int), -1, 0)
    index = (np.arange(len(frames))[:, None], row, column)
    labels = np.zeros(len(tracks.xy), int)
    if objects is not None:
        under = objects[index]
        present = np.unique(under)
        labels = present[np.argmax([(weight * (under == k)).sum(0) for k in present], 0)]
    xy = np.ascontiguousarray(pixels.mT / scale)
    groups = group_tracks(xy, weight, labels, config.model.bands, config.seed % 2**32)
    group = np.zeros(len(labels), int)
    parallax = np.zeros(len(labels))
    for k, item in enumerate(groups):
        group[item.members] = k
        parallax[item.members] = item.parallax
    hidden, front = _find_occlusions(xy, weight, frames[index], inside(pixels, size))
    areas = _estimate_areas(pixels, weight, group, size)
    depth = np.zeros(len(labels), np.float32)
    knots = list[range]()
    order = _order_groups(groups, group[hidden], group[front], areas, weight)
    for k in order:
        limit = PLANAR_OBJECT_RESIDUAL_PX if groups[k].label else PLANAR_RESIDUAL_PX
        planar = groups[k].residual < limit and len(groups) > 1
        start = knots[-1].stop if knots else 0
        members = groups[k].members
        knots.append(range(start, start + (1 if planar else config.model.band_knots)))
        within = (group[hidden] == k) & (group[front] == k)
        is_reversed = (parallax[hidden] - parallax[front])[within].sum() < 0
        relative = 1 - parallax[members] if is_reversed else parallax[members]
        depth[members] = start + relative * (len(knots[-1]) - 1)
    return PseudoDepth([groups[k] for k in order], knots, depth, weight)


def _find_occlusions(
    xy: np.ndarray, weight: np.ndarray, colors: np.ndarray, in_frame: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Pair each occluded track position with the nearest visible track that has the color there.

    Args:
        xy: (T, 2, N) positions.
        weight: (T, N) their weights, which are 0 where a track is occluded or unreliable.
        colors: (T, N, 3) uint8 colors of the frames at the positions.
        in_frame: (T, N) whether the positions are inside the frame.

    Returns:
        The indices of the hidden and of the hiding track, for each occlusion.
    """
    seen = weight > 0
    colors = colors.astype(np.float32)
    usual = np.average(colors, 0, np.broadcast_to(weight[..., None] + 1e-6, colors.shape))
    changed = np.abs(colors - usual).mean(-1) > OCCLUSION_COLOR_CHANGE
    recent = maximum_filter1d(seen, 2 * MAX_OCCLUDED_FRAMES + 1, 0)
    hidden = [np.zeros(0, int)]
    front = [np.zeros(0, int)]
    for t in np.flatnonzero(seen.any(1)):
        features = np.column_stack([xy[t].T, PX_PER_GRAY_LEVEL * colors[t]])
        visible = np.flatnonzero(seen[t])
        hidden.append(np.flatnonzero(~seen[t] & in_frame[t] & changed[t] & recent[t]))
        front.append(visible[cKDTree(features[visible]).query(features[hidden[-1]])[1]])
    return np.concatenate(hidden), np.concatenate(front)


def _estimate_areas(
    pixels: np.ndarray, weight: np.ndarray, group: np.ndarray, size: tuple[int, int]
) -> np.ndarray:
    """Estimate the relative area (B,) of the groups from the nearest track of each grid point."""
    areas = np.zeros(group.max() + 1)
    grid = pixel_centers(size, max(1, min(size) // 16))
    for xy, visible in zip(pixels, weight > 0, strict=True):
        if visible.any():
            np.add.at(areas, group[visible][cKDTree(xy[visible]).query(grid)[1]], 1)
    return areas


def _order_groups(
    groups: list[MotionGroup],
    hidden: np.ndarray,
    front: np.ndarray,
    areas: np.ndarray,
    weight: np.ndarray,
) -> list[int]:
    """Sort the groups from front to back, given the hidden and the hiding group of each occlusion.

    The largest group that is not an object comes last, because every ray ends in the last band.
    """
    on_object = np.array([group.label > 0 for group in groups])
    observations = np.array([(weight[:, group.members] > 0).sum() for group in groups])
    occluded_by = np.zeros((len(groups), len(groups)))
    np.add.at(occluded_by, (hidden, front), 1)
    # Tracks are denser in some groups than in others.
    occluded_by *= (areas / np.maximum(observations, 50))[:, None]
    occluded_by += OBJECT_PRIOR * np.outer(~on_object * areas / areas.sum(), on_object * areas)
    last = int(np.lexsort([areas, ~on_object])[-1])
    ranked = np.argsort(occluded_by.sum(1) / (occluded_by.sum(0) + 1e-2)).tolist()
    order = [k for k in ranked if k != last]
    advantage = occluded_by.T - occluded_by
    for k in 3 * order:  # reinsert each group where it contradicts the occlusions least
        current = order.index(k)
        order.remove(k)
        cost = np.cumsum([0, *advantage[k, order]])
        order.insert(int(cost.argmin()) if cost.min() < cost[current] else current, k)
    return [*order, last]
