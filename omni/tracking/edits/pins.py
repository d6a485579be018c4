"""Correct a track with manual pins.

A pin is a position that the user has set manually for one track in one frame.

The query and the pins of a track are its keypoints. Tracks are started from each keypoint and from
supporters, points around it. Between two keypoints, the corrected track averages their motion,
favoring confident tracks that connect the two. A pinned point on a textureless rod can thus move
with the object that holds the rod.

The keypoints divide a track into stretches: one between each two neighbors, and an open end before
the first and after the last. A stretch depends only on its own keypoints and frames, so a new pin
changes just the two that it bounds.

Sources: H. Grabner et al., "Tracking the Invisible: Learning Where the Object Might Be", 2010
(supporters); G. Grisetti et al., "A Tutorial on Graph-Based SLAM", 2010 (loop closure).

Shapes: S keypoints, K tracks from keypoints and supporters, T times. Positions are in
original pixels unless noted. `_FRACTION` constants are relative to the region's short side.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.tracking.edits.reuse import NUM_COLUMNS, TrackCache, pack_track, unpack_track
from omni.tracking.predictor import TrackPredictor
from omni.tracking.visibility.rules import hide_outside, update_confidence

__all__ = ["PinnedTrack", "map_stretches", "track_through_pins"]

NUM_SUPPORTERS = 16
"""Number of supporters per keypoint. They lie on a spiral that is densest near the keypoint."""

SUPPORTER_RADIUS_FRACTION = 0.25
"""Distance from a keypoint to its farthest supporter."""

GOLDEN_ANGLE = np.pi * (3 - np.sqrt(5))
"""Angle between consecutive supporters, in radians, which spreads them over all directions."""

SUPPORTER_HALF_WEIGHT_PX = 10.0
"""Distance from the point at which a supporter's weight halves, at a 256 px short side."""

MIN_CLOSURE_ERROR_PX = 16.0
"""Supporters are used only if the point's own tracks and most others miss the next keypoint by more
than this, at a 256 px short side. Otherwise a pendulum that is pinned one period later would stick
to the wall behind it."""

STEP_VARIANCE_FLOOR = 1e-3
"""Keeps the variance of a step, which grows with the odds that it is wrong, positive."""

CONFIDENCE_FLOOR = 0.01
"""Keeps the odds that a step is wrong finite."""

EXPLAINED_SIGMAS = 3.0
"""Multiple of its sigma within which a position is taken to lie."""

PATH_SIGMA_PX = 2.0
"""Error of the sum of the steps between two keypoints, at a 256 px short side."""

VERSION = 3
"""Part of the key of a stored stretch. Raise it whenever this module computes another result."""


@dataclass(frozen=True)
class PinnedTrack:
    """The track of one point through its pins.

    Attributes:
        corrected: The track.
        keypoints: (S, 3) positions (t, y, x) of the query, then of the pins.
        keypoint_index: (T,) index of the keypoint whose track provides confidence and visibility.
        uses_supporters: (T,) mask of the times at which supporters determine the position instead
            of that keypoint's track.
        track_original: Returns the track without pins, which costs a pass through the whole video.
    """

    corrected: Tracks
    keypoints: np.ndarray
    keypoint_index: np.ndarray
    uses_supporters: np.ndarray
    track_original: Callable[[], Tracks]


class Stretch(NamedTuple):
    """A pinned track at n times, from a keypoint to the next one or to an end of the video.

    Attributes:
        track: The track.
        is_by_later: (n,) mask of the times at which the later one of two keypoints provides
            confidence and visibility.
        uses_supporters: (n,) see `PinnedTrack`.
    """

    track: Tracks
    is_by_later: np.ndarray
    uses_supporters: np.ndarray


def track_through_pins(
    predictor: TrackPredictor, cache: TrackCache, keypoints: np.ndarray, times: np.ndarray
) -> PinnedTrack:
    """Join the stretches between keypoints (S, 3), at ascending times (T,) with every frame."""

    def solve(ends: np.ndarray, times: np.ndarray) -> np.ndarray:
        track, *masks = _solve_stretch(predictor, ends, times)
        return np.column_stack([pack_track(track), *masks])

    table, ends = map_stretches(cache, ("track", VERSION), solve, NUM_COLUMNS + 2, keypoints, times)
    is_by_later, uses_supporters = table[:, NUM_COLUMNS:].T.astype(bool)
    return PinnedTrack(
        corrected=predictor.to_tracks(keypoints[:1], times, unpack_track(table)),
        keypoints=keypoints,
        keypoint_index=np.where(is_by_later, ends[:, 1], ends[:, 0]),
        uses_supporters=uses_supporters,
        track_original=lambda: track_through_pins(predictor, cache, keypoints[:1], times).corrected,
    )


def map_stretches(
    cache: TrackCache,
    name: object,
    compute: Callable[[np.ndarray, np.ndarray], np.ndarray],
    num_columns: int,
    keypoints: np.ndarray,
    times: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Join the results of a function in all stretches of a track, and compute only the new ones.

    Args:
        cache: The results so far.
        name: Identity of the function, as a JSON-serializable value.
        compute: Returns a table (n, C), given the one or two keypoints of a stretch in temporal
            order, and its times (n,), which include the frames of these keypoints.
        num_columns: C.
        keypoints: (S, 3) positions (t, y, x), each in a frame of its own.
        times: (T,) ascending times that include every frame.

    Returns:
        The float32 table (T, C), and the indices (T, 2) of the earlier and the later keypoint of
        each time's stretch. They are the same in an open end.
    """
    order = np.argsort(keypoints[:, 0]).tolist()
    bounds = [0, *times.searchsorted(keypoints[order, 0].round()).tolist(), len(times) - 1]
    table = np.empty((len(times), num_columns), np.float32)
    ends = np.empty((len(times), 2), int)
    pairs = pairwise([order[0], *order, order[-1]])
    for pair, (first, last) in zip(pairs, pairwise(bounds), strict=True):
        if first == last and len(times) > 1:  # the keypoint is at an end of the video
            continue
        columns = slice(first, last + 1)  # the next stretch overwrites the last one
        own_keypoints = keypoints[list(dict.fromkeys(pair))]
        own_times = times[columns]
        between_frames = own_times[own_times % 1 > 0].tolist()
        part = name, own_keypoints.tolist(), own_times[[0, -1]].tolist(), between_frames
        if (values := cache.load(part, (len(own_times), num_columns))) is None:
            values = compute(own_keypoints, own_times).astype(np.float32)
            cache.save(part, values, is_lasting=not between_frames)
        table[columns] = values
        ends[columns] = pair
    return table, ends


def _solve_stretch(predictor: TrackPredictor, ends: np.ndarray, times: np.ndarray) -> Stretch:
    """Compute a stretch from its one or two keypoints; see `map_stretches`."""
    track = partial(predictor.tracks, times=times, check_appearance=False)
    if len(ends) == 1:
        stretch = Stretch(track(ends), *np.zeros((2, len(times)), bool))
    else:
        region = predictor.store.region
        stretch = join_at_pins(track_with_supporters(ends, track, region), region)
    # Colors are compared only now, because pins move the positions between them.
    if predictor.checks_colors:
        predictor.rules.mark_contradicted_by_all(stretch.track, ends)
    return stretch


def track_with_supporters(
    keypoints: np.ndarray, track: Callable[[np.ndarray], Tracks], region: Region
) -> Tracks:
    """Track two keypoints, and also supporters if each one's track misses the other.

    Args:
        keypoints: (2, 3) positions (t, y, x) in temporal order.
        track: Function that predicts uncorrected tracks for an array of queries, from the frame of
            the first keypoint to that of the second.
        region: Processed region of the video. Supporters outside it are dropped.

    Returns:
        K tracks, of which the first two start at the keypoints.
    """
    own = track(keypoints)
    closure_error = _measure_closure_errors(_measure_offsets(own.tracks, region))
    if closure_error.min() <= MIN_CLOSURE_ERROR_PX:
        return own
    return Tracks.concatenate([own, track(_place_supporters(keypoints, region))])


def join_at_pins(tracks: Tracks, region: Region) -> Stretch:
    """Merge the result of `track_with_supporters` into one track from a keypoint to the next.

    Each step is the inverse-variance mean of the tracks' steps. The remaining error is distributed
    in proportion to the steps' variances, as in loop closure.
    """
    times = tracks.timeline.times
    # A step (K, n - 1) is as uncertain as the less confident of its two positions.
    odds = (1 - tracks.confidence) / (tracks.confidence + CONFIDENCE_FLOOR)
    variance = (np.maximum(odds[:, 1:], odds[:, :-1]) + STEP_VARIANCE_FLOOR) * np.diff(times)
    path, own_fraction = _connect_keypoints(tracks.tracks, variance, region)

    rows = np.r_[odds[:2, :-1].argmin(0), 1]
    columns = np.arange(len(times))
    arrays: dict[str, Any] = {
        name: array[rows, columns][None] for name, array in tracks.arrays.items()
    }
    path = _adopt_precise_positions(path, tracks, region)
    # The sigma is that of a keypoint's track, which the path may have left.
    moved = length(path - arrays["tracks"][0, :-1])
    arrays["sigma"][0, :-1] = np.hypot(arrays["sigma"][0, :-1], moved / EXPLAINED_SIGMAS)
    arrays["tracks"][0, :-1] = path
    joined = replace(tracks.subset(slice(1)), **arrays)
    update_confidence(joined, region)
    hide_outside(joined, region)
    return Stretch(joined, rows == 1, np.r_[False, own_fraction[:-1] < 0.5, False])


def _adopt_precise_positions(path: np.ndarray, tracks: Tracks, region: Region) -> np.ndarray:
    """Average a path (n - 1, 2) with the keypoints' tracks, by the inverse of their variances.

    A sum of steps keeps every jump, whereas a refined position does not depend on the way there.
    A track counts only if its sigma explains how far it misses the other keypoint.
    """
    xy, sigma = tracks.tracks[:2], tracks.sigma[:2]
    others = [0, 1], [-1, 0]
    is_honest = length(xy[others] - xy[[1, 0], [-1, 0]]) <= EXPLAINED_SIGMAS * sigma[others]
    path_sigma = PATH_SIGMA_PX * min(region.extent) / REFERENCE_SIDE_PX
    weight = (is_honest[:, None] * (path_sigma / sigma[:, :-1].clip(1e-3)) ** 2)[..., None]
    weight[:, 0] = 0  # the keypoint
    return path + (weight * (xy[:, :-1] - path)).sum(0) / (1 + weight.sum(0))


def _place_supporters(keypoints: np.ndarray, region: Region) -> np.ndarray:
    """Return queries (t, y, x) on a spiral around each keypoint (S, 3), within the region."""
    steps = np.arange(1, 1 + NUM_SUPPORTERS)
    radius = SUPPORTER_RADIUS_FRACTION * min(region.extent) * steps / NUM_SUPPORTERS
    spiral = radius * np.exp(1j * GOLDEN_ANGLE * steps)
    offsets = np.column_stack([np.zeros(NUM_SUPPORTERS), spiral.imag, spiral.real])
    supporters = (keypoints[:, None] + offsets).reshape(-1, 3).astype(np.float32)
    supporter_xy = supporters[:, :0:-1]
    return supporters[region.contains(supporter_xy)]


def _connect_keypoints(
    xy: np.ndarray, variance: np.ndarray, region: Region
) -> tuple[np.ndarray, np.ndarray]:
    """Average the n steps of all tracks between two keypoints, and close the remaining gap.

    Args:
        xy: (K, n + 1, 2) positions from the time of one keypoint to the time of the next. The first
            two tracks start at these keypoints.
        variance: (K, n) variances of the steps.
        region: Processed region of the video.

    Returns:
        (n, 2) positions before each step, and the fraction (n,) of each step's weight that comes
        from the keypoints' own tracks.
    """
    weight = (_weight_supporters(_measure_offsets(xy, region))[:, None] / variance)[..., None]
    steps = (weight * np.diff(xy, axis=1)).sum(0) / weight.sum(0)
    step_variance = 1 / weight.sum(0)

    start_xy, end_xy = xy[0, 0], xy[1, -1]
    closure_error = end_xy - start_xy - steps.sum(0)
    steps += closure_error * step_variance / step_variance.sum()

    path = start_xy + steps.cumsum(0) - steps
    own_fraction = weight[:2].sum(0) * step_variance
    return path, own_fraction[:, 0]


def _measure_offsets(xy: np.ndarray, region: Region) -> np.ndarray:
    """Return offsets (K, 2, 2) from tracks (K, n, 2) to both keypoints, at a 256 px short side."""
    ends = [0, -1]
    return (xy[[0, 1], ends] - xy[:, ends]) * (REFERENCE_SIDE_PX / min(region.extent))


def _measure_closure_errors(offset: np.ndarray) -> np.ndarray:
    """Return how far (K,) tracks fail to connect the keypoints, given `_measure_offsets`."""
    # A track that moves with the point has the same offset at both keypoints. The closure error is
    # the change in that offset, with a floor of 1 px that bounds the weights.
    return np.hypot(1, length(offset[:, 1] - offset[:, 0]))


def _weight_supporters(offset: np.ndarray) -> np.ndarray:
    """Weight tracks by how well their displacement matches the step between two keypoints.

    Weights fall with the squared closure error, and faster for distant supporters, which may match
    by chance.

    Args:
        offset: (K, 2, 2) result of `_measure_offsets`.

    Returns:
        (K,) unnormalized weights.
    """
    closure_error = _measure_closure_errors(offset)
    needed = min(closure_error[:2].min(), np.median(closure_error)) > MIN_CLOSURE_ERROR_PX
    used = needed | (np.arange(len(offset)) < 2)

    distance = length(offset).min(1)
    distance_penalty = 1 + distance / SUPPORTER_HALF_WEIGHT_PX * closure_error**3
    return used / (closure_error**2 * distance_penalty)
