"""Tracks from the fitted field alone, as in OmniMotion: no flow is read at inference.

Shapes: N queries, T frames, M requested times.
"""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.runtime.progress import Progress
from omni.tracking.predictor import TrackPredictor
from omni.tracking.uncertainty import MIN_SIGMA_PX

__all__ = ["FieldTracker"]

SIGMA_PER_ROOT_FRAME_PX = 0.25
"""Drift of a track per square root of the frames since its query, at a 256 px short side."""

SIGMA_PER_CYCLE_ERROR = 0.5
"""Increase of the standard deviation per pixel of cycle error."""

CONFIDENCE_RADIUS_PX = 6.0
"""Error up to which a position counts as correct in `Tracks.confidence`, at a 256 px short side."""


class FieldTracker(TrackPredictor):
    """Predicts tracks by mapping query rays through the canonical volume.

    It takes the arguments of `TrackPredictor`, with a fitted field, and applies manual corrections
    in the same way. The paper has no uncertainty; sigma here is a rough isotropic estimate from the
    time since the query and the field's cycle error.
    """

    def _track_at(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress
    ) -> dict[str, np.ndarray]:
        assert self.field_predictor is not None
        estimate = self.field_predictor.predict(queries, times, progress)
        elapsed, scale = np.abs(times - queries[:, :1]), min(self.size) / REFERENCE_SIDE_PX
        reasons = self._find_unobservable(queries, estimate.xy, np.rint(times).astype(int))
        visibility = np.where(elapsed < 1e-3, 1, estimate.visibility)
        visibility *= ~np.any(list(reasons.values()), axis=0)
        drift = SIGMA_PER_ROOT_FRAME_PX * scale * np.sqrt(elapsed)
        sigma = MIN_SIGMA_PX + drift + SIGMA_PER_CYCLE_ERROR * estimate.cycle_error
        within_radius = -np.expm1(-0.5 * (CONFIDENCE_RADIUS_PX * scale / sigma) ** 2)  # Rayleigh
        return {
            "tracks": self.region.to_original(estimate.xy),
            "visible": visibility > 0.5,
            "visibility": visibility,
            "confidence": visibility * within_radius,
            "sigma": sigma / self.region.scale,
            "aspect": np.ones_like(sigma),
            "correlation": np.zeros_like(sigma),
        }

    def _trace_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Attribute every position to the field, and return the field's visibility too."""
        assert self.field_predictor is not None
        visibility = self.field_predictor.predict(queries, np.arange(self.num_frames)).visibility
        return np.broadcast_to(["field", ""], (*visibility.shape, 2)), visibility
