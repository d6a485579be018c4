"""Select the long tracks that train and validate the fit of a window."""

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks, Supervision

__all__ = ["build_supervision"]


def build_supervision(tracks: LongTracks, config: Config) -> Supervision:
    """Keep the long tracks that are seen in their window, and hold out some of them."""
    peak_confidence = tracks.confidence.amax(1)
    is_seen = peak_confidence > 0.5  # many tracks are seen only in other windows
    # If no track is seen, the most confident ones remain, so that the fit has some supervision.
    is_best = peak_confidence == peak_confidence.max()
    seen = tracks.subset(is_seen | is_best)
    return seen.hold_out(config.sampling.held_out, config.seed)
