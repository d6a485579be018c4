"""Select the long tracks that train and validate the fit of a window."""

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks, Supervision

__all__ = ["build_supervision"]


def build_supervision(tracks: LongTracks, config: Config) -> Supervision:
    """Keep the long tracks that are seen in their window, and hold out some of them."""
    peak = tracks.confidence.amax(1)  # many tracks are seen only in other windows
    seen = tracks.subset((peak > 0.5) | (peak == peak.max()))
    return seen.hold_out(config.sampling.held_out, config.seed)
