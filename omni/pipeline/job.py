"""The input of a preprocessing stage, `Job`, and its plan, `Task`."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import DTypeLike
from tqdm import tqdm

from omni.cluster.api import Cluster
from omni.config import Config
from omni.geometry.coords import resize_frame
from omni.geometry.region import Region
from omni.io.video.source import VideoSource
from omni.preprocess.fixed_layer.detection import Layers, detect_layers
from omni.preprocess.fixed_layer.removal import remove_fixed_layer
from omni.runtime.device import choose_device
from omni.runtime.threads import count_threads
from omni.storage.partial import PartialStage
from omni.storage.report import record_stage
from omni.storage.stage import FRAMES
from omni.storage.store import Store

__all__ = ["Job", "Keys", "Labels", "Task", "count_network_threads", "hash_frames"]

Labels = dict[int, np.ndarray]
"""`(H, W)` uint8 object labels by frame index."""

Keys = Mapping[str, str]
"""Key of each earlier stage by name; empty if the stage is skipped."""

NETWORK_THREAD_BYTES = 256 << 20
"""Memory of a thread that runs SAM 2 or DINOv2 on one frame."""


@dataclass(frozen=True)
class Task:
    """The result of `Stage.plan(job, keys)`: the array of a stage, and how to write it.

    That function changes nothing. It is called before any stage runs, so that missing weights or
    disk space are reported at once, and again whenever an earlier stage has changed the store. Its
    last task is carried out. Until then, the earlier results may be missing, and `shape` a guess.

    Attributes:
        write: Function that fills the array, advances the progress bar, and marks each finished
            item. It is called unless the stage is up to date, which is when it may be None.
        shape: Shape of the array.
        dtype: Its type.
        key: Key of the stage, or "" to skip it. By default, the declaration alone determines it.
        offsets: First row of each frame pair and the total, if the items are pairs instead of rows.
        scratch_bytes: Disk space that `write` needs besides the array.
        lacks_weights: Whether the settings ask for the stage, but its weights are unavailable.
        finish: Function that is called afterward, even if the stage is skipped or up to date.
    """

    write: Callable[[PartialStage, tqdm], None] | None = None
    shape: tuple[int, ...] = ()
    dtype: DTypeLike = np.uint8
    key: str | None = None
    offsets: Sequence[int] | None = None
    scratch_bytes: int = 0
    lacks_weights: bool = False
    finish: Callable[[], None] = lambda: None


def count_network_threads(device: str) -> int:
    """Return the number of frames that a network may process at once on a device."""
    return count_threads(NETWORK_THREAD_BYTES) if device == "cpu" else 1


def hash_frames(source: VideoSource, config: Config) -> str:
    """Return the key of the stored frames of a video."""
    size = source.region(config.data.resolution).size
    return FRAMES.key({}, config, source.fingerprint, source.crop, size)


@dataclass(frozen=True, eq=False)
class Job:
    """The inputs of the preprocessing of one video.

    Attributes:
        source: Video to preprocess.
        store: Store to write, which has the results of the earlier stages.
        config: Settings of the run.
        labels: Given masks, which may be empty. None stands for the stored masks of these frames.
        progress: Whether to show progress bars.
        cluster: Connected cluster that estimates the flow, if any.
        flow_provider: What `flow.provider=auto` stands for, if that has already been chosen.
        is_timed: Whether to record the time of each stage in the run's report.
        keeps_networks: Whether a run that went on without a network must stay without it.
        may_lose_networks: Whether to drop an outdated stage whose weights are unavailable.
        parent: Job of the whole video if this is a cutout, which is a single enhanced shot.
        memo: Results of `once` by function and arguments.
    """

    source: VideoSource
    store: Store
    config: Config
    labels: Labels | None = field(default_factory=dict)
    progress: bool = True
    cluster: Cluster | None = None
    flow_provider: str = ""
    is_timed: bool = False
    keeps_networks: bool = False
    may_lose_networks: bool = False
    parent: Job | None = None
    memo: dict[Callable, dict[tuple, Any]] = field(default_factory=dict)

    def once[Value](self, function: Callable[..., Value], *arguments: Hashable) -> Value:
        """Call a function that loads a network or warns, which repeated plans must not repeat."""
        results = self.memo.setdefault(function, {})
        if arguments not in results:
            results[arguments] = function(*arguments)
        return results[arguments]

    @cached_property
    def region(self) -> Region:
        """Processed region of the video."""
        return self.source.region(self.config.data.resolution)

    @property
    def size(self) -> tuple[int, int]:
        """Processing size (h, w)."""
        return self.region.size

    @cached_property
    def device(self) -> str:
        """Device for the networks."""
        return str(choose_device(self.config.device))

    @property
    def network_threads(self) -> int:
        """Number of frames that a network may process at once."""
        return count_network_threads(self.device)

    @cached_property
    def enhanced_source(self) -> VideoSource:
        """The video `with_contrast`, and without any fixed layer that is removed."""
        video = self.with_contrast
        return remove_fixed_layer(video, self.store.folder) if self.removes_layer else video

    @cached_property
    def with_contrast(self) -> VideoSource:
        """The video with its contrast enhanced if needed."""
        return self.source if self.parent else self.source.contrast_enhanced()

    @cached_property
    def layers(self) -> Layers:
        """Whether the video seems to have a fixed layer."""
        return Layers.ONE if self.parent else detect_layers(self.with_contrast)

    @cached_property
    def removes_layer(self) -> bool:
        """Whether a layer that is fixed in the image is removed from the frames."""
        if (setting := self.config.data.remove_fixed_pattern) != "auto":
            return setting
        if self.store.has("frames", hash_frames(self.source, self.config)):
            return bool(self.store.meta("frames").get("fixed_layer"))
        return self.layers is Layers.FIXED

    def crop_and_resize(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """Crop a source frame to the processed region and resize it to `size` (h, w)."""
        return resize_frame(self.region.crop(image), size)

    def update_manifest(self, **entries: Any) -> None:
        """Write entries to the manifest, leaving the file untouched if nothing changed."""
        if any(self.store.manifest.get(name) != value for name, value in entries.items()):
            self.store.update_manifest(**entries)

    def time_stage(self, name: str, key: str) -> AbstractContextManager[object]:
        """Record the time of a block that works on a stage, if the job `is_timed`."""
        if not self.is_timed:
            return nullcontext()
        return record_stage(self.store.run, name, key, section="preprocessing")
