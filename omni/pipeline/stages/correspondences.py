"""The long tracks stage: track sampled points through each window with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.supervision import track_samples
from omni.pipeline.stages.matches import load_matches
from omni.pipeline.stages.runner import locate_results, run_stage
from omni.storage.results import Arrays, WindowResults
from omni.storage.stage import LONG_TRACKS
from omni.storage.store import Store

__all__ = ["compute_long_tracks", "locate_long_tracks"]


def compute_long_tracks(
    store: Store, config: Config, cluster: Cluster | None = None
) -> WindowResults[LongTracks]:
    """Complete the long tracks of a preprocessed video; see `run_stage`."""
    return run_stage(LONG_TRACKS, _track_window, store, config, cluster, LongTracks.from_arrays)


def locate_long_tracks(store: Store, config: Config) -> WindowResults[LongTracks]:
    """Return the files of the long tracks, without computing the missing ones."""
    return locate_results(LONG_TRACKS, store, config, LongTracks.from_arrays)


def _track_window(window: Store, config: Config, device: torch.device) -> Arrays:
    return track_samples(window, config, device, load_matches(window.run)).to_arrays()
