"""Process the items of a stage in parallel, recording progress so that it can resume."""

import time
from collections.abc import Callable, Sequence
from contextlib import closing

import numpy as np
from tqdm import tqdm

from omni.runtime.threads import count_cores, run_tasks
from omni.storage.partial import PartialStage

__all__ = ["run_items", "worker_count"]

_FLUSH_INTERVAL_S = 10.0
"""Time after which a stage's finished items are flushed to disk."""


def worker_count(workers: int) -> int:
    """Return `workers` if positive, otherwise the number of cores."""
    return workers if workers > 0 else count_cores()


def run_items(
    stage: PartialStage,
    levels: Sequence[Sequence[int]],
    work: Callable[[Sequence[int]], None],
    workers: int,
    bar: tqdm,
    batch: int = 1,
) -> None:
    """Process the unfinished items of a stage in batches, and mark them as done.

    A partly finished batch is recomputed in full, because rounding can depend on which items are
    processed together.

    Args:
        stage: Stage that records which items are done.
        levels: Item indices grouped by dependency. Levels run in order, and the batches of one
            level run concurrently.
        work: Thread-safe function that writes the given items to the stage's arrays.
        workers: Number of threads.
        bar: Progress bar, advanced once per finished item.
        batch: Number of items per call of `work`.
    """
    _raise_mmap_threshold()
    last_flush = time.monotonic()

    def run(group: Sequence[int]) -> Sequence[int]:
        work(group)
        return group

    for level in levels:
        groups = [level[first : first + batch] for first in range(0, len(level), batch)]
        pending = [group for group in groups if not stage.done[group].all()]
        # Closing waits for the threads, which must not write to a stage that has been released.
        with closing(run_tasks(run, pending, workers)) as finished:
            for group in finished:
                for item in group:
                    bar.update(not stage.done[item])
                    stage.mark_done(item)
                if time.monotonic() - last_flush > _FLUSH_INTERVAL_S:
                    stage.flush()
                    last_flush = time.monotonic()


def _raise_mmap_threshold() -> None:
    """Make glibc reuse freed blocks of up to 32 MB instead of returning them to the system.

    Otherwise every array above 128 KB causes page faults, which take 10% of the flow computation.
    glibc raises its threshold to the largest mapped block freed so far (see "dynamic mmap
    threshold" in mallopt(3)). The block allocated here is never written, so it uses no memory.
    Other allocators are unaffected.
    """
    np.empty(31 << 20, np.uint8)
