"""`Inputs`, which `omni.pipeline.validation` opens and the stages receive."""

from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from omni.cluster.api import Cluster
from omni.config import Config
from omni.errors import DamagedError
from omni.io.video.source import VideoSource
from omni.pipeline.request import Command, Request
from omni.pipeline.saved_request import SavedRequest
from omni.storage.layout import RunPaths
from omni.storage.recipe import Stage
from omni.storage.stage import CUTOUTS, FIT, FOR_TRACKING_ONLY, FRAMES, list_stages
from omni.storage.store import Store

__all__ = ["Inputs", "hash_frames"]


def hash_frames(source: VideoSource, config: Config) -> str:
    """Return the key of the stored frames of a video."""
    size = source.region(config.data.resolution).size
    return FRAMES.key({}, config, source.fingerprint, source.crop, size)


@dataclass(frozen=True)
class Inputs:
    """The validated inputs and settings of a command.

    Attributes:
        command: Command that was given.
        folder: Run folder, which need not exist.
        saved: Request to save in the run.
        continues: Whether that is the run's earlier request with some changes.
        config: Settings of this command.
        saved_config: The same without those that apply to this command only.
        video: Source video, or None if it no longer exists but the run is fully preprocessed.
        cluster: Connected cluster, if one is used.
        masks: (H, W) uint8 labels by frame index, or None if the stored masks stand in for them.
        points: (N, 3) queries (t, y, x), or None for the grid.
        point_names: Their N names, or None if no query has one.
        keeps_matches: Whether the stored imported tracks stand in for their file or tracker.
        earlier_request: The options that the run had saved before this command.
        overwrite: Whether results may be discarded, or replaced by worse ones.
        needs: How much of the preprocessing the command needs; see `is_preprocessed`.
        is_temporary: Whether the run is deleted afterward, so that advice about it is of no use.
    """

    command: Command
    folder: Path
    saved: SavedRequest
    continues: bool
    config: Config
    saved_config: Config
    video: VideoSource | None
    cluster: Cluster | None = None
    masks: dict[int, np.ndarray] | None = None
    points: np.ndarray | None = None
    point_names: list[str] | None = None
    keeps_matches: bool = False
    earlier_request: Request = field(default_factory=Request)
    overwrite: bool = False
    needs: Stage = CUTOUTS
    is_temporary: bool = False

    @property
    def request(self) -> Request:
        """The options of the command, with those that it takes from the run."""
        return self.saved.request

    @property
    def stages(self) -> list[Stage]:
        """The stages of the command, each after its inputs."""
        skipped = () if self.needs == CUTOUTS else FOR_TRACKING_ONLY
        return [
            stage
            for stage in list_stages()
            if self.command in stage.commands
            and stage not in skipped
            and all(getattr(self.request, name) for name in stage.requires)
        ]

    @property
    def keeps_networks(self) -> bool:
        """Whether adding a network would outdate results that this command cannot renew."""
        paths = RunPaths(self.folder)
        has_fit = paths.checkpoint.exists() or any(paths.windows.glob("*"))
        return self.video is None or (has_fit and FIT not in self.stages)

    @property
    def frames_key(self) -> str:
        """Key of the frames that the command processes."""
        if self.video is None:
            return Store(self.folder).keys["frames"]
        return hash_frames(self.video, self.config)

    @property
    def keeps_frames(self) -> bool:
        """Whether the run has already stored these frames."""
        try:
            return Store(self.folder).keys["frames"] == self.frames_key
        except DamagedError:
            return False
