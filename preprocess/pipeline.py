"""The preprocessing stages in order.

`omni.preprocess.job` decides which of them are pending, and `omni.preprocess.stages` writes them.
"""

import logging
from dataclasses import replace
from pathlib import Path

from omni.config import Config
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource, open_configured_video
from omni.preprocess import stages
from omni.preprocess.job import CutoutJob, Job, Labels
from omni.preprocess.objects.cutouts import (
    choose_cutout_side,
    hash_cutout,
    make_cutout_renderer,
    plan_cutouts,
)
from omni.storage.key_frames import select_key_frames
from omni.storage.store import Store

__all__ = ["compute_flow", "find_objects", "prepare"]

logger = logging.getLogger(__name__)


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    cutouts: bool = True,
) -> Store:
    """Preprocess a video into the store of a run folder.

    The call can be interrupted at any time. Calling it again resumes the work and produces the same
    bytes as an uninterrupted call.

    Args:
        video: An open video, or the path of a video or image sequence.
        run: Run folder, created if missing.
        config: Settings; `data`, `flow`, `descriptors`, `objects` and `device` are used.
        masks: Object labels for some or all frames, or a path to load them from.
        progress: Whether to show progress bars on a terminal.
        cutouts: Whether to compute the flow of the objects' cutouts, or to leave it pending.

    Returns:
        The finished store.

    Raises:
        OmniError: The video or masks are unreadable, there are fewer than 2 frames, requested
            weights are unavailable, or there is not enough disk space.
    """
    source = video if isinstance(video, VideoSource) else open_configured_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    job = Job(source, Store.create(run), config, labels or {}, progress)
    job.check_resources()
    compute_flow(job)
    find_objects(job, cutouts)
    job.store.check()
    return job.store


def compute_flow(job: Job) -> None:
    """Run the stages up to the consistency maps, after which points can be tracked."""
    job.drop_outdated_stages()
    job.record_plan()
    stages.write_frames(job)
    stages.write_masks(job)
    if stages.write_key_frames(job):
        _plan_again(job)
    stages.write_descriptors(job)
    if stages.record_dissolves(job):  # the flow now has other pairs
        _plan_again(job)
    stages.write_flow(job)
    stages.write_consistency(job)


def find_objects(job: Job, cutouts: bool = True) -> None:
    """Run the stages that follow `compute_flow`; see `prepare` for `cutouts`."""
    stages.write_chained(job)
    stages.write_objects(job)
    key = job.keys["cutouts"]
    if cutouts and key and not job.store.has("cutouts", key):
        with job.time_stage("cutouts"):
            _write_cutouts(job)


def _plan_again(job: Job) -> None:
    job.plan()
    job.check_resources()
    job.drop_outdated_stages()
    job.record_plan()


def _write_cutouts(job: Job) -> None:
    """Preprocess the cutout of each object that is hard to track, as a video of its own."""
    planned = plan_cutouts(select_key_frames(job.store), job.config.objects.cutouts)
    planned = [replace(cutout, frames=job.store.key_frames[cutout.frames]) for cutout in planned]
    cutouts = {hash_cutout(cutout, job.store): cutout for cutout in planned}
    side = choose_cutout_side(job.store.size)
    for number, (name, cutout) in enumerate(cutouts.items(), 1):
        logger.info("cutout %d of %d: object %d", number, len(cutouts), cutout.label)
        render = make_cutout_renderer(cutout, job.store)
        video = job.enhanced_source.derive(cutout.frames, (side, side), render, name)
        part = CutoutJob(video, job.store.file("cutouts") / name, job)
        part.check_resources()
        compute_flow(part)
    job.store.record_cutouts(job.keys["cutouts"], cutouts)
