"""Propagate the correction of a pinned track to the tracks and warps around it.

Shapes: P pinned tracks, N other points, T times. Positions are in original pixels unless noted.
`_FRACTION` constants are relative to the region's short side.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Self

import numpy as np
from scipy.ndimage import maximum_filter1d

from omni.correspondences.appearance import compute_color_contrast
from omni.geometry.coords import length
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.tracking.edits.pins import PinnedTrack
from omni.tracking.visibility.rules import is_lost

__all__ = ["PIN_INFLUENCE_FRAMES", "ControlPoints", "propagate_pin"]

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
