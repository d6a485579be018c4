"""Correct a track with manual pins, and propagate the correction to nearby tracks and warps.

The query and the pins of a track are its keypoints. Tracks are started from each keypoint and from
supporters, points around it. Between two keypoints, the corrected track averages their motion,
favoring confident tracks that connect the two. A pinned point on a textureless rod can thus move
with the object that holds the rod.

A pin is a position that the user has set manually for one track in one frame.

Sources: H. Grabner et al., "Tracking the Invisible: Learning Where the Object Might Be", 2010
(supporters); G. Grisetti et al., "A Tutorial on Graph-Based SLAM", 2010 (loop closure).

Shapes: S keypoints, K tracks from keypoints and supporters, N other points, T times. Positions are
in original pixels unless noted. `_FRACTION` constants are relative to the region's short side.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Self

import numpy as np
from scipy.ndimage import maximum_filter1d

from omni.core.region import Region
from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.splines import piecewise_linear
from omni.io.tracks.api import Tracks
from omni.tracking.appearance import compute_color_contrast
from omni.tracking.reconstruction import Reconstruction
from omni.tracking.selection.candidates import CAMERA, SOURCES
from omni.tracking.uncertainty import is_lost

__all__ = [
    "PIN_INFLUENCE_FRAMES",
    "ControlPoints",
    "PinnedTrack",
    "snap_to_static_scene",
    "join_at_pins",
    "propagate_pin",
    "track_with_supporters",
]

NUM_SUPPORTERS = 16
"""Number of supporters per keypoint. They lie on a spiral that is densest near the keypoint."""

SUPPORTER_RADIUS_FRACTION = 0.25
"""Distance from a keypoint to its farthest supporter."""

GOLDEN_ANGLE = np.pi * (3 - np.sqrt(5))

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

MAX_STATIC_COST = 5.0
"""Cost below which a pinned point counts as static. The cost is the static path's additional color
error in gray levels, plus its position error in pixels at a 256 px short side."""

RELIABLE_CONFIDENCE = 0.9
"""Confidence above which a position is used to test the static path."""

RELIABLE_WINDOW_FRAMES = 3
"""Maximum time from a keypoint at which a position is used to test the static path."""

NEIGHBOR_SIGMA_FRACTION = 0.02
"""Standard deviation of the Gaussian falloff of a pin's influence on other tracks."""

WARP_SIGMA_FRACTION = 0.04
"""Standard deviation of the Gaussian falloff of a pin's influence on warps."""

SAME_MOTION_FRACTION = 0.004
"""Largest difference in displacement at which two tracks count as moving together."""

MOTION_WINDOW_FRAMES = 10
"""Frames before and after the query over which the motion of two tracks is compared."""

MIN_PROPAGATION_WEIGHT = 0.25
"""Minimum distance-weighted confidence with which a pinned track can move another. Without it, an
out-of-frame track, whose confidence is zero, would be moved by any pin at any distance."""

EDGE_GRAY_LEVELS = 20.0
"""Contrast between two points above which they may lie on different objects. A point on a
silhouette often drifts onto the background, whose own tracks must not be corrected."""

MIN_CORRECTION_FRACTION = 0.016
"""Smallest correction that is propagated to another track."""

PERSISTENCE_FRAMES = 5
"""Frames for which a track must share the pinned track's error, or have low confidence, before it
is corrected."""

PIN_INFLUENCE_FRAMES = 4.0
"""Standard deviation of the temporal influence of a pin."""

MIN_MOTION_CHANGE_PX = 0.5
"""Smallest change in the displacement between two frames for which a warp is corrected."""


@dataclass(frozen=True)
class PinnedTrack:
    """The track of one point before and after pinning.

    Attributes:
        original: The track without pins.
        corrected: The track through all pins.
        keypoints: (S, 3) positions (t, y, x) of the query, then of the pins.
        keypoint_index: (T,) index of the keypoint whose track provides confidence and visibility.
        source_override: (T,) "supporters" or "camera motion" where these determine the position
            instead of that keypoint's track; empty elsewhere.
    """

    original: Tracks
    corrected: Tracks
    keypoints: np.ndarray
    keypoint_index: np.ndarray
    source_override: np.ndarray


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
    own, steps, short_side = track(keypoints), np.arange(1, 1 + NUM_SUPPORTERS), min(region.extent)
    # Keypoints are (t, y, x), so `[:, :0:-1]` gives their (x, y).
    time_index = own.timeline.times.searchsorted(keypoints[:, 0].round())
    if (
        length(own.tracks[:, time_index] - keypoints[:, :0:-1]).max()
        < MIN_CLOSURE_ERROR_PX * short_side / REFERENCE_SIDE_PX
    ):
        return own
    spiral = (
        SUPPORTER_RADIUS_FRACTION
        * short_side
        * steps
        / NUM_SUPPORTERS
        * np.exp(1j * GOLDEN_ANGLE * steps)
    )
    supporters = (keypoints[:, None] + np.c_[0 * steps, spiral.imag, spiral.real]).reshape(-1, 3)
    return track(
        np.vstack([keypoints, supporters[region.contains(supporters[:, :0:-1])]], dtype=np.float32)
    )


def join_at_pins(tracks: Tracks, num_keypoints: int, region: Region) -> PinnedTrack:
    """Merge tracks into one that passes through all keypoints.

    Between consecutive keypoints, each step is the inverse-variance mean of the tracks' steps. The
    remaining error is distributed in proportion to the steps' variances, as in loop closure.

    Args:
        tracks: Result of `track_with_supporters`.
        num_keypoints: Number of leading tracks whose queries are keypoints.
        region: Processed region of the video.
    """
    keypoints, times = tracks.query_points[:num_keypoints], tracks.timeline.times
    order, time_index = np.argsort(keypoints[:, 0]), times.searchsorted(keypoints[:, 0].round())
    odds = (1 - tracks.confidence) / (tracks.confidence + CONFIDENCE_FLOOR)
    variance = (np.maximum(odds[:, 1:], odds[:, :-1]) + STEP_VARIANCE_FLOOR) * np.diff(times)
    path, keypoint_index = tracks.tracks[order[0]].copy(), np.full(len(times), order[0])
    uses_supporters = np.zeros(len(times), bool)
    for pair in np.c_[order[:-1], order[1:]]:
        (start, end), xy = time_index[pair], tracks.tracks[pair, time_index[pair]]
        offset = (xy - tracks.tracks[:, time_index[pair]]) * (
            REFERENCE_SIDE_PX / min(region.extent)
        )
        weight = (_weight_supporters(offset, pair)[:, None] / variance[:, start:end])[..., None]
        steps = (weight * np.diff(tracks.tracks[:, start : end + 1], axis=1)).sum(0) / weight.sum(0)
        step_variance = 1 / weight.sum(0)
        steps += (xy[1] - xy[0] - steps.sum(0)) * step_variance / step_variance.sum()
        path[start:], keypoint_index[start:] = tracks.tracks[pair[1], start:], pair[1]
        path[start:end] = xy[0] + steps.cumsum(0) - steps
        keypoint_index[start:end] = pair[odds[pair, start:end].argmin(0)]
        # Mark the frames in which supporters have more than half of the weight.
        uses_supporters[start + 1 : end] = (weight[pair].sum(0) * step_variance)[:-1, 0] < 0.5
    corrected = {
        name: array[keypoint_index, np.arange(len(keypoint_index))][None]
        for name, array in tracks.arrays.items()
    }
    original, override = tracks.subset(slice(0, 1)), np.where(uses_supporters, "supporters", "")
    return PinnedTrack(
        original,
        _replace_positions(replace(original, **corrected), path, region),
        keypoints,
        keypoint_index,
        override,
    )


def _weight_supporters(offset: np.ndarray, own: np.ndarray) -> np.ndarray:
    """Weight tracks by how well their displacement matches that between two keypoints.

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
    return used / (
        closure_error**2 * (1 + length(offset).min(1) / SUPPORTER_HALF_WEIGHT_PX * closure_error**3)
    )


def snap_to_static_scene(
    pinned: PinnedTrack, reconstruction: Reconstruction, region: Region
) -> PinnedTrack:
    """Replace a pinned track by its reprojection if the point appears to be static.

    `pinned` is returned as is if the uncorrected track already passes within one pixel of every
    pin, at a 256 px short side. Such pins confirm the track, so there is nothing to gain, and a
    slowly moving point could pass the static test and lose its real motion.
    """
    corrected, times = pinned.corrected, pinned.corrected.timeline.times
    frames, key_frames = (
        np.arange(len(reconstruction.cameras)),
        np.rint(pinned.keypoints[:, 0]).astype(int),
    )
    frame_index, xy = np.searchsorted(times, frames), region.query_positions(pinned.keypoints)
    original, path = (
        region.to_processing(track.tracks[0, frame_index]) for track in (pinned.original, corrected)
    )
    if length(original[key_frames] - xy)[1:].max(initial=0) < min(region.size) / REFERENCE_SIDE_PX:
        return pinned
    static_path = fit_static_path(
        reconstruction, path, corrected.confidence[0, frame_index], key_frames, xy
    )
    if static_path is None:
        return pinned
    corrected = _replace_positions(
        corrected, region.to_original(piecewise_linear(times, frames, static_path)), region
    )
    return replace(
        pinned, corrected=corrected, source_override=np.full(len(times), SOURCES[CAMERA])
    )


def fit_static_path(
    reconstruction: Reconstruction,
    path: np.ndarray,
    confidence: np.ndarray,
    frames: np.ndarray,
    xy: np.ndarray,
) -> np.ndarray | None:
    """Triangulate a point from its keypoints and test whether it belongs to the static scene.

    The test passes if the reprojection is close to the reliable positions and its color error is
    not much higher than that of the alternative path.

    Args:
        reconstruction: Reconstruction of the static scene.
        path: (T, 2) alternative path in processing pixels.
        confidence: (T,) confidence of that path.
        frames: (S,) frames of the keypoints, starting with the query.
        xy: (S, 2) keypoint positions in processing pixels.

    Returns:
        The (T, 2) static path through the keypoints, or None if the point appears to move.
    """
    times, known = np.arange(len(path)), np.zeros((1, len(path)), bool)
    known[0, frames], scale = True, min(reconstruction.size) / REFERENCE_SIDE_PX
    # Keypoints get full weight even while the camera pauses.
    unweighted = replace(reconstruction, weights=reconstruction.weights > 0)
    # Take the first depth hypothesis, which is triangulated from the keypoints.
    static = unweighted.static_hypotheses(path[None], known, np.zeros(known.shape), frames[:1])[
        0, :, 0
    ]
    residual = xy - static[frames]
    static += piecewise_linear(times, np.sort(frames), residual[np.argsort(frames)])
    near = (np.abs(times[:, None] - frames).min(1) <= RELIABLE_WINDOW_FRAMES) & (
        confidence > RELIABLE_CONFIDENCE
    )
    near[frames] = True
    position_error = (length(residual).max() + length(static - path)[near].mean()) / scale
    paths = np.stack([static, path])[None].repeat(len(xy), 0)
    static_error, moving_error = reconstruction.compute_color_error(paths, xy, frames).mean(0)
    return static if static_error - moving_error + position_error < MAX_STATIC_COST else None


def _replace_positions(track: Tracks, path: np.ndarray, region: Region) -> Tracks:
    """Return a single track with new positions (T, 2), invisible where they leave the region."""
    masked = {
        name: track.arrays[name] * region.contains(path)
        for name in ("visible", "visibility", "confidence")
    }
    return replace(track, tracks=path[None].astype(np.float32), **masked)


def propagate_pin(tracks: Tracks, pinned: PinnedTrack, region: Region, frames: np.ndarray) -> None:
    """Move nearby tracks along with a pinned track, in place.

    A track qualifies if it starts near the pinned one, with no edge between them, and initially
    moves like it. It is moved wherever the pinned track is more confident. Near a pin, its own
    confidence is discounted if it makes the error that the pin corrected.

    Args:
        tracks: Tracks to modify.
        pinned: Pinned track at the same times.
        region: Processed region of the video.
        frames: (T, h, w, 3) uint8 frames of that region.
    """
    short_side, original, corrected = (
        min(region.extent),
        pinned.original.tracks[0],
        pinned.corrected.tracks[0],
    )
    time_to_keypoint, frame = (
        np.abs(tracks.timeline.times - pinned.keypoints[:, :1]),
        pinned.keypoints[:1, 0].round(),
    )
    start, near_query = (
        tracks.timeline.times.searchsorted(frame[0]),
        time_to_keypoint[0] <= MOTION_WINDOW_FRAMES,
    )
    offset = tracks.tracks[:, start] - corrected[start]
    weight = np.exp(-0.5 * (length(offset) / (NEIGHBOR_SIGMA_FRACTION * short_side)) ** 2)
    rows = np.flatnonzero(weight > MIN_PROPAGATION_WEIGHT)
    xy, offset, weight = tracks.tracks[rows], offset[rows, None], weight[rows, None]
    deviation, query_xy = (
        length(xy - offset - original) / (SAME_MOTION_FRACTION * short_side),
        region.to_processing(corrected[[start]]),
    )
    edge = compute_color_contrast(
        frames, query_xy, frame.astype(int), region.scale * offset.swapaxes(0, 1)
    )
    # Require the same motion near the query, and no color edge on the line between the points.
    weight *= (deviation[:, near_query].max(1, keepdims=True) < 1) & (
        edge[0, :, :1] < EDGE_GRAY_LEVELS
    )
    # Two stationary points may belong to different objects, so require some common motion.
    weight *= (
        length(original[near_query] - original[start]).max() > SAME_MOTION_FRACTION * short_side
    )
    deviation = maximum_filter1d(deviation, PERSISTENCE_FRAMES, axis=1)
    shares_error = weight * np.exp(
        -0.5 * (deviation**2 + (time_to_keypoint.min(0) / PIN_INFLUENCE_FRAMES) ** 2)
    )
    confidence = maximum_filter1d(tracks.confidence[rows], PERSISTENCE_FRAMES, axis=1)
    moved = weight * pinned.corrected.confidence > np.maximum(
        confidence * (1 - shares_error), MIN_PROPAGATION_WEIGHT
    )
    moved &= length(xy - offset - corrected) > MIN_CORRECTION_FRACTION * short_side
    tracks.tracks[rows] = np.where(moved[..., None], corrected + offset, xy)
    # A lost position was judged where it no longer is.
    point, time = np.nonzero(moved & is_lost(tracks.subset(rows)))
    for name in ("visible", "visibility", "confidence", "sigma"):
        tracks.arrays[name][rows[point], time] = pinned.corrected.arrays[name][0, time]


@dataclass(frozen=True)
class ControlPoints:
    """P pinned tracks that constrain the warps between frames in their neighborhood.

    Source: S. Schaefer et al., "Image Deformation Using Moving Least Squares", 2006.

    Attributes:
        xy: (P, T, 2) corrected positions in processing pixels.
        original_xy: (P, T, 2) positions before pinning.
        visible: (P, T) visibility flags.
        sigma: Standard deviation of each point's Gaussian influence, in processing pixels.
    """

    xy: np.ndarray
    original_xy: np.ndarray
    visible: np.ndarray
    sigma: float

    @classmethod
    def from_pinned(cls, pinned: Collection[PinnedTrack], region: Region, num_frames: int) -> Self:
        """Create control points from pinned tracks that have one position per frame."""
        positions = np.array(
            [(track.corrected.tracks, track.original.tracks) for track in pinned], np.float32
        )
        xy, original_xy = region.to_processing(positions.reshape(-1, 2, num_frames, 2)).swapaxes(
            0, 1
        )
        visible = np.array([track.corrected.visible for track in pinned], bool).reshape(
            -1, num_frames
        )
        return cls(xy, original_xy, visible, WARP_SIGMA_FRACTION * min(region.size))

    def correct(
        self, target: int, source: int, points: np.ndarray, warped: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Correct a warp from frame `target` to frame `source` near the control points.

        Args:
            target: Index of the frame that contains `points`.
            source: Index of the frame that they are warped to.
            points: (N, 2) positions in the target frame, in processing pixels.
            warped: (N, 2) uncorrected positions in the source frame.

        Returns:
            (N, 2) corrected positions and an (N,) score of their visibility in the source frame: 1
            for visible, -1 for not visible, and 0 for unknown.
        """
        corrected, visibility = warped.copy(), np.zeros(len(points), np.float32)
        for xy, original_xy, visible in zip(self.xy, self.original_xy, self.visible, strict=True):
            motion = xy[source] - xy[target]
            if length(original_xy[source] - original_xy[target] - motion) < MIN_MOTION_CHANGE_PX:
                continue  # keep the warp, which also models local rotation
            near = self._compute_weight(points, xy[target])
            # A distant pixel that the warp maps onto the control point is a false match.
            mismatched = self._compute_weight(warped, xy[source]) * (1 - near)
            corrected += near[:, None] * (points + motion - warped)
            visibility = (
                (1 - near - mismatched) * visibility
                + near * visible[[source, target]].all()
                - mismatched
            )
        return corrected, visibility

    def _compute_weight(self, points: np.ndarray, center: np.ndarray) -> np.ndarray:
        """Compute the Gaussian influence (N,) of a control point at `center` on `points` (N, 2)."""
        return np.exp(-0.5 * (length(points - center) / self.sigma) ** 2)
