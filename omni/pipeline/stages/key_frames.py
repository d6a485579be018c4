"""The key frames stage: choose the frames of each shot that get full flow."""

from collections.abc import Iterator
from functools import partial
from itertools import pairwise

import numpy as np
from tqdm import tqdm

from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.task import Keys, Task
from omni.preprocess.key_frames.choice import (
    MAX_GAP_FRAMES,
    MAX_KEY_FRACTION,
    MIN_FRAMES,
    choose_key_frames,
)
from omni.storage.partial import PartialStage
from omni.storage.store import Store

__all__ = ["estimate_key_frames", "list_chosen_frames", "list_hard_cuts", "plan_key_frames"]


def plan_key_frames(job: Job, keys: Keys) -> Task:
    """Plan the choice, unless the settings or the length of the video keep every frame."""
    count = job.source.num_frames
    if not job.config.flow.key_frame_motion or count < MIN_FRAMES:
        return SKIPPED
    return Task(StoreArray((count,), np.bool_), partial(_write_key_frames, job))


def _write_key_frames(job: Job, stage: PartialStage, bar: tqdm) -> None:
    store = job.store
    count = job.source.num_frames

    def choose(first: int) -> Iterator[list[int]]:
        bounds = [first, *(cut for cut in list_hard_cuts(store) if cut > first), count]
        for start, stop in pairwise(bounds):
            yield from choose_key_frames(
                store.frames, range(start, stop), job.config.flow.key_frame_motion
            )

    is_key = stage.arrays["key_frames"]
    finished = int(np.r_[stage.done, False].argmin())
    previous = int(np.flatnonzero(is_key[:finished]).max(initial=-1))
    for chosen in choose(max(previous, 0)):
        # In this order, an interruption never leaves a part of a group at the finished start.
        for t in range(chosen[-1], previous, -1):
            is_key[t] = t in chosen
            bar.update(not stage.done[t])
            stage.mark_done(t)
        previous = chosen[-1]
        store.release()
        if is_key[: previous + 1].sum() > MAX_KEY_FRACTION * count:
            stage.meta["frames"] = []
            bar.update(int((~stage.done).sum()))
            return
    stage.meta["frames"] = np.flatnonzero(is_key).tolist()


def list_hard_cuts(store: Store) -> list[int]:
    """List the first frame after each cut that is no dissolve."""
    metadata = store.meta("frames")
    return [cut for cut in metadata["cuts"] if cut not in metadata.get("dissolves", [])]


def list_chosen_frames(job: Job, keys: Keys) -> list[int]:
    """Return the result of the stage; empty if it keeps every frame, or is skipped.

    While the stage is pending, the previous result stands, so that no flow is dropped in vain.
    """
    store = job.store
    if not keys["key_frames"] or store.keys["frames"] != keys["frames"]:
        return []
    if store.keys["key_frames"] == keys["key_frames"]:
        return store.meta("key_frames")["frames"]
    return job.once(_read_previous_choice, store)  # which is about to be dropped


def _read_previous_choice(store: Store) -> list[int]:
    if store.keys["key_frames"]:
        return store.meta("key_frames")["frames"]
    return store.meta("flow").get("key_frames", []) if store.keys["flow"] else []


def estimate_key_frames(job: Job, keys: Keys) -> np.ndarray:
    """Return the chosen frames, and those on both sides of each dissolve and jump.

    While the choice is pending, return the fewest that it may make.
    """
    count = job.source.num_frames
    if keys["key_frames"] and not job.store.has("key_frames", keys["key_frames"]):
        return np.r_[0 : count - 1 : MAX_GAP_FRAMES, count - 1]
    if not (chosen := list_chosen_frames(job, keys)):
        return np.arange(count)
    metadata = job.store.meta("frames")
    cuts = np.array([0, *metadata["cuts"], count])
    jumps = [t for before, after in metadata.get("jumps", []) for t in range(before, after + 1)]
    return np.intersect1d(np.arange(count), [*chosen, *cuts, *(cuts - 1), *jumps])
