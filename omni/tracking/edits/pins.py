"""Correct a track with manual pins.

A pin is a position that the user has set manually for one track in one frame.

The query and the pins of a track are its keypoints. Tracks are started from each keypoint and from
supporters, points around it. Between two keypoints, the corrected track averages their motion,
favoring confident tracks that connect the two. A pinned point on a textureless rod can thus move
with the object that holds the rod.

Sources: H. Grabner et al., "Tracking the Invisible: Learning Where the Object Might Be", 2010
(supporters); G. Grisetti et al., "A Tutorial on Graph-Based SLAM", 2010 (loop closure).

Shapes: S keypoints, K tracks from keypoints and supporters, T times. Positions are in
original pixels unless noted. `_FRACTION` constants are relative to the region's short side.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.tracking.predictor import TrackPredictor
from omni.tracking.visibility.rules import hide_outside

__all__ = ["PinnedTrack", "track_through_pins"]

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


@dataclass(frozen=True)
class PinnedTrack:
    """The track of one point before and after pinning.

    Attributes:
        original: The track without pins.
        corrected: The track through all pins.
        keypoints: (S, 3) positions (t, y, x) of the query, then of the pins.
        keypoint_index: (T,) index of the keypoint whose track provides confidence and visibility.
        uses_supporters: (T,) mask of the times at which supporters determine the position instead
            of that keypoint's track.
    """

    original: Tracks
    corrected: Tracks
    keypoints: np.ndarray
    keypoint_index: np.ndarray
    uses_supporters: np.ndarray


def track_through_pins(
    predictor: TrackPredictor, keypoints: np.ndarray, times: np.ndarray
) -> PinnedTrack:
    """Compute the track through keypoints (S, 3), at times (T,) that include every frame."""
    region = predictor.store.region
    tracks = track_with_supporters(
        keypoints, lambda points: predictor.tracks(points, times, check_appearance=False), region
    )
    pinned = join_at_pins(tracks, len(keypoints), region)
    # Colors are compared only now, because pins move the positions between them.
    if predictor.checks_colors:
        predictor.rules.mark_contradicted_by_all(pinned.corrected, keypoints)
    return pinned


def track_with_supporters(
    keypoints: np.ndarray, track: Callable[[np.ndarray], Tracks], region: Region
) -> Tracks:
    """Track the keypoints, and also supporters if the keypoints' tracks miss each other.

    Args:
        keypoints: (S, 3) positions (t, y, x) of the query and its pins.
        track: Function that predicts uncorrected tracks for an array of queries.
        region: Processed region of the video. Supporters outside it are dropped.

    Returns:
        K tracks, of which the first S start at the keypoints.
    """
    own = track(keypoints)

    keypoint_xy = keypoints[:, :0:-1]
    time_index = own.timeline.times.searchsorted(keypoints[:, 0].round())
    closure_error = length(own.tracks[:, time_index] - keypoint_xy).max()
    if closure_error < MIN_CLOSURE_ERROR_PX * min(region.extent) / REFERENCE_SIDE_PX:
        return own

    supporters = _place_supporters(keypoints, region)
    return track(np.vstack([keypoints, supporters], dtype=np.float32))


def join_at_pins(tracks: Tracks, num_keypoints: int, region: Region) -> PinnedTrack:
    """Merge tracks into one that passes through all keypoints.

    Between consecutive keypoints, each step is the inverse-variance mean of the tracks' steps. The
    remaining error is distributed in proportion to the steps' variances, as in loop closure.

    Args:
        tracks: Result of `track_with_supporters`.
        num_keypoints: Number of leading tracks whose queries are keypoints.
        region: Processed region of the video.
    """
    keypoints = tracks.query_points[:num_keypoints]
    times = tracks.timeline.times
    order = np.argsort(keypoints[:, 0])
    time_index = times.searchsorted(keypoints[:, 0].round())

    # A step (K, T - 1) is as uncertain as the less confident of its two positions.
    odds = (1 - tracks.confidence) / (tracks.confidence + CONFIDENCE_FLOOR)
    variance = (np.maximum(odds[:, 1:], odds[:, :-1]) + STEP_VARIANCE_FLOOR) * np.diff(times)

    # Before the first keypoint and after the last one, the path is the track of that keypoint.
    path = tracks.tracks[order[0]].copy()
    keypoint_index = np.full(len(times), order[0])
    uses_supporters = np.zeros(len(times), bool)
    for pair in np.c_[order[:-1], order[1:]]:
        start, end = time_index[pair]
        _, later = pair
        path[end:] = tracks.tracks[later, end:]
        keypoint_index[end:] = later

        segment, own_fraction = _connect_keypoints(
            tracks.tracks[:, start : end + 1], variance[:, start:end], pair, region
        )
        path[start:end] = segment
        keypoint_index[start:end] = pair[odds[pair, start:end].argmin(0)]
        uses_supporters[start + 1 : end] = own_fraction[:-1] < 0.5

    columns = np.arange(len(times))
    arrays = {name: array[keypoint_index, columns][None] for name, array in tracks.arrays.items()}
    arrays["tracks"] = path[None].astype(np.float32)
    original = tracks.subset(slice(0, 1))
    corrected = replace(original, **arrays)
    hide_outside(corrected, region)
    return PinnedTrack(original, corrected, keypoints, keypoint_index, uses_supporters)


def _place_supporters(keypoints: np.ndarray, region: Region) -> np.ndarray:
    """Return queries (t, y, x) on a spiral around each keypoint (S, 3), within the region."""
    steps = np.arange(1, 1 + NUM_SUPPORTERS)
    radius = SUPPORTER_RADIUS_FRACTION * min(region.extent) * steps / NUM_SUPPORTERS
    spiral = radius * np.exp(1j * GOLDEN_ANGLE * steps)
    offsets = np.column_stack([np.zeros(NUM_SUPPORTERS), spiral.imag, spiral.real])
    supporters = (keypoints[:, None] + offsets).reshape(-1, 3)
    supporter_xy = supporters[:, :0:-1]
    return supporters[region.contains(supporter_xy)]


def _connect_keypoints(
    xy: np.ndarray, variance: np.ndarray, own: np.ndarray, region: Region
) -> tuple[np.ndarray, np.ndarray]:
    """Average the n steps of all tracks between two keypoints, and close the remaining gap.

    Args:
        xy: (K, n + 1, 2) positions from the time of one keypoint to the time of the next.
        variance: (K, n) variances of the steps.
        own: (2,) indices of the tracks that start at the two keypoints.
        region: Processed region of the video.

    Returns:
        (n, 2) positions before each step, and the fraction (n,) of each step's weight that comes
        from the keypoints' own tracks.
    """
    ends = [0, -1]
    keypoint_xy = xy[own, ends]
    offset = (keypoint_xy - xy[:, ends]) * (REFERENCE_SIDE_PX / min(region.extent))
    weight = (_weight_supporters(offset, own)[:, None] / variance)[..., None]
    steps = (weight * np.diff(xy, axis=1)).sum(0) / weight.sum(0)
    step_variance = 1 / weight.sum(0)

    start_xy, end_xy = keypoint_xy
    closure_error = end_xy - start_xy - steps.sum(0)
    steps += closure_error * step_variance / step_variance.sum()

    path = start_xy + steps.cumsum(0) - steps
    own_fraction = weight[own].sum(0) * step_variance
    return path, own_fraction[:, 0]


def _weight_supporters(offset: np.ndarray, own: np.ndarray) -> np.ndarray:
    """Weight tracks by how well their displacement matches the step between two keypoints.

    Weights fall with the squared closure error, and faster for distant supporters, which may match
    by chance.

    Args:
        offset: (K, 2, 2) offsets from each track to both keypoints, at a 256 px short side.
        own: (2,) indices of the tracks that start at the keypoints.

    Returns:
        (K,) unnormalized weights.
    """
    # A track that moves with the point has the same offset at both keypoints. The closure error is
    # the change in that offset, with a floor of 1 px that bounds the weights.
    closure_error = np.hypot(1, length(offset[:, 1] - offset[:, 0]))
    needed = min(closure_error[own].min(), np.median(closure_error)) > MIN_CLOSURE_ERROR_PX
    used = needed | np.isin(np.arange(len(offset)), own)

    distance = length(offset).min(1)
    distance_penalty = 1 + distance / SUPPORTER_HALF_WEIGHT_PX * closure_error**3
    return used / (closure_error**2 * distance_penalty)
