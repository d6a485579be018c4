"""Tracks as long-range supervision of the fit: integrated chains, and another tracker's tracks."""

import numpy as np
import torch

from omni.field.sampling import LongTracks
from omni.geometry.coords import pixel_centers
from omni.io.tracks.api import Tracks
from omni.runtime.progress import fractional_progress, progress_bar
from omni.storage.store import Store
from omni.tracking.chaining import STRICT, integrate
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.imported import ImportedTracks

__all__ = ["chain_grid_tracks", "imported_tracks", "build_long_tracks"]

PINNED = 0.25
"""Share of tracks pinned by hand: few of them would hardly ever be drawn."""

LEAST_SIGMA = 0.25
"""Pixels: no track is more certain."""

MAX_TRACKS = 12000
"""Most tracks integrated as long-range supervision."""

TRACK_FRAMES = 8
"""Frames between the query frames of those tracks."""


def build_long_tracks(
    store: Store, matches: Tracks | None = None, pinned: Tracks | None = None
) -> LongTracks:
    """Supervision of a fit beyond the longest stored flow.

    Args:
        store: finished preprocessing.
        matches: tracks of another tracker, if any.
        pinned: tracks through positions given by hand, if any; repeated until they make up PINNED.
    """
    parts = [chain_grid_tracks(store)]
    if matches is not None:
        parts.append(imported_tracks(matches, store))
    if pinned is not None:
        count = round(PINNED / (1 - PINNED) * sum(len(part.xy) for part in parts))
        repeated = np.arange(max(len(pinned.tracks), count)) % len(pinned.tracks)
        parts.append(imported_tracks(pinned, store).subset(repeated))
    return LongTracks.concatenate(parts)


def chain_grid_tracks(store: Store, frames: np.ndarray | None = None) -> LongTracks:
    """Chain flows from a grid of points on the given frames, by default every 8th.

    A track is used as far as its chain is STRICT (see `omni.tracking.chaining`).
    """
    frames = np.arange(0, store.num_frames, TRACK_FRAMES) if frames is None else frames
    area = store.size[0] * store.size[1]
    stride = max(4, int(np.ceil(np.sqrt(area * len(frames) / MAX_TRACKS))))
    points = pixel_centers(store.size, stride).reshape(-1, 2)
    queries = np.repeat(frames, len(points)), np.tile(points, (len(frames), 1))
    with progress_bar("long tracks", len(queries[0]), unit="tracks") as bar:
        chains = integrate(
            FlowGraph(store), *queries, None, fractional_progress(bar.update, len(queries[0]))
        )
    seen = chains.level == STRICT
    sigma = np.where(seen, np.maximum(chains.sigma, LEAST_SIGMA), 1)
    arrays = (each.swapaxes(0, 1).astype(np.float32, "C") for each in (chains.xy, sigma, seen))
    return LongTracks(*map(torch.from_numpy, arrays))


def imported_tracks(tracks: Tracks, store: Store) -> LongTracks:
    """Another tracker's tracks as long-range supervision, used where it predicts them visible."""
    found = ImportedTracks(tracks, store)
    arrays = found.xy, np.maximum(found.sigma, LEAST_SIGMA), found.seen.astype(np.float32)
    return LongTracks(*map(torch.from_numpy, arrays))
