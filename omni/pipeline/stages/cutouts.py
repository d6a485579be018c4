"""The cutouts stage: preprocess each object that is hard to track as a video of its own."""

import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from omni.config import DataConfig
from omni.geometry.cutout import Cutout
from omni.io.video.source import VideoSource
from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.plan import Plan
from omni.pipeline.preprocessing import complete_store, keep_only_flow, list_stages_up_to
from omni.pipeline.task import Keys, Task
from omni.preprocess.objects.cutouts import (
    choose_cutout_side,
    hash_cutout,
    make_cutout_renderer,
    plan_cutouts,
)
from omni.storage.key_frames import select_key_frames
from omni.storage.recipe import Stage
from omni.storage.stage import EVIDENCE
from omni.storage.store import Store

__all__ = ["compute_cutouts", "plan_cutout_flow"]

log = logging.getLogger(__name__)


class _Cutouts(StoreArray):
    """A folder with a store for each cutout, in place of an array."""

    def read(self, job: Job, stage: Stage) -> list[tuple[Cutout, Store]]:
        return job.store.open_cutouts()

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        with job.time_stage(stage.name, key):
            write(key)


def plan_cutout_flow(job: Job, keys: Keys) -> Task:
    """Plan the cutouts, if there are objects and the settings allow any."""
    if not (keys["objects"] and job.config.objects.cutouts):
        return SKIPPED
    return Task(_Cutouts(), partial(_write_cutouts, job))


def _write_cutouts(job: Job, key: str) -> None:
    store = job.store
    planned = plan_cutouts(select_key_frames(store), job.config.objects.cutouts)
    planned = [replace(cutout, frames=store.key_frames[cutout.frames]) for cutout in planned]
    cutouts = {hash_cutout(cutout, store): cutout for cutout in planned}
    compute_cutouts(job, cutouts, store.file("cutouts"))
    store.record_cutouts(key, cutouts)


def compute_cutouts(job: Job, cutouts: dict[str, Cutout], folder: Path) -> None:
    """Complete the store of each cutout in the subfolder with its name."""
    store = job.store
    side = choose_cutout_side(store.size)
    for number, (name, cutout) in enumerate(cutouts.items(), 1):
        log.info("cutout %d of %d: object %d", number, len(cutouts), cutout.label)
        render = make_cutout_renderer(cutout, store)
        video = job.enhanced_source.derive(cutout.frames, (side, side), render, name)
        complete_store(Plan(_make_job(job, video, folder / name)))


def _make_job(parent: Job, video: VideoSource, folder: Path) -> Job:
    """Return the job of a cutout, which needs only its frames and their checked flow."""
    data = DataConfig(resolution=0, remove_fixed_pattern=False)
    config = keep_only_flow(replace(parent.config, data=data), resolution=0)
    stages = list_stages_up_to(EVIDENCE)
    shared = {k: getattr(parent, k) for k in ("progress", "cluster", "flow_provider", "memo")}
    job = Job(video, Store.create(folder), config, stages, parent=parent, **shared)
    if parent.cluster and parent.cluster.queued:  # a cutout is too little work to wait in a queue
        job = replace(job, cluster=None, flow_provider="")
    return job
