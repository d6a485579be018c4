"""Carry out the plan of a command, with a progress bar for each group of stages."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

import numpy as np

from omni.pipeline.inputs import Inputs
from omni.pipeline.job import Job
from omni.pipeline.plan import Plan
from omni.pipeline.saved_request import write_request
from omni.pipeline.scheduler import schedule
from omni.pipeline.spans.plan import LongPlan
from omni.pipeline.spans.running import run_spans
from omni.pipeline.videos import is_preprocessed
from omni.preprocess.objects.clicks import cache_clicked_masks
from omni.runtime.files import remove_others
from omni.runtime.progress import collect_steps, show_stage
from omni.storage.manifest import FORMAT_VERSION
from omni.storage.previous import preserve_results
from omni.storage.publishing import publish_spans
from omni.storage.recipe import Stage
from omni.storage.report import record_stage
from omni.storage.settings import save_settings
from omni.storage.spans import plan_spans
from omni.storage.stage import FIT, FLOW, LONG_TRACKS, MASKS, MATCHES, list_stages
from omni.storage.store import Store
from omni.viz.selection import save_selection

__all__ = ["plan_command", "run_stages"]

log = logging.getLogger(__name__)


def plan_command(inputs: Inputs) -> Plan:
    """Judge every result that a run has or that a command wants. Nothing is written."""
    job = Job(
        inputs.video,
        Store.create(inputs.folder),
        inputs.config,
        inputs.stages,
        inputs.masks,
        cluster=inputs.cluster,
        flow_provider=inputs.saved.flow_provider,
        keeps_networks=inputs.keeps_networks,
        overwrite=inputs.overwrite,
        command=inputs,
    )
    if job.video and (spans := plan_spans(len(job.video), job.config.data.span)):
        return LongPlan(job, list_stages(), spans)
    return Plan(job, list_stages())


def run_stages(plan: Plan) -> None:
    """Save the request of a command in its locked run folder, and complete its stages."""
    job = plan.job
    folder = job.inputs.folder
    is_long = isinstance(plan, LongPlan)
    by_span = () if MATCHES in job.stages else (LONG_TRACKS, FIT)
    remaining = [s for s in job.stages if not (is_long and (s.is_preprocessing or s in by_span))]
    groups = _group_by_title(remaining)
    titles = ["spans"] * is_long + [*groups]
    *_, last_result = (s for s in job.stages if plan.steps[s].task.result.is_read_by_queries)
    is_at_risk = plan.replaces_results and is_preprocessed(folder)
    with ExitStack() as replacing:
        replacing.enter_context(preserve_results(folder, is_at_risk))
        _save_inputs(plan)
        if isinstance(plan, LongPlan):
            plan.begin()
            with show_stage("spans", titles):
                run_spans(plan)
            if last_result not in remaining:
                replacing.close()
        elif job.video and job.store.manifest["format_version"] != FORMAT_VERSION:
            publish_spans(job.store, [], None)
        with collect_steps(), schedule(plan) as complete:
            for title, stages in groups.items():
                with show_stage(title, titles), _time_preprocessing(plan, stages[0]):
                    for stage in stages:
                        complete(stage)
                        if stage is last_result:  # readers need not wait for the outputs
                            replacing.close()
    plan.conclude()
    if job.video and not is_long:
        remove_others(folder, job.paths.spans.name, ())


def _group_by_title(stages: Iterable[Stage]) -> dict[str, list[Stage]]:
    """Split consecutive stages by the progress bar that they share."""
    groups: dict[str, list[Stage]] = {}
    title = ""
    for stage in stages:
        title = stage.title or title or stage.name
        groups.setdefault(title, []).append(stage)
    return groups


def _save_inputs(plan: Plan) -> None:
    """Save the request first, so that an interrupted command can be continued."""
    inputs = plan.job.inputs
    save_settings(inputs.folder, inputs.saved_config)
    write_request(inputs.folder, inputs.saved)
    if (video := plan.job.video) is None:
        return
    if np.isnan(video.timeline.fps):
        log.info(
            "the frame rate is unknown: to get times in seconds, add --set data.fps=24 with "
            "the actual rate"
        )
    if inputs.request.objects and inputs.masks:
        cache_clicked_masks(inputs.masks, inputs.request.objects, video, inputs.folder)
    if inputs.masks and (plan.steps[MASKS].is_changed or not inputs.continues):
        save_selection(inputs.folder, video, inputs.masks)


@contextmanager
def _time_preprocessing(plan: Plan, stage: Stage) -> Iterator[None]:
    """Add the block to the entry `preprocess` of the report, if its stage belongs there."""
    if not stage.is_preprocessing or plan.job.video is None:
        yield
        return
    store = plan.job.store
    with record_stage(store.run, "preprocess", plan.steps[FLOW].key) as record:
        try:
            yield
        finally:
            record["key"] = plan.steps[FLOW].key  # the choice of key frames changes it
        if store.has("flow"):
            record |= store.summarize()
