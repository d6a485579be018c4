"""The effort stage: the map of the places and frames in which the networks are needed."""

from functools import partial

import numpy as np
from tqdm import tqdm

from omni.correspondences.trouble import find_needs
from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.task import Keys, Task
from omni.storage.effort import plan_need_cells
from omni.storage.key_frames import select_key_frames
from omni.storage.partial import PartialStage

__all__ = ["plan_effort"]


def plan_effort(job: Job, keys: Keys) -> Task:
    """Plan the map, unless the full effort is spent everywhere."""
    if job.config.effort == "full":
        return SKIPPED
    array = StoreArray((job.source.num_frames, *plan_need_cells(job.size)))
    return Task(array, partial(_write_effort, job))


def _write_effort(job: Job, stage: PartialStage, bar: tqdm) -> None:
    """Decide each key frame, and repeat its map up to the next."""
    store = job.store
    frames = np.split(np.arange(store.num_frames), store.key_frames[1:])
    pending = [k for k, own in enumerate(frames) if not stage.done[own].all()]
    for k, needs in zip(pending, find_needs(select_key_frames(store), pending), strict=True):
        stage.arrays["effort"][frames[k]] = needs
        for t in frames[k].tolist():
            bar.update(not stage.done[t])
            stage.mark_done(t)
