"""Run the stages of a command, as `omni.storage.stage` declares them."""

import logging
from collections.abc import Iterable
from pkgutil import resolve_name
from typing import Any

import numpy as np

from omni.pipeline.inputs import Inputs
from omni.pipeline.job import Job
from omni.pipeline.outputs.quality import log_quality
from omni.pipeline.preprocessing import Preprocessing
from omni.pipeline.run import Run
from omni.preprocess.objects.clicks import cache_clicked_masks
from omni.runtime.files import remove
from omni.runtime.progress import show_stage
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.storage.stage import FIT, QUALITY, Stage
from omni.storage.store import Store
from omni.viz.selection import save_selection

__all__ = ["plan_preprocessing", "run_stages"]

log = logging.getLogger(__name__)


def plan_preprocessing(inputs: Inputs) -> Preprocessing | None:
    """Return the `Preprocessing` of a command in a locked run, or None if the video is gone."""
    if inputs.video is None:
        return None
    job = Job(
        inputs.video,
        Store.create(inputs.folder),
        inputs.config,
        inputs.masks,
        cluster=inputs.cluster,
        flow_provider=inputs.saved.flow_provider,
        is_timed=True,
        keeps_networks=inputs.keeps_networks,
        may_lose_networks=inputs.overwrite,
    )
    return Preprocessing(job)


def run_stages(inputs: Inputs, preprocessing: Preprocessing | None) -> Run:
    """Run the stages of a command in a locked run folder, and pass on their results."""
    early = _group_by_title(stage for stage in inputs.stages if stage.plan)
    late = _group_by_title(s for s in inputs.stages if s.run and s not in inputs.kept)
    functions = {stage: resolve_name(stage.run) for stages in late.values() for stage in stages}
    titles = [*early, *late]

    if preprocessing:
        _save_inputs(inputs, preprocessing)
    for title, stages in early.items():
        with show_stage(title, titles):
            if preprocessing:
                _preprocess(preprocessing, stages)
    if preprocessing:
        preprocessing.release()
    Store.open(inputs.folder)  # validates it

    run = Run(inputs.folder, inputs.saved_config, inputs.config.device, inputs.video)
    if FIT not in inputs.stages:
        run = run.without_fit()  # the folder may hold the fit of an earlier command
    results: dict[Stage, Any] = {}
    for title, stages in late.items():
        with show_stage(title, titles):
            for stage in stages:
                results[stage] = functions[stage](inputs, run, results)
    if QUALITY in results:  # the summary comes last
        log_quality(results[QUALITY], is_brief=inputs.is_temporary)
    return run


def _group_by_title(stages: Iterable[Stage]) -> dict[str, list[Stage]]:
    """Split consecutive stages by the progress bar that they share."""
    groups: dict[str, list[Stage]] = {}
    title = ""
    for stage in stages:
        title = stage.title or title or stage.name
        groups.setdefault(title, []).append(stage)
    return groups


def _save_inputs(inputs: Inputs, preprocessing: Preprocessing) -> None:
    """Update the files that show or cache the video and the masks, before any stage runs."""
    job = preprocessing.job
    if np.isnan(job.source.timeline.fps):
        log.info(
            "the frame rate is unknown: to get times in seconds, add --set data.fps=24 with "
            "the actual rate"
        )
    if inputs.request.objects and inputs.masks:
        cache_clicked_masks(inputs.masks, inputs.request.objects, job.source, inputs.folder)
    has_masks = job.store.has("masks", preprocessing.keys["masks"])
    if inputs.masks and not (inputs.continues and has_masks):
        save_selection(inputs.folder, job.source, inputs.masks)
    if not inputs.keeps_frames:
        remove(RunPaths(inputs.folder).plate)  # the viewer's copy of the frames


def _preprocess(preprocessing: Preprocessing, stages: list[Stage]) -> None:
    """Complete some stages, and add them to the entry `preprocess` of the report."""
    store = preprocessing.job.store
    with record_stage(store.run, "preprocess", preprocessing.keys["flow"]) as record:
        try:
            for stage in stages:
                preprocessing.complete(stage)
        finally:
            record["key"] = preprocessing.keys["flow"]  # the choice of key frames changes it
        if store.has("flow"):
            record["num_frames"] = store.num_frames
            record["num_key_frames"] = len(store.key_frames)
            record["pairs"] = len(store.pairs)
            record["store_bytes"] = sum(path.stat().st_size for path in store.folder.iterdir())
