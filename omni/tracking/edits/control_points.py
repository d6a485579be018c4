"""Make the warps between frames follow pinned tracks.

Shapes: P pinned tracks, N warped points, T frames.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Self

import numpy as np

from omni.geometry.coords import length
from omni.geometry.region import Region
from omni.tracking.edits.pins import PinnedTrack

__all__ = ["ControlPoints"]

WARP_SIGMA_FRACTION = 0.04
"""Standard deviation of a pin's Gaussian influence, as a fraction of the region's short side."""

MIN_MOTION_CHANGE_PX = 0.5
"""Smallest change in the displacement between two frames for which a warp is corrected."""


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
        corrected = np.array([track.corrected.tracks for track in pinned], np.float32)
        original = np.array([track.track_original().tracks for track in pinned], np.float32)
        visible = np.array([track.corrected.visible for track in pinned], bool)
        return cls(
            xy=region.to_processing(corrected.reshape(-1, num_frames, 2)),
            original_xy=region.to_processing(original.reshape(-1, num_frames, 2)),
            visible=visible.reshape(-1, num_frames),
            sigma=WARP_SIGMA_FRACTION * min(region.size),
        )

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
        corrected = warped.copy()
        visibility = np.zeros(len(points), np.float32)
        for xy, original_xy, visible in zip(self.xy, self.original_xy, self.visible, strict=True):
            motion = xy[source] - xy[target]
            original_motion = original_xy[source] - original_xy[target]
            if length(original_motion - motion) < MIN_MOTION_CHANGE_PX:
                continue  # keep the warp, which also models local rotation

            near = self._compute_weight(points, xy[target])
            corrected += near[:, None] * (points + motion - warped)

            # A distant pixel that the warp maps onto the control point is a false match.
            mismatched = self._compute_weight(warped, xy[source]) * (1 - near)
            unaffected = 1 - near - mismatched
            visible_in_both = visible[[source, target]].all()
            visibility = unaffected * visibility + near * visible_in_both - mismatched
        return corrected, visibility

    def _compute_weight(self, points: np.ndarray, center: np.ndarray) -> np.ndarray:
        """Compute the Gaussian influence (N,) of a control point at `center` on `points` (N, 2)."""
        return np.exp(-0.5 * (length(points - center) / self.sigma) ** 2)
