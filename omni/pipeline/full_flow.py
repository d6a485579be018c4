"""Compute on demand the flow that a run would have if it kept every frame.

Between its key frames, a run has only cheap flow. That is not enough where the flow is itself the
result: for the baselines, and for exported motion vectors.
"""

import logging

from omni.pipeline.job import Job
from omni.pipeline.plan import Plan
from omni.pipeline.preprocessing import complete_store, keep_only_flow, list_stages_up_to
from omni.pipeline.run import Run
from omni.pipeline.saved_request import read_request
from omni.storage.lock import lock_run, wait_for_turn
from omni.storage.stage import EVIDENCE, FLOW
from omni.storage.store import Store

__all__ = ["open_full_flow"]

log = logging.getLogger(__name__)


def open_full_flow(run: Run, adjacent_only: bool = False) -> Store:
    """Return a store with full flow in every frame: the run's own, or one in a folder within it.

    Raises:
        OmniError: The run has key frames, and its video is missing or its folder is not writable.
    """
    store = run.store
    if len(store.key_frames) == store.num_frames:
        return store
    pairs = {"pairs": "sparse", "max_gap": 1} if adjacent_only else {}
    config = keep_only_flow(run.config, **pairs)
    folder = store.folder / ("full_adjacent_flow" if adjacent_only else "full_flow")
    saved = read_request(run.folder)
    provider = saved.flow_provider if saved else ""
    with wait_for_turn(folder), lock_run(folder):
        stages = list_stages_up_to(EVIDENCE)
        plan = Plan(Job(run.video, Store.create(folder), config, stages, flow_provider=provider))
        if plan.steps[FLOW].is_written:
            log.info("computing the full flow of every frame, which %s keeps", folder)
        return complete_store(plan)
