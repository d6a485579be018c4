"""The preprocessing stage: frames, optical flow and objects, computed by `omni.preprocess`."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from omni.cluster.api import Cluster
from omni.config import Config
from omni.io.protection import record_inputs
from omni.pipeline.inputs import Inputs
from omni.preprocess.job import Job
from omni.preprocess.objects.clicks import cache_clicked_masks
from omni.preprocess.pipeline import compute_flow, find_objects
from omni.runtime.files import make_folder, remove
from omni.runtime.progress import StageProgress
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.settings import save_settings
from omni.storage.store import Store

__all__ = ["Preprocessing", "preprocess", "start_run"]

log = logging.getLogger(__name__)


class Preprocessing:
    """The pending preprocessing of a locked run, in two parts between which points can be tracked.

    `start_run` creates it, which checks the weights and the disk space but changes no stage.
    """

    def __init__(self, inputs: Inputs, cluster: Cluster | None, cutouts: bool):
        self._inputs, self._cutouts = inputs, cutouts
        self._job: Job | None = None
        self._pending = set[str]()
        if inputs.video is not None:
            store = Store.create(inputs.folder)
            if cluster:
                cluster.connect(store.run, inputs.config.device)
            self._job = Job(inputs.video, store, inputs.config, inputs.masks, True, cluster)
            self._pending = self._job.check_resources()

    def compute_flow(self) -> Store:
        """Complete the stages up to the consistency maps."""
        inputs, paths = self._inputs, RunPaths(self._inputs.folder)
        if self._job is None:
            return Store.open(inputs.folder)
        if inputs.objects and inputs.masks:
            cache_clicked_masks(inputs.masks, inputs.objects, self._job.source, inputs.folder)
        if "frames" in self._pending:
            remove(paths.plate)  # the viewer's copy of the frames
        with record_stage(inputs.folder, "preprocess", self._job.keys["flow"]):
            compute_flow(self._job)
        return self._job.store

    def find_objects(self) -> Store:
        """Complete the remaining stages, and release the networks."""
        folder, job, self._job = self._inputs.folder, self._job, None
        if job is not None:
            with record_stage(folder, "preprocess", job.keys["flow"]) as record:
                find_objects(job, self._cutouts)
                record["pairs"] = len(job.store.pairs)
                record["store_bytes"] = sum(f.stat().st_size for f in job.store.folder.iterdir())
        record_inputs(folder, self._inputs.sources)
        return Store.open(folder)


@contextmanager
def start_run(
    inputs: Inputs,
    saved: Config,
    cluster: Cluster | None = None,
    cutouts: bool = True,
) -> Iterator[Preprocessing]:
    """Lock a run folder, and plan its preprocessing.

    Args:
        inputs: Video, masks and settings.
        saved: Settings to save, without those that apply only to the current command.
        cluster: Cluster that computes the optical flow.
        cutouts: Whether to compute the flow of the individual objects.

    Raises:
        OmniError: The run is locked or not writable, or weights or disk space are unavailable.
    """
    folder, video = inputs.folder, inputs.video
    make_folder(folder)
    with lock_run(folder):
        preprocessing = Preprocessing(inputs, cluster, cutouts)
        # Only now, because settings whose weights are unavailable must not replace a run's.
        save_settings(folder, saved)
        if inputs.options is not None:
            inputs.options.write(folder)
        if video is not None and np.isnan(video.timeline.fps):
            log.info(
                "the frame rate is unknown: to get times in seconds, add --set data.fps=24 with "
                "the actual rate"
            )
        yield preprocessing


def preprocess(
    inputs: Inputs, saved: Config, cutouts: bool = True, cluster: Cluster | None = None
) -> Store:
    """Run both parts of the preprocessing; see `start_run` for the arguments and the errors."""
    stages = StageProgress(["flow", "objects"])
    with start_run(inputs, saved, cluster, cutouts=cutouts) as preprocessing:
        with stages.show("flow"):
            preprocessing.compute_flow()
        with stages.show("objects"):
            return preprocessing.find_objects()
