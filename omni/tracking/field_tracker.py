"""Tracks from the fitted field alone, as in OmniMotion: no flow is read at inference.

Shapes: N queries, T frames, M requested times.
"""

import numpy as np

from omni.runtime.progress import Progress
from omni.tracking.explanation import TRACK_SOURCES
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.candidates import FIELD
from omni.tracking.uncertainty import MIN_SIGMA_PX, estimate_inlier_probability

__all__ = ["FieldTracker"]


class FieldTracker(TrackPredictor):
    """Predicts tracks by mapping query rays through the canonical volume.

    It takes the arguments of `TrackPredictor`, with a fitted field, and applies manual corrections
    in the same way. The error ellipses are isotropic.
    """

    def _track_at(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress
    ) -> dict[str, np.ndarray]:
        assert self.field is not None
        estimate = self.field.track(queries, times)
        progress(len(queries))
        xy = self.region.to_processing(estimate.xy)
        elapsed = np.abs(times - queries[:, :1])
        reasons = self._find_unobservable(queries, xy, np.rint(times).astype(int))
        visibility = np.where(elapsed < 1e-3, 1, estimate.visibility)
        visibility *= ~np.any(list(reasons.values()), axis=0)
        sigma = MIN_SIGMA_PX + estimate.sigma * self.region.scale
        return {
            "tracks": estimate.xy,
            "visible": visibility > 0.5,
            # A point that no surface covers is invisible only because of its appearance.
            "unverified": (visibility > 0.5) | ((visibility > 0) & np.isnan(estimate.occluder)),
            "visibility": visibility,
            "confidence": visibility * estimate_inlier_probability(sigma, self.size),
            "sigma": sigma / self.region.scale,
            "aspect": np.ones_like(sigma),
            "correlation": np.zeros_like(sigma),
        }

    def _select_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        assert self.field is not None
        visibility, source = self.field.track(queries).visibility, TRACK_SOURCES[FIELD]
        return np.broadcast_to([source, ""], (*visibility.shape, 2)), visibility
