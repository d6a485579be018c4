"""The preprocessing stage: frames, optical flow and objects, computed by `omni.preprocess`."""

import logging

import numpy as np

from omni.pipeline.inputs import Inputs
from omni.pipeline.stages.appearance import write_appearance
from omni.preprocess.job import Job
from omni.preprocess.objects.clicks import cache_clicked_masks
from omni.preprocess.pipeline import compute_flow, find_objects
from omni.runtime.files import remove
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.storage.stage import CUTOUTS, OBJECTS, Stage
from omni.storage.store import Store
from omni.viz.selection import save_selection

__all__ = ["Preprocessing"]

log = logging.getLogger(__name__)


class Preprocessing:
    """The pending preprocessing of a locked run. Creating it changes no stage.

    Args:
        inputs: Video, masks and settings.
        needs: How far to go; see `is_preprocessed`.

    Raises:
        OmniError: Weights or disk space are unavailable.
    """

    def __init__(self, inputs: Inputs, needs: Stage = CUTOUTS):
        self._inputs = inputs
        self._is_for_tracking = needs == CUTOUTS
        self._job: Job | None = None
        if inputs.video is not None:
            self._job = Job(
                inputs.video,
                Store.create(inputs.folder),
                inputs.config,
                inputs.masks,
                progress=True,
                cluster=inputs.cluster,
                flow_provider=inputs.saved.flow_provider,
                needs_objects=needs == OBJECTS,
                is_timed=True,
                keeps_networks=inputs.keeps_networks,
                may_lose_networks=inputs.overwrite,
            )
            self._job.check_resources()

    def compute_flow(self) -> None:
        """Complete the stages up to the consistency maps."""
        inputs = self._inputs
        job = self._job
        if job is None:
            return
        if np.isnan(job.source.timeline.fps):
            log.info(
                "the frame rate is unknown: to get times in seconds, add --set data.fps=24 with "
                "the actual rate"
            )
        if inputs.request.objects and inputs.masks:
            cache_clicked_masks(inputs.masks, inputs.request.objects, job.source, inputs.folder)
        if inputs.masks and not (inputs.continues and job.store.has("masks", job.keys["masks"])):
            save_selection(inputs.folder, job.source, inputs.masks)
        if not inputs.keeps_frames:
            remove(RunPaths(inputs.folder).plate)  # the viewer's copy of the frames
        with record_stage(inputs.folder, "preprocess", job.keys["flow"]) as record:
            try:
                compute_flow(job)
            finally:
                record["key"] = job.keys["flow"]  # the choice of key frames changes it

    def find_objects(self) -> Store:
        """Complete the remaining stages, and release the networks."""
        folder = self._inputs.folder
        job = self._job
        self._job = None
        if job is not None:
            with record_stage(folder, "preprocess", job.keys["flow"]) as record:
                find_objects(job, self._is_for_tracking)
                if self._is_for_tracking:
                    write_appearance(job)
                record["num_frames"] = job.store.num_frames
                record["num_key_frames"] = len(job.store.key_frames)
                record["pairs"] = len(job.store.pairs)
                record["store_bytes"] = sum(f.stat().st_size for f in job.store.folder.iterdir())
        return Store.open(folder)
