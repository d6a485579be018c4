"""Combine the long tracks of a window with pins to supervise its fit.

A pin is a position that the user has set manually for one track in one frame.
"""

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.interface import IMPORTED, MIN_SIGMA_PX
from omni.correspondences.long_tracks import LongTracks, Supervision
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["build_supervision"]

PINNED_FRACTION = 0.25
"""Fraction of the supervision made up of pinned tracks, which would otherwise rarely be sampled."""


def build_supervision(
    tracks: LongTracks, store: Store, config: Config, pinned: Tracks | None = None
) -> Supervision:
    """Hold out some of the long tracks of a window, and add the pinned tracks to the others.

    Args:
        tracks: Long tracks in the frames of the window.
        store: Preprocessed video, or a window of it.
        config: Settings of the run.
        pinned: Manually pinned tracks, if any. They are repeated to make up `PINNED_FRACTION`.
    """
    peak = tracks.confidence.amax(1)  # many tracks are seen only in other windows
    split = tracks.subset((peak > 0.5) | (peak == peak.max())).hold_out(
        config.sampling.held_out, config.seed
    )
    parts = [split.training]
    if pinned is not None:
        count = round(PINNED_FRACTION / (1 - PINNED_FRACTION) * sum(len(part.xy) for part in parts))
        repeated = np.arange(max(len(pinned.tracks), count)) % len(pinned.tracks)
        parts.append(_convert_to_long_tracks(pinned, store).subset(repeated))
    return Supervision(LongTracks.concatenate(parts), split.held_out)


def _convert_to_long_tracks(tracks: Tracks, store: Store) -> LongTracks:
    """Convert tracks in original pixels to supervision in processing pixels."""
    tracks = tracks.select_times(np.array(store.span))
    arrays = (
        np.nan_to_num(store.region.to_processing(tracks.tracks)).astype(np.float32),
        np.fmax(tracks.sigma * store.region.scale, MIN_SIGMA_PX).astype(np.float32),
        (tracks.visible & np.isfinite(tracks.tracks).all(-1)).astype(np.float32),
        np.full(tracks.sigma.shape, IMPORTED, np.uint8),
    )
    return LongTracks.from_positions(*map(torch.from_numpy, arrays))
