"""`Job`, the inputs and the shared state of the stages of one video."""

from collections.abc import Callable, Hashable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from omni.cluster.api import Cluster
from omni.config import Config
from omni.geometry.coords import resize_frame
from omni.geometry.region import Region
from omni.io.video.source import VideoSource
from omni.pipeline.inputs import Inputs, hash_frames
from omni.pipeline.run import Run
from omni.preprocess.fixed_layer.detection import Layers, detect_layers
from omni.preprocess.fixed_layer.removal import remove_fixed_layer
from omni.preprocess.windows import plan_windows
from omni.runtime.device import choose_device
from omni.runtime.threads import LockedMemo, count_network_threads, locked_property
from omni.storage.layout import RunPaths
from omni.storage.recipe import Stage
from omni.storage.report import record_stage
from omni.storage.settings import read_settings
from omni.storage.stage import FIT
from omni.storage.store import Store

__all__ = ["Job", "Labels"]

Labels = dict[int, np.ndarray]
"""`(H, W)` uint8 object labels by frame index."""


@dataclass(frozen=True, eq=False)
class Job:
    """The inputs of some stages of a video, which several threads may use at once.

    Attributes:
        video: The video, or None if it is gone but fully preprocessed.
        store: Store to write, which has the results of the earlier stages.
        config: Settings of the run.
        stages: The stages to complete, each after its inputs.
        labels: Given masks, which may be empty. None stands for the stored masks of these frames.
        progress: Whether to show progress bars.
        cluster: Connected cluster, if any.
        flow_provider: What `flow.provider=auto` stands for, if that has already been chosen.
        keeps_networks: Whether a run that went on without a network must stay without it.
        overwrite: Whether a result may be replaced by a worse one.
        command: The command, which the stages after the preprocessing need; see `inputs`.
        parent: Job of the whole video if this is a cutout, which is a single enhanced shot.
        memo: Results of `once`, which cutouts share.
        readers: The function that loads the result of each planned stage.
        completed: The stages that have run, or have been found to need no work.
        byproducts: Values that a stage leaves in memory, to save a later one time.
    """

    video: VideoSource | None
    store: Store
    config: Config
    stages: Sequence[Stage] = ()
    labels: Labels | None = field(default_factory=dict)
    progress: bool = True
    cluster: Cluster | None = None
    flow_provider: str = ""
    keeps_networks: bool = False
    overwrite: bool = False
    command: Inputs | None = None
    parent: Job | None = None
    memo: LockedMemo = field(default_factory=LockedMemo)
    readers: dict[Stage, Callable[[Job, Stage], Any]] = field(default_factory=dict, init=False)
    completed: set[Stage] = field(default_factory=set, init=False)
    byproducts: dict[Stage, Any] = field(default_factory=dict, init=False)

    def once[Value](self, function: Callable[..., Value], *arguments: Hashable) -> Value:
        """Call a function that loads a network or warns, which repeated plans must not repeat."""
        return self.memo.get((function, *arguments), lambda: function(*arguments))

    def read(self, stage: Stage) -> Any:
        """Load the result of an input, such as an array, `Tracks` or the path of another file."""
        return self.readers[stage](self, stage)

    def is_ready(self, stage: Stage) -> bool:
        """Return whether the inputs of a stage are complete, as far as this job completes them."""
        return all(each in self.completed or each not in self.stages for each in stage.sources)

    def keeps_settings(self, stage: Stage) -> bool:
        """Return whether the run has saved the same settings for a stage as the job has."""
        saved = read_settings(self.store.run)
        keys = self.store.keys
        return saved is not None and stage.key(keys, saved) == stage.key(keys, self.config)

    def has_several_windows(self, stage: Stage) -> bool:
        """Return whether two stages that track queries would evict each other's cached window."""
        is_known = stage in self.stages and self.is_ready(stage)
        return is_known and len(plan_windows(self.store, self.config)) > 1

    @property
    def neighbor(self) -> Store | None:
        """The adjacent span of a long video whose objects this one continues."""
        return None

    @property
    def is_backward(self) -> bool:
        """Whether the `neighbor` is the next span."""
        return False

    def find_earliest(self, stage: Stage) -> Store | None:
        """Return the first other span that has completed a stage before this one, if any."""
        return None

    def read_margins(self) -> tuple[list[np.ndarray], list[np.ndarray]]:
        """Return some frames (h, w, 3) before and after a span, which tell its cuts."""
        return [], []

    @property
    def source(self) -> VideoSource:
        """The video, which the preprocessing always has."""
        assert self.video is not None
        return self.video

    @property
    def inputs(self) -> Inputs:
        """The inputs of the command, which the later stages always have."""
        assert self.command is not None
        return self.command

    @property
    def paths(self) -> RunPaths:
        """Locations of the run's files."""
        return RunPaths(self.store.run)

    @locked_property
    def run(self) -> Run:
        """The run, for the stages after the preprocessing. It has a fit only if the job has."""
        self.memo.clear()  # which holds the networks
        self.store.release()
        self.store.check()
        inputs = self.inputs
        run = Run(inputs.folder, inputs.saved_config, self.config.device, self.video)
        run.store = self.store
        return run if FIT in self.stages else run.without_fit()

    @locked_property
    def region(self) -> Region:
        """Processed region of the video."""
        return self.source.region(self.config.data.resolution)

    @property
    def size(self) -> tuple[int, int]:
        """Processing size (h, w)."""
        return self.region.size

    @locked_property
    def device(self) -> str:
        """Device for the networks."""
        return str(choose_device(self.config.device))

    @property
    def network_threads(self) -> int:
        """Number of frames that a network may process at once."""
        return count_network_threads(self.device)

    @locked_property
    def enhanced_source(self) -> VideoSource:
        """The video `with_contrast`, and without any fixed layer that is removed."""
        return remove_fixed_layer(*self.layer_inputs) if self.removes_layer else self.with_contrast

    @property
    def layer_inputs(self) -> tuple[VideoSource, Path]:
        """The video from which a fixed layer is estimated, and the folder that keeps the result."""
        return self.with_contrast, self.store.folder

    @locked_property
    def with_contrast(self) -> VideoSource:
        """The video with its contrast enhanced if needed."""
        return self.source if self.parent else self.source.contrast_enhanced()

    @locked_property
    def layers(self) -> Layers:
        """Whether the video seems to have a fixed layer."""
        return Layers.ONE if self.parent else detect_layers(self.with_contrast)

    @locked_property
    def removes_layer(self) -> bool:
        """Whether a layer that is fixed in the image is removed from the frames."""
        if (setting := self.config.data.remove_fixed_pattern) != "auto":
            return setting
        if self.store.has("frames", hash_frames(self.source, self.config)):
            return bool(self.store.meta("frames").get("fixed_layer"))
        return self.layers in (Layers.LIKELY, Layers.FIXED)

    def crop_and_resize(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """Crop a source frame to the processed region and resize it to `size` (h, w)."""
        return resize_frame(self.region.crop(image), size)

    def update_manifest(self, **entries: Any) -> None:
        """Write entries to the manifest, leaving the file untouched if nothing changed."""
        if any(self.store.manifest.get(name) != value for name, value in entries.items()):
            self.store.update_manifest(**entries)

    def time_stage(self, name: str, key: str) -> AbstractContextManager[object]:
        """Record the time of a block that works on a stage of a command's preprocessing."""
        if self.command is None:
            return nullcontext()
        return record_stage(self.store.run, name, key, section="preprocessing")
