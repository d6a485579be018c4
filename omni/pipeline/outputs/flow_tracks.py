"""Write the tracks that need no field to `chains.npz`."""

import logging
from dataclasses import replace

import numpy as np

from omni.io.tracks.queries import Queries
from omni.pipeline.outputs.keys import has_tracks, record_tracks
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar
from omni.storage.report import record_stage
from omni.storage.settings import apply_thread_limit
from omni.storage.stage import CHAINS
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks

__all__ = ["write_flow_tracks"]

log = logging.getLogger(__name__)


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
