"""The last stage: write the tracks of the queries, and the previews that show them."""

import logging

from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline.outputs.exports import export
from omni.pipeline.outputs.flow_tracks import write_flow_tracks
from omni.pipeline.outputs.previews import visualize
from omni.pipeline.run import Run
from omni.pipeline.stages.request import Request
from omni.runtime.files import remove
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks

__all__ = ["export_tracks", "write_previews"]

log = logging.getLogger(__name__)


def export_tracks(run: Run, request: Request) -> None:
    """Write `tracks.npz` or, without a fit, `chains.npz`. Neither has manual corrections."""
    if not request.fit:
        path = write_flow_tracks(run, request.queries)
        if request.queries is not None:
            warn_about_lost_tracks(Tracks.load(path), run.predictor.rules)
        return
    export(run, None, request.queries, edits=False)
    remove(run.paths.preliminary)
    if request.previews or request.refit:  # they take a while longer
        log.info("the tracks are ready: %s", run.paths.tracks)


def write_previews(run: Run, request: Request, video: VideoSource | None) -> None:
    """Write the videos and logs of `visualize`, reusing the result of `export_tracks`."""
    tracks = Tracks.load(run.paths.tracks if request.fit else run.paths.chains)
    shows_queries = not request.fit and request.queries is not None
    visualize(run, video, tracks if shows_queries else None, precomputed=tracks)
