"""Write the tracks that need no field: `preliminary.npz`, and later `chains.npz`."""

import logging
from dataclasses import replace
from pathlib import Path

import numpy as np

from omni import __version__
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries
from omni.correspondences.selection.network import SELECTOR_WEIGHTS_PATH
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries
from omni.pipeline.run import Run
from omni.runtime.files import remove
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.runtime.provenance import code_revision
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.storage.settings import apply_thread_limit
from omni.storage.store import Store
from omni.tracking.visibility.rules import VISIBLE_PROBABILITY

__all__ = ["write_flow_tracks", "write_preliminary_tracks"]

log = logging.getLogger(__name__)


def write_preliminary_tracks(store: Store, queries: np.ndarray) -> None:
    """Track valid queries (N, 3) by chaining flow alone, and write them to `preliminary.npz`.

    Args:
        store: Store with finished flow and consistency maps.
        queries: Points (t, y, x) in original pixels.

    Raises:
        OmniError: The file cannot be written.
    """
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


def write_flow_tracks(run: Run, queries: Queries = None) -> Path:
    """Write the tracks from chained flow to `chains.npz`, unless that file is up to date."""
    path, points = run.paths.chains, run.queries(queries)

    def compute_key() -> str:
        """Hash the code, settings and files that determine whether the tracks are up to date."""
        # The output is hashed too, so that a damaged or replaced file is rewritten.
        stored = [run.store.manifest[part] for part in ("stages", "video")]
        files = digest_files(path, run.paths.matches, SELECTOR_WEIGHTS_PATH)
        return digest(
            __version__, code_revision(), stored, vars(run.config.tracking), points.tolist(), files
        )

    apply_thread_limit(run.config)
    if run.report.get("stages", {}).get("chains", {}).get("key") == compute_key():
        log.info("the tracks from optical flow are up to date")
        remove(run.paths.preliminary)
        return path
    with record_stage(run.folder, "chains") as record:
        predictor = run.uncorrected().without_fit().predictor
        with progress_bar("chaining flow", len(points), unit="tracks") as bar:
            tracks = predictor.tracks(points, None, bar.update)
        replace(tracks, output_guard=None).save(path)  # the guard protects this very file
        record["key"] = compute_key()
        if len(points):
            record["visible"] = round(float(tracks.visible.mean()), 4)
            record["median_sigma"] = round(float(np.median(tracks.sigma)), 3)
    remove(run.paths.preliminary)
    return path
