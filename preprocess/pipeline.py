"""`prepare`, which runs the preprocessing stages in order.

`omni.preprocess.job` decides which of them are pending, and `omni.preprocess.stages` writes them.
"""

import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path

from omni.config import Config
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource, open_configured_video
from omni.preprocess import stages
from omni.preprocess.cost import Workload
from omni.preprocess.job import CutoutJob, Job, Labels
from omni.preprocess.objects.cutouts import (
    choose_cutout_side,
    hash_cutout,
    plan_cutouts,
    render_cutout,
)
from omni.runtime.executor import Executor
from omni.storage.store import Store

__all__ = ["prepare"]

logger = logging.getLogger(__name__)


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    on_start: Callable[[Workload], None] = lambda work: None,
    on_flow: Callable[[Store], None] = lambda store: None,
    cutouts: bool = True,
    cluster: Executor | None = None,
) -> Store:
    """Preprocess a video into the store of a run folder.

    The call can be interrupted at any time. Calling it again resumes the work and produces the same
    bytes as an uninterrupted call.

    Args:
        video: An open video, or the path of a video or image sequence.
        run: Run folder, created if missing.
        config: Settings; `data`, `flow`, `descriptors`, `objects` and `device` are used.
        masks: Object labels for some or all frames, or a path to load them from. None keeps
            previously stored masks, and an empty dict drops them.
        progress: Whether to show progress bars on a terminal.
        on_start: Called with the pending work once inputs, weights and disk space are checked,
            before any stage changes.
        on_flow: Called once points can be tracked with the flow of the whole frames.
        cutouts: Whether to compute the flow of the objects' cutouts, or to leave it pending.
        cluster: Cluster that estimates the flow. All files are still written by this process.

    Returns:
        The finished store.

    Raises:
        OmniError: The video or masks are unreadable, there are fewer than 2 frames, requested
            weights are unavailable, or there is not enough disk space.
    """
    source = video if isinstance(video, VideoSource) else open_configured_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    store = Store.create(run)
    job = Job(source, store, config, labels, progress)
    if cluster:
        cluster.connect(store.run, config.device)
        job.cluster = cluster
    work = job.check_resources()  # a failure must leave finished stages and settings in place
    if not cutouts:
        work.pending.pop("cutouts", None)
    on_start(work)
    job.drop_outdated_stages()
    job.record_plan()

    stages.write_frames(job)
    stages.write_masks(job)
    stages.write_descriptors(job)
    stages.record_dissolves(job)
    stages.write_flow(job)
    stages.write_consistency(job)
    on_flow(store)
    stages.write_chained(job)
    stages.write_objects(job)
    if cutouts:
        _write_cutouts(job)
    store.check()
    return store


def _write_cutouts(job: Job) -> None:
    """Preprocess the cutout of each object that is hard to track, as a video of its own."""
    key = job.keys["cutouts"]
    if not key or job.store.has("cutouts", key):
        return
    cutouts = {
        hash_cutout(cutout, job.store): cutout
        for cutout in plan_cutouts(job.store, job.config.objects.cutouts)
    }
    side = choose_cutout_side(job.store)
    for number, (name, cutout) in enumerate(cutouts.items(), 1):
        logger.info("cutout %d of %d: object %d", number, len(cutouts), cutout.label)
        render = partial(render_cutout, cutout, job.store)
        video = job.enhanced_source.derive(cutout.frames, (side, side), render, name)
        _prepare_cutout(CutoutJob(video, job.store.file("cutouts") / name, job))
    job.store.record_cutouts(key, cutouts)


def _prepare_cutout(job: CutoutJob) -> None:
    """Run or resume the stages that the tracker needs of a cutout."""
    job.check_resources()
    job.drop_outdated_stages()
    job.record_plan()
    stages.write_frames(job)
    stages.write_flow(job)
    stages.write_consistency(job)
