"""Plan the preprocessing of a video: which stages it needs, and which of them are finished.

A stage is computed again only if its key has changed or its files are damaged; see
`omni.storage.stage`.
"""

import logging
import math
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from tqdm import tqdm

from omni.cluster.api import Cluster
from omni.config import Config, DataConfig, DescriptorConfig, FlowConfig, ObjectConfig
from omni.errors import OmniError
from omni.io.masks import is_partial
from omni.io.video.source import VideoSource
from omni.preprocess.additions import can_add_network
from omni.preprocess.consistency.sigma import SENSOR_NOISE_PX, load_calibration
from omni.preprocess.descriptors import (
    FeatureExtractor,
    descriptor_weights,
    load_feature_extractor,
    resnet_weights,
)
from omni.preprocess.features import NUM_CHANNELS, plan_cells
from omni.preprocess.fixed_layer.detection import Layers, detect_layers
from omni.preprocess.fixed_layer.removal import leaves_residue, remove_fixed_layer
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.foreground import ForegroundFlow
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.flow.provider import FLOW_BYTES_PER_PIXEL, FlowProvider
from omni.preprocess.flow.raft import GPU_BATCH_PAIRS, RaftFlow
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider, settle_provider
from omni.preprocess.key_frames.choice import MAX_GAP_FRAMES, MIN_FRAMES
from omni.preprocess.objects.stage import segmentation_weights
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.preprocess.shots import Discontinuities, find_discontinuities
from omni.runtime.device import choose_device
from omni.runtime.files import record_path, require_disk_space
from omni.runtime.limits import MAX_FRAME_SIDE_PX
from omni.runtime.memory import available_memory
from omni.runtime.progress import progress_bar
from omni.storage.codec import PairMaps, list_filling_pairs
from omni.storage.partial import PartialStage
from omni.storage.report import record_stage
from omni.storage.stage import (
    APPEARANCE,
    CHAINED,
    CUTOUTS,
    DESCRIPTORS,
    EVIDENCE,
    FLOW,
    FRAMES,
    GIVEN_OBJECTS,
    KEY_FRAMES,
    MASKS,
    OBJECTS,
    SURFACES,
)
from omni.storage.store import Store

__all__ = ["CutoutJob", "Job", "Labels", "hash_frames"]

logger = logging.getLogger(__name__)

Labels = dict[int, np.ndarray]
"""`(H, W)` uint8 object labels by frame index."""

_PROGRESS_UNITS = {
    "frames": "frames",
    "masks": "frames",
    "key_frames": "frames",
    "descriptors": "frames",
    "surfaces": "frames",
    "objects": "frames",
    "appearance": "frames",
    "flow": "pairs",
    "evidence": "pairs",
    "chained": "pairs",
}
"""Unit of each stage's progress bar."""

StageWriter = Callable[[PartialStage, tqdm], None]
"""Writes the arrays of a stage and advances its progress bar."""


def hash_frames(source: VideoSource, config: Config) -> str:
    """Return the key of the stored frames of a video."""
    size = source.region(config.data.resolution).size
    return FRAMES.key({}, config, source.fingerprint, source.crop, size)


class Job:
    """The inputs of one call of `prepare`, and the keys and array shapes of its stages.

    Attributes:
        source: Video to preprocess.
        store: Store to write.
        config: Settings of the run.
        labels: Given masks, which may be empty. None stands for the stored masks of these frames.
        progress: Whether to show progress bars.
        cluster: Connected cluster that estimates the flow, if any.
        flow_provider: What `flow.provider=auto` stands for, if that has already been chosen.
        needs_objects: Whether to label the objects even if the settings could do without them.
        is_timed: Whether to record the time of each stage in the run's report.
        keeps_networks: Whether a run that went on without a network must stay without it.
        may_lose_networks: Whether to drop an outdated stage whose weights are unavailable.
        region: Processed region of the video.
        size: Processing size (h, w).
        flow_size: (h, w) at which flow is computed.
        keys: Key of each stage by name; empty if the stage is skipped.
        provider: Flow provider; None if the flow is finished.
        extractor: Feature extractor; None if the descriptors are finished or skipped.
        segmentation_weights: Weights of SAM 2; None if they are not needed or unavailable.
        appearance_weights: Weights of DINOv2 and ResNet-18, or None in the same cases.
    """

    title = "{}"
    """Title of a stage's progress bar, given its name."""

    def __init__(
        self,
        source: VideoSource,
        store: Store,
        config: Config,
        labels: Labels | None,
        progress: bool,
        cluster: Cluster | None = None,
        flow_provider: str = "",
        needs_objects: bool = False,
        is_timed: bool = False,
        keeps_networks: bool = False,
        may_lose_networks: bool = False,
    ):
        self.may_lose_networks = may_lose_networks
        self.keeps_networks = keeps_networks
        self.is_timed = is_timed
        self.needs_objects = needs_objects
        self.source = source
        self.store = store
        self.config = config
        self.labels = labels
        self.progress = progress
        self.cluster = cluster
        self.flow_provider = flow_provider
        self.region = source.region(config.data.resolution)
        self.size = self.region.size
        flow_region = source.region(config.flow.resolution or config.data.resolution)
        self.flow_size = max(self.size, flow_region.size)
        self._check_size()
        self._video_key = source.fingerprint, source.crop
        self.keys = {"frames": hash_frames(source, config)}
        self.keys["masks"] = self._masks_key()
        skips = config.flow.key_frame_motion and source.num_frames >= MIN_FRAMES
        self.keys["key_frames"] = KEY_FRAMES.key(self.keys, config) if skips else ""
        self.provider: FlowProvider | None = None
        self.extractor: FeatureExtractor | None = None
        self.segmentation_weights: Weights | None = None
        self.appearance_weights: tuple[Weights, Weights] | None = None
        self.plan()

    def _check_size(self) -> None:
        """Raise `OmniError` if the frames are too wide or too tall to be warped."""
        height, width = self.region.extent
        if (side := max(height, width, *self.flow_size)) > MAX_FRAME_SIDE_PX:
            upscaled = f", upscaled to {side} px for the flow" if side > max(height, width) else ""
            raise OmniError(
                f"the frames have {width} x {height} px{upscaled}, but a side can have at most "
                f"{MAX_FRAME_SIDE_PX} px: select a part with --region"
            )

    def plan(self) -> None:
        """Determine the keys that follow the frames and masks, and load the networks they need."""
        store = self.store
        config = self.config
        self.provider = self._select_provider()
        provider = self.provider.name if self.provider else self._finished_provider()
        self.keys["flow"] = self._flow_key(provider)
        weights = descriptor_weights(config.descriptors, self._finished_descriptors())
        self.keys["descriptors"] = self._descriptors_key(weights)
        self.keys["evidence"] = self._evidence_key(provider)
        self.keys["chained"] = CHAINED.key(self.keys, config) if config.flow.chain else ""
        self.keys["surfaces"] = self._surfaces_key()
        self.keys["objects"], self.segmentation_weights = self._plan_objects()
        if not self.keys["objects"]:  # SAM 2 is unavailable
            self.keys["surfaces"] = ""
        has_objects = self.keys["objects"] and config.objects.provider != "none"
        has_cutouts = has_objects and config.objects.cutouts
        self.keys["cutouts"] = CUTOUTS.key(self.keys, config) if has_cutouts else ""
        self.keys["appearance"], self.appearance_weights = self._plan_appearance(weights)
        loaded = self.extractor
        self.extractor = None
        if weights and not store.has("descriptors", self.keys["descriptors"]):
            self.extractor = loaded or load_feature_extractor(weights, self.device)

    @property
    def chosen_frames(self) -> list[int]:
        """The result of the stage `key_frames`; empty if it keeps every frame, or is skipped.

        While the stage is pending, the previous result stands, so that no flow is dropped in vain.
        """
        stages = self.store.manifest["stages"]
        if not self.keys["key_frames"] or self.store.keys["frames"] != self.keys["frames"]:
            return []
        if "key_frames" in stages:
            return self.store.meta("key_frames")["frames"]
        return self.store.meta("flow").get("key_frames", []) if "flow" in stages else []

    @property
    def key_frames(self) -> np.ndarray:
        """The chosen frames, and those on both sides of each dissolve and jump."""
        frames = np.arange(self.source.num_frames)
        if not (chosen := self.chosen_frames):
            return frames
        cuts = np.array([0, *self.store.meta("frames")["cuts"], len(frames)])
        jumps = [t for before, after in self.jumps for t in range(before, after + 1)]
        return np.intersect1d(frames, [*chosen, *cuts, *(cuts - 1), *jumps])

    @property
    def jumps(self) -> list[list[int]]:
        """The indices of the stored frames before and after each jump of the camera."""
        return self.store.meta("frames").get("jumps", [])

    @cached_property
    def device(self) -> str:
        """Device for the networks."""
        return str(choose_device(self.config.device))

    @cached_property
    def enhanced_source(self) -> VideoSource:
        """The video `with_contrast`, and without any fixed layer that is removed."""
        video = self.with_contrast
        return remove_fixed_layer(video, self.store.folder) if self.removes_layer else video

    @cached_property
    def with_contrast(self) -> VideoSource:
        """The video with its contrast enhanced if needed."""
        return self.source.contrast_enhanced()

    @cached_property
    def layers(self) -> Layers:
        """Whether the video seems to have a fixed layer."""
        return detect_layers(self.with_contrast)

    def has_two_layers(self) -> bool:
        """Return whether a fixed layer remains, because it was spared or its removal has failed."""
        if self.removes_layer:
            return leaves_residue(self.with_contrast, self.store.folder)
        return self.layers is not Layers.ONE

    @cached_property
    def removes_layer(self) -> bool:
        """Whether a layer that is fixed in the image is removed from the frames."""
        if (setting := self.config.data.remove_fixed_pattern) != "auto":
            return setting
        if self.store.has("frames", self.keys["frames"]):
            return bool(self.store.meta("frames").get("fixed_layer"))
        return self.layers is Layers.FIXED

    @cached_property
    def _flow_settings(self) -> FlowConfig:
        """The settings of the flow, with the provider that `auto` stands for."""
        on_gpu = self.cluster.has_gpus if self.cluster else self.device != "cpu"
        return settle_provider(self.config.flow, on_gpu, self.flow_provider)

    def _select_provider(self) -> FlowProvider | None:
        """Load the flow provider, or return None if the stored flow can be reused."""
        if self.store.has("flow") and can_reuse_flow(
            self._flow_settings, self._finished_provider()
        ):
            if self.store.has("flow", self._flow_key(self._finished_provider())):
                return None
        return self.provider or self._load_provider()

    def _load_provider(self) -> FlowProvider:
        provider = resolve_provider(self._flow_settings, self.device)
        if isinstance(provider, RaftFlow) and self.cluster and self.cluster.has_gpus:
            provider.batch = GPU_BATCH_PAIRS
        return provider

    def list_flow_sizes(self) -> list[tuple[int, int]]:
        """List the frame sizes that flow is computed from: `flow_size`, and RAFT's if larger."""
        if isinstance(self.provider, RaftFlow):
            region = self.source.region(self.provider.network.resolution)
            if (size := min(region.size, region.extent)) > self.flow_size:
                return [self.flow_size, size]
        return [self.flow_size]

    def _finished_provider(self) -> str:
        """Return the name of the provider that computed the stored flow."""
        return self.store.meta("flow").get("provider", "")

    def _masks_key(self) -> str:
        """Return the key of the given masks or, for None, of the stored ones."""
        if self.labels is None:
            return self.store.keys["masks"]
        checksums = _checksum_masks(self.labels)
        return MASKS.key(self.keys, self.config, checksums) if checksums else ""

    def _flow_key(self, provider: str) -> str:
        # Dissolves remove pairs. They are found with the descriptors, which change nothing else.
        has_frames = self.store.has("frames", self.keys["frames"])
        dissolves = self.store.meta("frames").get("dissolves", []) if has_frames else []
        return FLOW.key(
            self.keys, self.config, provider, self.flow_size, *dissolves, *self.chosen_frames
        )

    def _evidence_key(self, provider: str) -> str:
        sigma = SENSOR_NOISE_PX, load_calibration(provider, [1, 2, 4, 8, 16, 32])
        descriptors = self.keys["descriptors"] if self.config.flow.appearance_threshold else ""
        return EVIDENCE.key(self.keys, self.config, sigma, descriptors)

    def _finished_descriptors(self) -> str | None:
        """Return the name of the weights that produced this video's stored descriptors.

        The name is empty if the run stays without descriptors, and None if they are pending.
        """
        if self.store.has("descriptors"):
            name: str = self.store.meta("descriptors").get("network", "")
            return name if self.store.has("descriptors", self._hash_descriptors(name)) else None
        return "" if self._stays_without("descriptors") else None

    def _stays_without(self, stage: str) -> bool:
        """Return whether a stage was skipped for lack of weights, and cannot safely be added."""
        if self.provider is not None or stage not in self.store.manifest.get("unavailable", ()):
            return False
        # No other stage of the preprocessing depends on the appearance model.
        return self.keeps_networks or (stage != "appearance" and not self._can_add_network)

    @cached_property
    def _can_add_network(self) -> bool:
        return can_add_network(self.store, self.config)

    def _descriptors_key(self, weights: Weights | None) -> str:
        """Return the stage key. Finished descriptors of the requested network need no weights."""
        if weights:
            return self._hash_descriptors(weights.name)
        config = self.config.descriptors
        finished = self._finished_descriptors()
        is_default = config.provider == "auto" and not config.weights
        if config.provider == "none" or (is_default and finished != published_name("dinov2")):
            return ""
        return self._hash_descriptors(finished)

    def _hash_descriptors(self, name: str | None) -> str:
        if not name:
            return ""
        return DESCRIPTORS.key(self.keys, self.config, self._video_key, name, *self.chosen_frames)

    def _surfaces_key(self) -> str:
        """Return the key of the plain surfaces, which only automatic segmentation finds."""
        config = self.config.objects
        if self.keys["masks"] or config.provider == "none" or not config.static_surfaces:
            return ""
        return SURFACES.key(self.keys, self.config, published_name("sam2"))

    def _plan_objects(self) -> tuple[str, Weights | None]:
        """Return the key of the segmentation stage, and SAM 2's weights if it still needs them."""
        config = self.config.objects
        keys = self.keys
        if self.needs_objects:
            config = replace(config, provider="sam2")
        stage = GIVEN_OBJECTS if keys["masks"] else OBJECTS
        key = stage.key(keys, self.config, published_name("sam2"))
        if config.provider == "none":  # keep the labels that an application has asked for
            is_kept = self.store.has("objects", key) and not self.store.tracks_objects
            return key if is_kept else "", None
        has_surfaces = not keys["surfaces"] or self.store.has("surfaces", keys["surfaces"])
        is_finished = has_surfaces and self.store.has("objects", key)
        if is_finished or (keys["masks"] and self._has_complete_masks()):
            return key, None
        if config.provider == "auto" and self._stays_without("objects"):
            return "", None
        weights = self.segmentation_weights or segmentation_weights(config)
        return key if weights else "", weights

    def _plan_appearance(
        self, dinov2: Weights | None
    ) -> tuple[str, tuple[Weights, Weights] | None]:
        """Return the key of the appearance stage, and the weights if it still needs them."""
        if not self._wants_appearance():
            return "", None
        keys = self.keys | ({"objects": ""} if self.config.objects.provider == "none" else {})
        key = APPEARANCE.key(keys, self.config, published_name("resnet18"))
        if self.store.has("appearance", key):
            return key, None
        if self._stays_without("appearance"):
            return "", None
        resnet = resnet_weights(self.config)
        if resnet and not dinov2:  # the descriptors are finished
            dinov2 = descriptor_weights(self.config.descriptors)
        return (key, (dinov2, resnet)) if dinov2 and resnet else ("", None)

    def _wants_appearance(self) -> bool:
        """Return whether there are features to learn from, and a tracker that re-detects points."""
        return bool(self.keys["descriptors"]) and self.config.sampling.tracker == "full"

    def _has_complete_masks(self) -> bool:
        """Return whether the given or stored masks leave nothing to propagate."""
        masks = self.labels.values() if self.labels else self.store.masks
        assert masks is not None
        return len(masks) == self.source.num_frames and not any(map(is_partial, masks))

    def _array_specs(self, shots: np.ndarray | None = None) -> dict[str, tuple]:
        """Return the shape and dtype of each stage's array, by stage name."""
        num_pixels = self.pair_offsets(shots)[-1]
        shape = (self.source.num_frames, *self.size)
        arrays: dict[str, tuple] = {
            "frames": ((*shape, 3), np.uint8),
            "flow": ((num_pixels, 2), np.int16),
            "evidence": ((num_pixels,), np.uint8),
        }
        if self.keys["key_frames"]:
            arrays["key_frames"] = shape[:1], np.bool_
        if self.config.flow.chain:
            arrays["chained"] = arrays["flow"]
        for name in ("surfaces", "objects"):
            if self.keys[name]:
                arrays[name] = shape, np.uint8
        if self.extractor:
            descriptor_shape = self.source.num_frames, *self.extractor.shape(self.region.extent)
            arrays["descriptors"] = descriptor_shape, np.int8
        if self.appearance_weights:
            cells = plan_cells(self.region.extent)
            arrays["appearance"] = (self._count_described(), NUM_CHANNELS, *cells), np.int8
        return arrays | ({"masks": (shape, np.uint8)} if self.labels else {})

    def _count_described(self) -> int:
        """Return the number of frames with descriptors, or an estimate while these are pending."""
        if self.store.has("descriptors", self.keys["descriptors"]):
            return len(self.store.described_frames)
        return len(self._estimate_key_frames()) // self.config.descriptors.stride

    def _estimate_key_frames(self) -> np.ndarray:
        """Return the key frames or, while their choice is pending, the fewest that it may make."""
        last = self.source.num_frames - 1
        if self.keys["key_frames"] and not self.store.has("key_frames", self.keys["key_frames"]):
            return np.r_[0:last:MAX_GAP_FRAMES, last]
        return self.key_frames

    def pair_offsets(self, shots: np.ndarray | None) -> list[int]:
        """Return the offset of each pair's map in the flat arrays, followed by the total length."""
        if self.store.has("flow", self.keys["flow"]):
            return self.store.flow.starts
        keys = self._estimate_key_frames()
        return PairMaps.layout(keys.searchsorted(self.schedule_pairs(keys, shots)), self.size)

    def schedule_pairs(self, keys: np.ndarray, shots: np.ndarray | None = None) -> np.ndarray:
        """List the `(K, 2)` pairs of key frames within each shot, and then the filling pairs."""
        flow = self.config.flow
        shots = None if shots is None else shots[keys]
        pairs = keys[schedule_pairs(len(keys), flow.pairs, flow.max_gap, shots)]
        return np.r_[pairs, list_filling_pairs(keys)]

    def drop_outdated_stages(self) -> None:
        """Drop stages made from other inputs, so that an interrupted run never mixes the two."""
        stages = self.store.manifest["stages"]
        outdated = [n for n, key in self.keys.items() if n in stages and stages[n]["key"] != key]
        for name in outdated:
            del stages[name]
        if outdated:
            self.store.update_manifest()

    def record_plan(self) -> None:
        """Record the video and the planned stages, so that any command can resume the work."""
        source = self.source
        planned = {name for name, key in self.keys.items() if key}
        if self.config.objects.provider == "none":  # see `Store.tracks_objects`
            planned.discard("objects")
        self.update_manifest(
            unavailable=self._list_unavailable(),
            planned=sorted(planned),
            source={
                "name": source.path.name,
                "place": source.path_hash,
                "path": record_path(source.path, self.store.run),
                "fingerprint": source.fingerprint,
                "seekable": source.is_seekable,
                "levels": None if source.levels is None else str(source.levels),
            },
        )

    def _list_unavailable(self) -> list[str]:
        """List the stages that the settings ask for, but whose weights are unavailable."""
        optional = "descriptors", "objects"
        wanted = [name for name in optional if getattr(self.config, name).provider != "none"]
        wanted += ["appearance"] if self._wants_appearance() else []
        return [name for name in wanted if not self.keys[name]]

    def _check_networks(self) -> None:
        """Raise `OmniError` if a finished stage is out of date, and cannot be made again."""
        lost = [name for name in self._list_unavailable() if self.store.keys[name]]
        recorded = self.store.manifest.get("source", {}).get("fingerprint")
        if lost and not self.may_lose_networks and recorded == self.source.fingerprint:
            raise OmniError(
                f"the {' and '.join(lost)} of {self.store.run} must be computed again, but the "
                "weights for that are unavailable: get them with `omni weights get NETWORK`, or "
                "go on without them by adding --overwrite (overwrite=True in Python)"
            )

    def update_manifest(self, **entries: Any) -> None:
        """Write entries to the manifest, leaving the file untouched if nothing changed."""
        if any(self.store.manifest.get(name) != value for name, value in entries.items()):
            self.store.update_manifest(**entries)

    def check_resources(self) -> None:
        """Check the weights and the disk space, and limit the flow threads to fit in memory.

        Cuts only remove pairs, and are ignored. Call this again once the key frames are chosen.
        """
        self._check_networks()
        arrays = self._array_specs()
        done = {n: self.store.has(n, key) for n, key in self.keys.items()}
        missing = {n: a for n, a in arrays.items() if not done[n]}
        for size in self.list_flow_sizes():
            if "flow" in missing and size > self.size:
                missing[f"frames of {size}"] = ((self.source.num_frames, *size, 3), np.uint8)
        folder = self.store.folder
        needed = sum(math.prod(shape) * np.dtype(kind).itemsize for shape, kind in missing.values())
        partial = [folder / f"{name}.partial.npy" for name in missing]
        reserved = sum(path.stat().st_size for path in partial if path.is_file())
        advice = "choose another run folder, or lower data.resolution or flow.max_gap"
        require_disk_space(folder, needed - reserved, "preprocessing", advice)
        allowed = max(1, available_memory() // (FLOW_BYTES_PER_PIXEL * math.prod(self.flow_size)))
        if self.provider and allowed < self.provider.workers:
            logger.warning("not enough memory for all flow threads: using %d", allowed)
            self.provider.workers = allowed

    def run_stage(self, name: str, items: int | Sequence[int], fill: StageWriter) -> None:
        """Run `fill` inside the stage `name`, unless it is finished.

        Args:
            name: Stage name.
            items: Number of independently resumable items, or their offsets (see `Store.stage`).
            fill: Function that writes the items.
        """
        key = self.keys[name]
        if self.store.has(name, key):
            return
        shots = self.store.shots if self.store.has("frames") else None
        arrays = {name: self._array_specs(shots)[name]}
        with self.time_stage(name), self.store.stage(name, key, arrays, items) as stage:
            finished = int(stage.done.sum())
            count = len(stage.done)
            title = self.title.format(name.replace("_", " "))
            unit = _PROGRESS_UNITS[name]
            with progress_bar(title, count, finished, unit, self.progress) as bar:
                fill(stage, bar)

    def time_stage(self, name: str) -> AbstractContextManager[object]:
        """Record the time of a block that works on a stage, if the job `is_timed`."""
        if not self.is_timed:
            return nullcontext()
        return record_stage(self.store.run, name, self.keys[name], section="preprocessing")

    def find_discontinuities(self, frames: np.ndarray) -> Discontinuities:
        """Return the cuts and the jumps in the stored frames."""
        return find_discontinuities(frames)


class CutoutJob(Job):
    """Preprocessing of a cutout, which is a single shot and already contrast-enhanced."""

    title = "cutout {}"

    def __init__(self, video: VideoSource, folder: Path, parent: Job):
        config = replace(
            parent.config,
            data=DataConfig(resolution=0, remove_fixed_pattern=False),
            flow=replace(
                parent.config.flow,
                resolution=0,
                key_frame_motion=0.0,
                chain=False,
                appearance_threshold=0.0,
            ),
            descriptors=DescriptorConfig(provider="none"),
            objects=ObjectConfig(provider="none"),
        )
        # A cutout is too little work to wait in a queue.
        cluster = None if parent.cluster and parent.cluster.queued else parent.cluster
        self._parent_provider = parent.provider if cluster is parent.cluster else None
        chosen = parent.flow_provider if cluster is parent.cluster else ""
        with _hide_info_messages():  # every cutout would announce the same networks again
            super().__init__(
                video, Store.create(folder), config, {}, parent.progress, cluster, chosen
            )

    @cached_property
    def enhanced_source(self) -> VideoSource:
        """The video itself."""
        return self.source

    @cached_property
    def layers(self) -> Layers:
        """One, because the whole video has been examined."""
        return Layers.ONE

    def _load_provider(self) -> FlowProvider:
        provider = self._parent_provider or super()._load_provider()
        if isinstance(provider, DisFlow):  # networks need batches of one size
            return ForegroundFlow(DisFlow(provider.workers, sharpen_distant=False))
        return provider

    def find_discontinuities(self, frames: np.ndarray) -> Discontinuities:
        """Return none, because a cutout moves with its object."""
        return Discontinuities([], [])


@contextmanager
def _hide_info_messages() -> Iterator[None]:
    """Restrict omni's log to warnings and errors."""
    package = logging.getLogger("omni")
    level = package.level
    package.setLevel(max(package.getEffectiveLevel(), logging.WARNING))
    try:
        yield
    finally:
        package.setLevel(level)


def _checksum_masks(labels: Labels) -> list[list[int]]:
    """Return `[frame index, CRC-32]` for each mask."""
    return [[t, zlib.crc32(np.ascontiguousarray(labels[t]).data)] for t in sorted(labels)]
