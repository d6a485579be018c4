"""The cutouts stage: preprocess each object that is hard to track as a video of its own."""

import logging
from dataclasses import replace
from functools import partial
from pathlib import Path

from omni.config import DataConfig
from omni.io.video.source import VideoSource
from omni.pipeline.job import Job, Keys, Task
from omni.pipeline.preprocessing import Preprocessing, keep_only_flow
from omni.preprocess.objects.cutouts import (
    choose_cutout_side,
    hash_cutout,
    make_cutout_renderer,
    plan_cutouts,
)
from omni.storage.key_frames import select_key_frames
from omni.storage.stage import CUTOUTS, EVIDENCE
from omni.storage.store import Store

__all__ = ["plan_cutout_flow"]

log = logging.getLogger(__name__)


def plan_cutout_flow(job: Job, keys: Keys) -> Task:
    """Plan the stage, whose result is no array but a folder of stores."""
    if not (keys["objects"] and job.config.objects.cutouts):
        return Task(key="")
    key = CUTOUTS.key(keys, job.config)
    return Task(key=key, finish=partial(_write_cutouts, job, key))


def _write_cutouts(job: Job, key: str) -> None:
    store = job.store
    if store.has("cutouts", key):
        return
    with job.time_stage("cutouts", key):
        planned = plan_cutouts(select_key_frames(store), job.config.objects.cutouts)
        planned = [replace(cutout, frames=store.key_frames[cutout.frames]) for cutout in planned]
        cutouts = {hash_cutout(cutout, store): cutout for cutout in planned}
        side = choose_cutout_side(store.size)
        for number, (name, cutout) in enumerate(cutouts.items(), 1):
            log.info("cutout %d of %d: object %d", number, len(cutouts), cutout.label)
            render = make_cutout_renderer(cutout, store)
            video = job.enhanced_source.derive(cutout.frames, (side, side), render, name)
            part = _make_job(job, video, store.file("cutouts") / name)
            Preprocessing(part, last=EVIDENCE).complete_all()
        store.record_cutouts(key, cutouts)


def _make_job(parent: Job, video: VideoSource, folder: Path) -> Job:
    """Return the job of a cutout, which needs only its frames and their checked flow."""
    data = DataConfig(resolution=0, remove_fixed_pattern=False)
    config = keep_only_flow(replace(parent.config, data=data), resolution=0)
    job = replace(parent, source=video, store=Store.create(folder), config=config, parent=parent)
    if parent.cluster and parent.cluster.queued:  # a cutout is too little work to wait in a queue
        job = replace(job, cluster=None, flow_provider="")
    return replace(job, labels={}, is_timed=False)
