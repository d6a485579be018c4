"""The first stage: open the video of a request, and validate all inputs before any work starts."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

import torch

from omni.config import Config
from omni.correspondences.imported.calling import TrackerFunction
from omni.correspondences.imported.conversion import Layout, Matches
from omni.io.mask_arrays import MaskSource
from omni.io.tracks.queries import Queries
from omni.io.video.arrays import VideoData
from omni.pipeline.estimate import Outputs
from omni.pipeline.inputs import Inputs, locate_video, open_inputs
from omni.pipeline.loading import create_run
from omni.pipeline.run import Run
from omni.pipeline.stages.matches import check_matches
from omni.preprocess.objects.clicks import Objects
from omni.runtime.device import has_unusable_gpu
from omni.runtime.executor import Executor
from omni.storage.settings import resolve_settings

__all__ = ["Request", "Video", "open_requested_video"]

log = logging.getLogger(__name__)

Video: TypeAlias = VideoData | Run
"""A video file, folder of frames or pattern, frames in memory, or the video of a run."""


@dataclass(frozen=True)
class Request:
    """The arguments of `omni.optimize`, or those of `omni.track` with `fit` set to False.

    An array of queries is in the order (t, y, x), and `layout` holds the options of `matches`.
    """

    video: Video
    run: Run | Path | str | None
    config: Config | str | None
    overrides: Sequence[str]
    masks: MaskSource
    objects: Objects
    queries: Queries
    previews: bool
    cluster: Executor | None
    fit: bool
    refit: bool = False
    matches: Matches = None
    tracker: TrackerFunction | str | None = None
    layout: Layout = Layout()

    @property
    def outputs(self) -> Outputs:
        """The work after preprocessing, for the estimate."""
        omitted = ("the tracker",) * (self.tracker is not None) + ("the refit",) * self.refit
        return Outputs(self.previews, self.fit, omitted)


def open_requested_video(request: Request) -> tuple[Run, Inputs]:
    """Open the video and the masks, resolve the settings, and create the run folder.

    Raises:
        OmniError: An input or setting is invalid, or the folder is not writable.
    """
    video, run = request.video, request.run
    if isinstance(video, Run):
        video, run = video.video.path, video if run is None else run
    if isinstance(run, Run):
        run.state.reload()  # its files are about to change
        run = run.folder
    with locate_video(video, run) as (path, folder):
        settings = resolve_settings(folder, request.config, request.overrides)
        inputs = open_inputs(
            path, folder, settings, request.masks, request.queries, request.matches, request.objects
        )
        check_matches(request.matches, request.tracker, request.layout, inputs.video)
    if request.fit and settings.device == "auto" and has_unusable_gpu():
        log.warning(
            "found an NVIDIA GPU, but torch %s cannot use it: get a CUDA build from pytorch.org",
            torch.__version__,
        )
    return create_run(folder, settings), inputs
