"""Tracks from the fitted field alone, as in OmniMotion: no flow is read at inference.

Shapes: N queries, T frames, M requested times.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.interface import FIELD, MIN_SIGMA_PX, TRACK_SOURCES
from omni.field.motion import MotionField
from omni.geometry.region import Region
from omni.runtime.progress import Progress
from omni.tracking.trackers.interface import Ellipses, Estimate
from omni.tracking.visibility.rules import VisibilityRules

__all__ = ["FieldTracker"]


@dataclass(frozen=True)
class FieldTracker:
    """A `Tracker` that maps query rays through the canonical volume, with isotropic errors.

    Attributes:
        field: Fitted field.
        region: Processed region of the video.
        rules: Decides the visibility.
    """

    field: MotionField
    region: Region
    rules: VisibilityRules

    def estimate(self, queries: np.ndarray, times: np.ndarray, progress: Progress) -> Estimate:
        """Track queries (N, 3) to times (M,)."""
        tracks = self.field.track(queries, times)
        progress(len(queries))
        sigma = MIN_SIGMA_PX + tracks.sigma * self.region.scale
        visibility = self.rules.judge_field_tracks(queries, times, tracks, sigma)
        ellipses = Ellipses(sigma / self.region.scale, np.ones_like(sigma), np.zeros_like(sigma))
        return Estimate(tracks.xy, visibility, ellipses)

    def name_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Name the field as the only source (N, T, 2), and return its visibility (N, T)."""
        visibility = self.field.track(queries).visibility
        return np.broadcast_to([TRACK_SOURCES[FIELD], ""], (*visibility.shape, 2)), visibility
