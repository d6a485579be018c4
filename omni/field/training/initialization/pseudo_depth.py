"""Estimate a pseudo-depth for every track, from its motion and from the occlusions between tracks.

Groups of tracks that move differently get separate depth bands, in the order that contradicts the
fewest occlusions. Within a band that is not planar, depth follows the parallax.

Shapes: T frames, N tracks, B bands, K depth knots. Positions are in pixels at a 256 px short side.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from scipy.ndimage import maximum_filter1d
from scipy.spatial import cKDTree

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.training.initialization.grouping import MotionGroup, group_tracks
from omni.geometry.coords import inside, locate_pixels, pixel_centers, tolerance_scale

__all__ = ["PseudoDepth", "estimate_pseudo_depth"]

PLANAR_RESIDUAL_PX = 1.0
"""Deviation from a plane below which a group gets a single depth knot."""

PLANAR_OBJECT_RESIDUAL_PX = 0.3
"""Deviation from a plane below which a segmented object gets a single depth knot.

It is low because limbs are tracked briefly, so they add little deviation.
"""

OCCLUSION_COLOR_CHANGE = 15
"""Change of color, in gray levels, that confirms the occlusion of a track."""

MAX_OCCLUDED_FRAMES = 3
"""Number of frames for which the position of an occluded track is trusted."""

PX_PER_GRAY_LEVEL = 0.2
"""Weight of color against position in the search for the track that occludes another."""

OBJECT_PRIOR = 0.02
"""Evidence that an object is in front of the scene, as occlusions per observation of the object."""

AREA_GRID_POINTS = 16
"""Number of points along the short side of the grid that measures the areas of the groups."""

MIN_OBSERVATIONS = 50
"""Lower bound on the number of visible positions by which a group's occlusions are divided."""

ORDERING_PASSES = 3
"""Number of times that each group is reinserted into the depth order."""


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


class _Occlusions(NamedTuple):
    """The indices of the occluded track and of the track in front of it, for each occlusion."""

    behind: np.ndarray
    front: np.ndarray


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
    xy = np.ascontiguousarray(pixels.mT / tolerance_scale(size))
    # Doubtful positions would blur the differences between the motions of the groups.
    precise = tracks.compute_weights(size) ** 4 * tracks.is_confident
    weight = np.ascontiguousarray(precise.numpy().T)

    row, column = locate_pixels(pixels, size)
    time = np.arange(len(frames))[:, None]
    labels = np.zeros(len(tracks.xy), int)
    if objects is not None:
        labels = _vote_labels(objects[time, row, column], weight)

    groups = group_tracks(xy, weight, labels, config.model.bands, seed=config.seed % 2**32)
    track_group = np.zeros(len(labels), int)
    parallax = np.zeros(len(labels))
    for k, group in enumerate(groups):
        track_group[group.members] = k
        parallax[group.members] = group.parallax

    occlusions = _find_occlusions(xy, weight, frames[time, row, column], inside(pixels, size))
    areas = _estimate_areas(pixels, weight, track_group, size)
    order = _order_groups(groups, track_group, occlusions, areas, weight)

    depth = np.zeros(len(labels), np.float32)
    knots: list[range] = []
    for k in order:
        first_knot = knots[-1].stop if knots else 0
        # A bijection needs at least two knots, so a sole group never gets a single one.
        num_knots = 1 if _is_planar(groups[k]) and len(groups) > 1 else config.model.band_knots
        knots.append(range(first_knot, first_knot + num_knots))

        is_member = track_group == k
        relative_depth = _orient_parallax(parallax, is_member, occlusions)
        depth[is_member] = first_knot + relative_depth * (num_knots - 1)
    return PseudoDepth([groups[k] for k in order], knots, depth, weight)


def _vote_labels(labels: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Return the weighted majority (N,) of the object labels (T, N) along each track."""
    candidates = np.unique(labels)
    votes = [(weight * (labels == label)).sum(0) for label in candidates]
    return candidates[np.argmax(votes, axis=0)]


def _is_planar(group: MotionGroup) -> bool:
    limit = PLANAR_OBJECT_RESIDUAL_PX if group.label else PLANAR_RESIDUAL_PX
    return group.residual < limit


def _orient_parallax(
    parallax: np.ndarray, is_member: np.ndarray, occlusions: _Occlusions
) -> np.ndarray:
    """Return the depth in [0, 1] of the tracks of the group with the mask `is_member` (N,).

    The parallax (N,) has an unknown direction, which the occlusions within the group decide.
    """
    behind, front = occlusions
    is_within = is_member[behind] & is_member[front]
    is_reversed = (parallax[behind] - parallax[front])[is_within].sum() < 0
    return 1 - parallax[is_member] if is_reversed else parallax[is_member]


def _find_occlusions(
    xy: np.ndarray, weight: np.ndarray, colors: np.ndarray, in_frame: np.ndarray
) -> _Occlusions:
    """Pair each occluded track position with the nearest visible track that has the color there.

    Args:
        xy: (T, 2, N) positions.
        weight: (T, N) weights of the positions; 0 where a track is occluded or unreliable.
        colors: (T, N, 3) uint8 colors of the frames at the positions.
        in_frame: (T, N) whether the positions are inside the frame.
    """
    is_visible = weight > 0
    colors = colors.astype(np.float32)
    color_weight = np.broadcast_to(weight[..., None] + 1e-6, colors.shape)
    mean_color = np.average(colors, axis=0, weights=color_weight)
    has_changed = np.abs(colors - mean_color).mean(-1) > OCCLUSION_COLOR_CHANGE
    has_position = maximum_filter1d(is_visible, size=2 * MAX_OCCLUDED_FRAMES + 1, axis=0)

    behind = [np.zeros(0, int)]
    front = [np.zeros(0, int)]
    for t in np.flatnonzero(is_visible.any(1)):
        visible = np.flatnonzero(is_visible[t])
        occluded = np.flatnonzero(~is_visible[t] & in_frame[t] & has_changed[t] & has_position[t])
        features = np.column_stack([xy[t].T, PX_PER_GRAY_LEVEL * colors[t]])
        _, nearest = cKDTree(features[visible]).query(features[occluded])
        behind.append(occluded)
        front.append(visible[nearest])
    return _Occlusions(np.concatenate(behind), np.concatenate(front))


def _estimate_areas(
    pixels: np.ndarray, weight: np.ndarray, track_group: np.ndarray, size: tuple[int, int]
) -> np.ndarray:
    """Estimate the relative area (B,) of the groups from the nearest track of each grid point."""
    areas = np.zeros(track_group.max() + 1)
    spacing = max(1, min(size) // AREA_GRID_POINTS)
    grid = pixel_centers(size, spacing)
    for xy, visible in zip(pixels, weight > 0, strict=True):
        if visible.any():
            _, nearest = cKDTree(xy[visible]).query(grid)
            np.add.at(areas, track_group[visible][nearest], 1)
    return areas


def _order_groups(
    groups: list[MotionGroup],
    track_group: np.ndarray,
    occlusions: _Occlusions,
    areas: np.ndarray,
    weight: np.ndarray,
) -> list[int]:
    """Return the indices of the groups from front to back.

    The largest group that is not an object comes last, because every ray ends in the last band.

    Args:
        groups: The B groups.
        track_group: (N,) index of each track's group.
        occlusions: Occlusions between the tracks.
        areas: (B,) relative areas of the groups.
        weight: (T, N) weights of the track positions.
    """
    occluded_by = np.zeros((len(groups), len(groups)))
    np.add.at(occluded_by, (track_group[occlusions.behind], track_group[occlusions.front]), 1)

    # Counts become areas, because tracks are denser in some groups than in others.
    observations = np.array([(weight[:, group.members] > 0).sum() for group in groups])
    occluded_by *= (areas / np.maximum(observations, MIN_OBSERVATIONS))[:, None]

    is_object = np.array([group.label > 0 for group in groups])
    scene_fractions = ~is_object * areas / areas.sum()
    occluded_by += OBJECT_PRIOR * np.outer(scene_fractions, is_object * areas)

    last = int(np.lexsort([areas, ~is_object])[-1])
    return _minimize_contradictions(occluded_by, last)


def _minimize_contradictions(occluded_by: np.ndarray, last: int) -> list[int]:
    """Search locally for the order from front to back that contradicts the fewest occlusions.

    Args:
        occluded_by: (B, B) evidence that the group of the row is behind the group of the column.
        last: Group that must come last.
    """
    occluded_ratio = occluded_by.sum(1) / (occluded_by.sum(0) + 1e-2)
    initial_order = [k for k in np.argsort(occluded_ratio).tolist() if k != last]

    # Entry (i, j) is the cost of moving group i from in front of group j to behind it.
    swap_cost = occluded_by.T - occluded_by
    order = initial_order.copy()
    for _ in range(ORDERING_PASSES):
        for k in initial_order:
            position = order.index(k)
            order.remove(k)
            cost = np.cumsum([0, *swap_cost[k, order]])
            if cost.min() < cost[position]:
                position = int(cost.argmin())
            order.insert(position, k)
    return [*order, last]
