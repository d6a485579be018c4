"""The method, from the frames of a video to its tracks. Start reading here."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.previews import update_dense_video, update_previews, write_plate
from omni.pipeline.outputs.quality import log_quality, update_quality
from omni.pipeline.outputs.track_files import (
    locate_tracks,
    select_dense_pixels,
    write_dense_tracks,
    write_tracks,
)
from omni.pipeline.run import Run
from omni.pipeline.stages.correspondences import compute_long_tracks
from omni.pipeline.stages.fitting import fit_field
from omni.pipeline.stages.matches import import_matches, withdraw_failed_import
from omni.pipeline.stages.preprocessing import Preprocessing
from omni.runtime.progress import StageProgress
from omni.runtime.threads import count_threads, run_alongside
from omni.tracking.factory import needs_original_frames

__all__ = ["run_stages"]

log = logging.getLogger(__name__)


def run_stages(inputs: Inputs, preprocessing: Preprocessing) -> Run:
    """Run the stages of a command in a locked run folder.

    Each stage leaves its result in the folder, and is skipped if that is up to date.
    """
    request = inputs.request
    config = inputs.config
    cluster = inputs.cluster
    stages = [name for name in inputs.stages if name not in inputs.kept]
    progress = StageProgress(stages)

    # Compute the optical flow between pairs of frames, and then that of each moving object.
    with progress.show("flow"):
        preprocessing.compute_flow()
    with progress.show("objects"):
        store = preprocessing.find_objects()

    # Check another tracker's tracks against the flow.
    if "imported tracks" in stages:
        with progress.show("imported tracks"), withdraw_failed_import(inputs):
            import_matches(store, config, request, inputs.video, inputs.keeps_matches)

    # Chain the flow into long tracks, and fit the canonical volume and its bijections to them.
    if "long tracks" in stages:
        with progress.show("long tracks"):
            long_tracks = compute_long_tracks(store, config, cluster)
    run = Run(inputs.folder, inputs.saved_config, config.device, inputs.video)
    if "dense tracks" in stages and request.label is not None:
        select_dense_pixels(run, request)  # a wrong label must not cost the time of a fit
    has_plate = False
    if "fit" in stages:
        with progress.show("fit"), _work_ahead(run, inputs, stages) as has_plate:
            fit_field(store, config, long_tracks, cluster)

    # The run can now track any point.
    if "fit" not in inputs.stages:
        run = run.without_fit()  # the folder may hold the fit of an earlier command
    path, _ = locate_tracks(run)
    quality = None
    if "tracks" in stages:
        with progress.show("tracks"):
            quality = update_quality(run, write_tracks(run, inputs))
        if stages[-1] != "tracks":  # the rest takes a while
            log.info("the tracks are ready: %s", path)
    if "previews" in stages:
        with progress.show("previews"):
            update_previews(run, inputs.video, path, has_plate)
    if "dense tracks" in stages:
        with progress.show("dense tracks"):
            write_dense_tracks(run, inputs)
            if request.previews:
                update_dense_video(run, inputs.video)
    if quality is not None:
        log_quality(quality)
    return run


@contextmanager
def _work_ahead(run: Run, inputs: Inputs, stages: list[str]) -> Iterator[bool]:
    """Prepare the frames for the outputs during a first fit, which leaves cores idle.

    Yields:
        Whether that includes `write_plate`.
    """
    video = inputs.video
    is_first = not run.paths.checkpoint.is_file()
    if video is None or not is_first or "tracks" not in stages or count_threads() == 1:
        yield False
        return

    def prepare() -> None:
        if needs_original_frames(run.config, has_field=True):
            run.original_frames.preload()
        if "previews" in stages:
            write_plate(run, video)

    with run_alongside(prepare):
        yield "previews" in stages
