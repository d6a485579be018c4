"""The stages that follow preprocessing, from the long tracks to the tracks of every pixel.

Each function is the `run` of a stage in `omni.storage.stage`. It receives the inputs of the
command, the run, and what the functions of the earlier stages have returned. It leaves its result
in the run folder, unless that is up to date.
"""

import logging
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import replace
from typing import Any

from omni.errors import OmniError
from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.previews import update_dense_video, update_previews, write_plate
from omni.pipeline.outputs.quality import update_quality
from omni.pipeline.outputs.track_files import (
    locate_tracks,
    select_dense_pixels,
    write_dense_tracks,
    write_tracks,
)
from omni.pipeline.request import IMPORT_OPTIONS
from omni.pipeline.run import Run
from omni.pipeline.saved_request import read_request, write_request
from omni.pipeline.stages.correspondences import LongTrackFiles, compute_long_tracks
from omni.pipeline.stages.fitting import fit_field
from omni.pipeline.stages.matches import import_matches
from omni.runtime.threads import count_threads, run_alongside
from omni.storage.stage import DENSE, FIT, LONG_TRACKS, PREVIEWS, QUALITY, TRACKS, Stage
from omni.tracking.factory import needs_original_frames
from omni.tracking.predictor import Audit

log = logging.getLogger(__name__)

Results = Mapping[Stage, Any]
"""Return value of each stage that has run in this command."""


def import_tracks(inputs: Inputs, run: Run, results: Results) -> None:
    """Check another tracker's tracks against the flow, and store them.

    A request is saved before its stages run, so that an interrupted command can be continued. If
    the tracks fail this check, the run therefore gets its earlier `IMPORT_OPTIONS` back.
    """
    folder = inputs.folder
    try:
        import_matches(run.store, inputs.config, inputs.request, inputs.video, inputs.keeps_matches)
    except OmniError as error:
        option = "--matches" if inputs.request.tracker is None else "--tracker"
        earlier = inputs.earlier_request.select(IMPORT_OPTIONS)
        if (saved := read_request(folder)) is None:
            raise
        if saved.request.select(IMPORT_OPTIONS) == earlier:
            note = f"To drop the saved {option}, run `omni optimize VIDEO -o {folder} [options]`"
        else:
            write_request(folder, replace(saved, request=replace(saved.request, **earlier)))
            note = f"The run has not saved this {option}"
        error.args = (f"{error}. {note}",)
        raise


def chain_flow(inputs: Inputs, run: Run, results: Results) -> LongTrackFiles:
    """Chain the flow into long tracks."""
    return compute_long_tracks(run.store, inputs.config, inputs.cluster)


def fit(inputs: Inputs, run: Run, results: Results) -> bool:
    """Fit the field to the long tracks; return whether `write_plate` was called meanwhile."""
    stages = inputs.stages
    video = inputs.video
    if DENSE in stages and inputs.request.label is not None:
        select_dense_pixels(run, inputs.request)  # a wrong label must not cost the time of a fit

    def prepare_frames() -> None:
        if needs_original_frames(run.config, has_field=True):
            run.original_frames.preload()
        if PREVIEWS in stages and video is not None:
            write_plate(run, video)

    # A first fit leaves cores idle, which prepare the frames for the outputs.
    is_first = not run.paths.checkpoint.is_file()
    works_ahead = video is not None and is_first and TRACKS in stages and count_threads() > 1
    with run_alongside(prepare_frames) if works_ahead else nullcontext():
        fit_field(
            run.store, inputs.config, results[LONG_TRACKS], inputs.cluster, inputs.request.previews
        )
    return works_ahead and PREVIEWS in stages


def track_queries(inputs: Inputs, run: Run, results: Results) -> Audit | None:
    """Write the tracks of the queries, and return them if they are new."""
    return write_tracks(run, inputs)


def assess_tracks(inputs: Inputs, run: Run, results: Results) -> dict[str, Any]:
    """Estimate how reliable the tracks are, and return that summary."""
    quality = update_quality(run, results[TRACKS])
    if inputs.stages[-1] != QUALITY:  # the rest takes a while
        log.info("the tracks are ready: %s", locate_tracks(run)[0])
    return quality


def draw_previews(inputs: Inputs, run: Run, results: Results) -> None:
    """Draw the tracks and the field in videos."""
    update_previews(run, inputs.video, locate_tracks(run)[0], has_plate=results.get(FIT, False))


def track_pixels(inputs: Inputs, run: Run, results: Results) -> None:
    """Write the dense tracks, and their preview."""
    write_dense_tracks(run, inputs)
    if inputs.request.previews:
        update_dense_video(run, inputs.video)
