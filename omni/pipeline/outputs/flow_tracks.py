"""Write the tracks that need no field: `preliminary.npz`, and later `chains.npz`."""

import logging
from dataclasses import replace

import numpy as np

from omni.config import Config
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries
from omni.pipeline.outputs.keys import has_tracks, record_tracks
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.storage.settings import apply_thread_limit
from omni.storage.stage import CHAINS
from omni.storage.store import Store
from omni.tracking.grid import make_default_queries
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks
from omni.tracking.visibility.rules import VISIBLE_PROBABILITY

__all__ = ["write_flow_tracks", "write_preliminary_tracks"]

log = logging.getLogger(__name__)


def write_preliminary_tracks(store: Store, config: Config, queries: np.ndarray | None) -> None:
    """Track valid queries (N, 3) by chaining flow alone, and write them to `preliminary.npz`.

    Args:
        store: Store with finished flow and consistency maps.
        config: Settings of the run.
        queries: Points (t, y, x) in original pixels. None selects the default grid.

    Raises:
        OmniError: The file cannot be written.
    """
    if queries is None:
        queries = make_default_queries(store, config.output)
    path, region, queries = RunPaths(store.run).preliminary, store.region, queries.reshape(-1, 3)
    starts = FrameQueries.from_points(queries, region, FlowGraph(store))
    with record_stage(store.run, "preliminary"):
        with progress_bar("preliminary tracks", len(queries), unit="tracks") as bar:
            positions, sigma, confidence = track_chains(
                store, starts.frames, starts.xy, progress=bar.update
            )
        Tracks(
            tracks=region.to_original(positions).astype(np.float32),
            visible=confidence > VISIBLE_PROBABILITY,
            visibility=confidence,
            confidence=confidence,
            sigma=(np.maximum(sigma, MIN_SIGMA_PX) / region.scale).astype(np.float32),
            query_points=queries.astype(np.float32),
            size=store.video_size,
            timeline=store.timeline,
        ).save(path)
    log.info("preliminary tracks, until better ones replace them: %s", path)


def write_flow_tracks(run: Run, queries: Queries = None) -> None:
    """Write the tracks from chained flow to `chains.npz`, unless that file is up to date."""
    path, points = run.paths.chains, run.queries(queries)
    run, request = run.uncorrected().without_fit(), points.astype(np.float32).tolist()
    if has_tracks(run, path, CHAINS, request):
        log.info("the tracks from optical flow are up to date")
        return
    apply_thread_limit(run.config)
    with record_stage(run.folder, "chains") as record:
        with progress_bar("chaining flow", len(points), unit="tracks") as bar:
            tracks = run.predictor.tracks(points, None, bar.update)
        replace(tracks, output_guard=None).save(path)  # the guard protects this very file
        if len(points):
            record["visible"] = round(float(tracks.visible.mean()), 4)
            record["median_sigma"] = round(float(np.median(tracks.sigma)), 3)
        lost = [] if queries is None else warn_about_lost_tracks(tracks, run.predictor.rules)
        record["lost_tracks"] = lost
    record_tracks(run, path, CHAINS, request)
