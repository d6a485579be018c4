"""Build long-range supervision for the fit from flow chains, imported tracks and pins.

A flow chain is a track made by composing optical flows from frame to frame. A pin is a position
that the user has set manually for one track in one frame.
"""

import numpy as np
import torch

from omni.field.sampling import LongTracks
from omni.geometry.coords import pixel_centers
from omni.io.tracks.api import Tracks
from omni.runtime.progress import fractional_progress, progress_bar
from omni.storage.store import Store
from omni.tracking.chaining import STRICT, chain_flows
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.imported import ImportedTracks

__all__ = ["chain_grid_tracks", "convert_to_long_tracks", "build_long_tracks"]

PINNED_FRACTION = 0.25
"""Fraction of the supervision made up of pinned tracks, which would otherwise rarely be sampled."""

MIN_SUPERVISION_SIGMA_PX = 0.25
"""Lower bound on the standard deviation of a supervising track."""

MAX_TRACKS = 12000
"""Approximate maximum number of flow chains."""

QUERY_INTERVAL_FRAMES = 8
"""Interval between the query frames of the flow chains."""


def build_long_tracks(
    store: Store, matches: Tracks | None = None, pinned: Tracks | None = None
) -> LongTracks:
    """Collect the tracks that supervise the fit beyond the longest stored flow.

    Args:
        store: Preprocessed frames and flows.
        matches: Tracks imported from another tracker, if any.
        pinned: Manually pinned tracks, if any. They are repeated to make up `PINNED_FRACTION`.
    """
    parts = [chain_grid_tracks(store)]
    if matches is not None:
        parts.append(convert_to_long_tracks(matches, store))
    if pinned is not None:
        count = round(PINNED_FRACTION / (1 - PINNED_FRACTION) * sum(len(part.xy) for part in parts))
        repeated = np.arange(max(len(pinned.tracks), count)) % len(pinned.tracks)
        parts.append(convert_to_long_tracks(pinned, store).subset(repeated))
    return LongTracks.concatenate(parts)


def chain_grid_tracks(store: Store, frames: np.ndarray | None = None) -> LongTracks:
    """Chain flows from a grid of points on the given frames, by default every eighth.

    Only strictly cycle-consistent positions are marked visible; see `omni.tracking.chaining`.
    """
    frames = np.arange(0, store.num_frames, QUERY_INTERVAL_FRAMES) if frames is None else frames
    area = store.size[0] * store.size[1]
    stride = max(4, int(np.ceil(np.sqrt(area * len(frames) / MAX_TRACKS))))
    points = pixel_centers(store.size, stride).reshape(-1, 2)
    queries = np.repeat(frames, len(points)), np.tile(points, (len(frames), 1))
    with progress_bar("long tracks", len(queries[0]), unit="tracks") as bar:
        chains = chain_flows(
            FlowGraph(store), *queries, None, fractional_progress(bar.update, len(queries[0]))
        )
    visible = chains.level == STRICT
    sigma = np.where(visible, np.maximum(chains.sigma, MIN_SUPERVISION_SIGMA_PX), 1)
    arrays = (array.swapaxes(0, 1).astype(np.float32, "C") for array in (chains.xy, sigma, visible))
    return LongTracks(*map(torch.from_numpy, arrays))


def convert_to_long_tracks(tracks: Tracks, store: Store) -> LongTracks:
    """Convert tracks in original pixels to supervision in processing pixels."""
    imported = ImportedTracks(tracks, store)
    arrays = (
        imported.xy,
        np.maximum(imported.sigma, MIN_SUPERVISION_SIGMA_PX),
        imported.visible.astype(np.float32),
    )
    return LongTracks(*map(torch.from_numpy, arrays))
