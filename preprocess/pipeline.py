"""Run the preprocessing stages: frames, masks, descriptors, flow, consistency maps and objects.

Each stage has a key that hashes its inputs and settings. A repeated call skips finished stages,
resumes interrupted ones, and recomputes only the stages whose key changed. In the store, the stage
of the consistency maps is named `evidence`.
"""

import logging
import os
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import cv2
import numpy as np
from tqdm import tqdm

from omni.config import Config, DataConfig, DescriptorConfig, ObjectConfig
from omni.geometry.coords import pixel_centers, resize_frame
from omni.io.masks import is_partial, load_masks
from omni.io.video.source import VideoSource, open_configured_video
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.preprocess.consistency.chaining import FlowChainer
from omni.preprocess.consistency.cycle import check_consistency, gap_statistics
from omni.preprocess.consistency.sigma import (
    SENSOR_NOISE_PX,
    estimate_sigma_coefficients,
    load_calibration,
)
from omni.preprocess.cost import ArraySpecs, Workload, file_bytes, limit_workers, require_space
from omni.preprocess.descriptors import (
    FeatureExtractor,
    descriptor_weights,
    group_frames,
    load_feature_extractor,
)
from omni.preprocess.flow.compute import compute_flows, levels_by_gap
from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.foreground import ForegroundFlow
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider
from omni.preprocess.flow.remote import RemoteFlow
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.objects.cutouts import (
    choose_cutout_side,
    hash_cutout,
    plan_cutouts,
    render_cutout,
)
from omni.preprocess.objects.stage import (
    load_segmentation_network,
    segmentation_weights,
    write_object_labels,
)
from omni.preprocess.parallel import NETWORK_THREAD_BYTES, run_items, worker_count
from omni.preprocess.shots import assign_shot_ids, find_cuts, find_dissolves
from omni.pretrained.weights import Weights, published_name
from omni.runtime.device import choose_device
from omni.runtime.executor import Executor
from omni.runtime.files import is_intact
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar
from omni.runtime.threads import count_threads, map_in_order, run_tasks
from omni.storage.codec import (
    PairMaps,
    decode_flow,
    encode_descriptors,
    pack_consistency,
    upsample_map,
)
from omni.storage.stage import Stage, read_finished_fraction
from omni.storage.store import UNKNOWN_LABEL, Store, serialize_timeline

__all__ = ["prepare"]

logger = logging.getLogger(__name__)

Labels = dict[int, np.ndarray]
"""`(H, W)` uint8 object labels by frame index."""

_PROGRESS_UNITS = dict.fromkeys(("frames", "masks", "descriptors", "objects"), "frames")
_PROGRESS_UNITS |= dict.fromkeys(("flow", "evidence", "chained"), "pairs")

StageWriter = Callable[[Stage, tqdm], None]
"""Writes the arrays of a stage and advances its progress bar."""


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    on_start: Callable[[Workload], None] = lambda work: None,
    on_flow: Callable[[Store], None] = lambda store: None,
    cutouts: bool = True,
    cluster: Executor | None = None,
) -> Store:
    """Preprocess a video into the store of a run folder.

    The call can be interrupted at any time. Calling it again resumes the work and produces the same
    bytes as an uninterrupted call.

    Args:
        video: An open video, or the path of a video or image sequence.
        run: Run folder, created if missing.
        config: Settings; `data`, `flow`, `descriptors`, `objects` and `device` are used.
        masks: Object labels for some or all frames, or a path to load them from. None keeps
            previously stored masks, and an empty dict drops them.
        progress: Whether to show progress bars on a terminal.
        on_start: Called with the pending work once inputs, weights and disk space are checked,
            before any stage changes.
        on_flow: Called once points can be tracked with the flow of the whole frames.
        cutouts: Whether to compute the flow of the objects' cutouts, or to leave it pending.
        cluster: Cluster that estimates the flow. All files are still written by this process.

    Returns:
        The finished store.

    Raises:
        OmniError: The video or masks are unreadable, there are fewer than 2 frames, requested
            weights are unavailable, or there is not enough disk space.
    """
    source = video if isinstance(video, VideoSource) else open_configured_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    store = Store.create(run)
    job = _PreprocessingJob(source, store, config, labels, progress)
    if cluster:
        cluster.connect(store.run, config.device)
        job.cluster = cluster
    work = job.check_resources()  # a failure must leave finished stages and settings in place
    if not cutouts:
        work.pending.pop("cutouts", None)
    on_start(work)
    job.drop_outdated_stages()
    job.record_plan()
    job.write_frames()
    job.write_masks()
    job.write_descriptors()
    job.record_dissolves()
    job.write_flow()
    job.write_consistency()
    on_flow(store)
    job.write_chained()
    job.write_objects()
    if cutouts:
        job.write_cutouts()
    store.check()
    return store


class _PreprocessingJob:
    """State of one `prepare` call: its inputs, array shapes and stage keys."""

    title = "{}"
    """Title of a stage's progress bar, given its name."""

    def __init__(
        self,
        source: VideoSource,
        store: Store,
        config: Config,
        labels: Labels | None,
        progress: bool,
    ):
        self.source, self.store, self.config, self.labels = source, store, config, labels
        self.progress = progress
        self.cluster: Executor | None = None
        self.region = source.region(config.data.resolution)
        self.size = self.region.size
        flow_region = source.region(config.flow.resolution or config.data.resolution)
        self.flow_size = max(self.size, flow_region.size)
        self.provider = self._select_provider()
        self.keys = self._compute_stage_keys()
        weights = descriptor_weights(config.descriptors, self._finished_descriptors())
        self.keys["descriptors"] = self._descriptors_key(weights)
        if threshold := config.flow.appearance_threshold:
            filtered = self.keys["evidence"], self.keys["descriptors"], threshold
            self.keys["evidence"] = digest(*filtered)
        self.keys["chained"] = digest("chained", self.keys["evidence"]) if config.flow.chain else ""
        self.keys["objects"], self.segmentation_weights = self._plan_objects()
        self.keys["cutouts"] = self._cutouts_key()
        self.extractor: FeatureExtractor | None = None
        if weights and not store.has("descriptors", self.keys["descriptors"]):
            self.extractor = load_feature_extractor(weights, self._device)

    @cached_property
    def _device(self) -> str:
        """Device for the networks, resolved lazily so that finished runs do not require it."""
        return str(choose_device(self.config.device))

    @cached_property
    def _enhanced_source(self) -> VideoSource:
        return self.source.contrast_enhanced()

    def _select_provider(self) -> FlowProvider | None:
        """Load the flow provider, or return None if the stored flow can be reused."""
        if self.store.has("flow") and can_reuse_flow(self.config.flow, self._finished_provider()):
            if self.store.has("flow", self._flow_key(self._finished_provider())):
                return None
        return resolve_provider(self.config.flow, self._device)

    def _list_flow_sizes(self) -> list[tuple[int, int]]:
        """List the frame sizes that flow is computed from: `flow_size`, and RAFT's if larger."""
        if isinstance(self.provider, RaftFlow):
            region = self.source.region(self.provider.network.resolution)
            if (size := min(region.size, region.extent)) > self.flow_size:
                return [self.flow_size, size]
        return [self.flow_size]

    def _finished_provider(self) -> str:
        """Return the name of the provider that computed the stored flow."""
        return self.store.meta("flow").get("provider", "")

    def _frames_key(self) -> str:
        return digest("frames", self.source.fingerprint, self.size, *self._crop_key())

    def _crop_key(self) -> Sequence[tuple[int, int, int, int]]:
        """Return the crop's contribution to stage keys, which is empty for uncropped video."""
        return [self.source.crop] if self.source.crop else []

    def _flow_key(self, provider: str) -> str:
        flow = self.config.flow
        size_key = [self.flow_size] if self.flow_size > self.size else []
        return digest("flow", self._frames_key(), provider, flow.pairs, flow.max_gap, *size_key)

    def _finished_descriptors(self) -> str | None:
        """Return the name of the weights that produced this video's stored descriptors.

        The name is empty if preprocessing finished without descriptors, and None if it is pending.
        """
        if self.store.has("descriptors"):
            name: str = self.store.meta("descriptors").get("network", "")
            return name if self.store.has("descriptors", self._hash_descriptors(name)) else None
        return "" if self.provider is None else None

    def _descriptors_key(self, weights: Weights | None) -> str:
        """Return the stage key; without weights, keep finished descriptors unless disabled."""
        if self.config.descriptors.provider == "none":
            return ""
        return self._hash_descriptors(weights.name if weights else self._finished_descriptors())

    def _hash_descriptors(self, name: str | None) -> str:
        inputs = self.source.fingerprint, name, self.config.descriptors.stride, *self._crop_key()
        return digest("descriptors", *inputs) if name else ""

    def _plan_objects(self) -> tuple[str, Weights | None]:
        """Return the key of the segmentation stage, and SAM 2's weights if it still needs them."""
        config, keys = self.config.objects, self.keys
        if config.provider == "none":
            return "", None
        inputs = (
            (keys["masks"], keys["flow"]) if keys["masks"] else (keys["evidence"], config.limit)
        )
        key = digest("objects", published_name("sam2"), inputs)
        if self.store.has("objects", key) or (keys["masks"] and self._has_complete_masks()):
            return key, None
        # Repeating a run that finished offline must neither wait for a download nor warn again.
        is_repeat = self.store.has("evidence", keys["evidence"])
        was_planned = "objects" in self.store.manifest.get("planned", ())
        weights = segmentation_weights(config, download=was_planned or not is_repeat)
        return key if weights else "", weights

    def _has_complete_masks(self) -> bool:
        """Return whether the given or stored masks leave nothing to propagate."""
        masks = self.labels.values() if self.labels else self.store.masks
        assert masks is not None
        return len(masks) == self.source.num_frames and not any(map(is_partial, masks))

    def _cutouts_key(self) -> str:
        if not (self.keys.get("objects") and self.config.objects.cutouts):
            return ""
        inputs = [self.keys[name] for name in ("objects", "evidence")]
        return digest("cutouts", inputs, self.config.objects.cutouts)

    def _compute_stage_keys(self) -> dict[str, str]:
        """Hash the inputs and settings of each stage; an empty key means the stage is skipped."""
        frames = self._frames_key()
        masks = digest("masks", frames, _checksum_masks(self.labels)) if self.labels else ""
        if self.labels is None and self.store.has("masks"):
            if self.store.has("frames", frames):  # keep the stored masks
                masks = self.store.manifest["stages"]["masks"]["key"]
                logger.info(
                    "reusing the run's masks or clicks (`omni preprocess --masks none` drops them)"
                )
            else:
                logger.warning(
                    "the frames changed, so the stored masks are dropped: "
                    "pass --masks or --object again"
                )
        elif self.labels is None and "masks" in self.store.pending:
            logger.warning(
                "the run was interrupted before its masks were stored: "
                "pass --masks or --object again"
            )
        name = self.provider.name if self.provider else self._finished_provider()
        flow = self._flow_key(name)
        sigma = SENSOR_NOISE_PX, load_calibration(name, [1, 2, 4, 8, 16, 32])
        consistency = digest("evidence", flow, masks, self.config.flow.cycle_threshold, sigma)
        return {"frames": frames, "masks": masks, "flow": flow, "evidence": consistency}

    def _array_specs(self, shots: np.ndarray | None = None) -> ArraySpecs:
        """Return the shape and dtype of each stage's array, by stage name."""
        num_pixels = self._pair_offsets(shots)[-1]
        shape = (self.source.num_frames, *self.size)
        arrays: ArraySpecs = {
            "frames": ((*shape, 3), np.uint8),
            "flow": ((num_pixels, 2), np.int16),
            "evidence": ((num_pixels,), np.uint8),
        }
        if self.config.flow.chain:
            arrays["chained"] = arrays["flow"]
        if self.keys["objects"]:
            arrays["objects"] = shape, np.uint8
        if self.extractor:
            descriptor_shape = self.source.num_frames, *self.extractor.shape(self.region.extent)
            arrays["descriptors"] = descriptor_shape, np.int8
        return arrays | ({"masks": (shape, np.uint8)} if self.labels else {})

    def _pair_offsets(self, shots: np.ndarray | None) -> list[int]:
        """Return the offset of each pair's map in the flat arrays, followed by the total length."""
        if self.store.has("flow", self.keys["flow"]):
            return self.store.flow.starts
        return PairMaps.layout(self._schedule_pairs(shots), self.size)

    def _schedule_pairs(self, shots: np.ndarray | None = None) -> np.ndarray:
        """List the `(K, 2)` frame pairs that need flow; no pair connects different shots."""
        flow = self.config.flow
        return schedule_pairs(self.source.num_frames, flow.pairs, flow.max_gap, shots)

    def drop_outdated_stages(self) -> None:
        """Drop stages made from other inputs, so that an interrupted run never mixes the two."""
        stages = self.store.manifest["stages"]
        outdated = [n for n, key in self.keys.items() if n in stages and stages[n]["key"] != key]
        if "flow" in outdated and self._finished_provider() == SearchFlow.name:
            # Keep a record of the draft flow, which initializes the full-quality flow.
            manifest = self.store.manifest
            inputs = [manifest["source"]["fingerprint"], *manifest["video"].get("region", ())]
            manifest["draft"] = stages["flow"] | {"of": inputs}
        for name in outdated:
            del stages[name]
        if outdated:
            self.store.update_manifest()

    def record_plan(self) -> None:
        """Record the video and the planned stages, so that any command can resume the work."""
        source = self.source
        self._update_manifest(
            planned=sorted(name for name, key in self.keys.items() if key),
            source={
                "name": source.path.name,
                "place": source.path_hash,
                "path": _relative_path(source.path, self.store.folder.parent),
                "fingerprint": source.fingerprint,
                "levels": None if source.levels is None else str(source.levels),
            },
        )

    def _update_manifest(self, **entries: Any) -> None:
        """Write entries to the manifest, leaving the file untouched if nothing changed."""
        if any(self.store.manifest.get(name) != value for name, value in entries.items()):
            self.store.update_manifest(**entries)

    def check_resources(self) -> Workload:
        """Check disk space, limit the flow threads to fit in memory, and return the pending work.

        Cuts are not known yet. They only remove pairs, so the estimate is an upper bound.
        """
        arrays = self._array_specs()
        done = {n: self.store.has(n, key) for n, key in self.keys.items()}
        missing = {n: a for n, a in arrays.items() if not done[n]}
        for size in self._list_flow_sizes():
            if "flow" in missing and size > self.size:
                missing[f"frames of {size}"] = ((self.source.num_frames, *size, 3), np.uint8)
        require_space(self.store.folder, missing)
        if self.provider:
            limit_workers(self.provider, self.flow_size, self.source.size)
        pending = {
            name: 1 - read_finished_fraction(self.store.folder, name, key)
            for name, key in self.keys.items()
            if key and not done[name]
        }
        return Workload(
            pending=pending,
            num_frames=self.source.num_frames,
            num_pairs=len(self._schedule_pairs()),
            video_size=self.source.size,
            size=self.size,
            flow_size=self.flow_size,
            provider=self.provider.name if self.provider else "",
            workers=self.provider.workers if self.provider else worker_count(0),
            device=self._device if pending else "cpu",
            disk=file_bytes(missing),
        )

    def _run_stage(self, name: str, items: int | Sequence[int], fill: StageWriter) -> None:
        """Run `fill` inside the stage `name`, unless it is finished.

        Args:
            name: Stage name.
            items: Number of independently resumable items, or their offsets (see `Stage`).
            fill: Function that writes the items.
        """
        key = self.keys[name]
        if self.store.has(name, key):
            return
        shots = self.store.shots if self.store.has("frames") else None
        arrays = {name: self._array_specs(shots)[name]}
        with self.store.stage(name, key, arrays, items) as stage:
            finished, count = int(stage.done.sum()), len(stage.done)
            title, unit = self.title.format(name), _PROGRESS_UNITS[name]
            with progress_bar(title, count, finished, unit, self.progress) as bar:
                fill(stage, bar)

    def write_frames(self) -> None:
        """Decode, resize and store the frames; find the cuts between them."""

        def fill(stage: Stage, bar: tqdm) -> None:
            frames = stage.arrays["frames"]
            resize = partial(self._crop_and_resize, size=self.size)
            for t, image in enumerate(map_in_order(resize, self._enhanced_source)):
                if not stage.done[t]:
                    frames[t] = image
                    stage.mark_done(t)
                    bar.update()
            stage.meta["cuts"] = cuts = self._find_cuts(frames)
            stage.meta["shots"] = assign_shot_ids(frames, cuts)

        source = self.source
        self._run_stage("frames", source.num_frames, fill)
        self._update_manifest(
            video={
                "size": list(source.size),
                **({"region": list(source.crop)} if source.crop else {}),
                "num_frames": source.num_frames,
                **serialize_timeline(source.timeline),
            }
        )

    def write_masks(self) -> None:
        """Store the masks at processing size; frames without one are unknown everywhere."""
        labels = self.labels
        if not labels:
            return

        def fill(stage: Stage, bar: tqdm) -> None:
            for t in range(self.source.num_frames):
                mask = labels.get(t, np.full(self.source.size, UNKNOWN_LABEL, np.uint8))
                crop, size = self.region.crop(mask), self.size[::-1]
                resized = cv2.resize(crop, size, interpolation=cv2.INTER_NEAREST_EXACT)
                stage.arrays["masks"][t] = resized
                stage.mark_done(t)
                bar.update()

        self._run_stage("masks", self.source.num_frames, fill)

    def write_flow(self) -> None:
        """Compute the flow of all scheduled pairs within a shot."""
        if cuts := self.store.meta("frames")["cuts"]:
            logger.info("detected cuts before frames %s", ", ".join(map(str, cuts)))
        shots = self.store.shots
        pairs = self._schedule_pairs(shots)

        def fill(stage: Stage, bar: tqdm) -> None:
            assert self.provider is not None  # None only if the flow is already finished
            background = StaticBackground(self.store.frames, shots)
            with ExitStack() as stack:
                frames, *originals = (
                    stack.enter_context(self._open_frames(size)) for size in self._list_flow_sizes()
                )
                priors = background, shots, self._load_draft_flows()
                remote = None
                if self.cluster:
                    remote = RemoteFlow(self.cluster, self.provider, self.config, self.flow_size)
                compute_flows(
                    frames,
                    self.size,
                    pairs,
                    self.provider,
                    stage,
                    bar,
                    *priors,
                    next(iter(originals), None),
                    remote,
                )
            metadata = {"provider": self.provider.name, "size": self.size}
            stage.meta.update(pairs=pairs.tolist(), **metadata)

        self._run_stage("flow", self._pair_offsets(shots), fill)
        if self.store.manifest.pop("draft", None):
            self.store.update_manifest()

    def _load_draft_flows(self) -> dict[tuple[int, int], np.ndarray]:
        """Load adjacent draft flows by (source, target), if they match this video and crop."""
        record = self.store.manifest.get("draft", {})
        if record.get("of") != [self.source.fingerprint, *(self.source.crop or ())]:
            return {}
        ((name, file),) = record["files"].items()
        path = self.store.folder / name
        if not is_intact(path, file["bytes"], file["crc32"]):
            return {}
        flow = np.load(path, mmap_mode="r", allow_pickle=False)
        pairs, size = record["meta"]["pairs"], record["meta"]["size"]
        maps = PairMaps(flow, np.array(pairs).reshape(-1, 2), tuple(size))
        if len(maps.values) != maps.starts[-1]:
            return {}
        return {
            (i, j): values for (i, j), values in zip(pairs, maps, strict=True) if abs(i - j) == 1
        }

    @contextmanager
    def _open_frames(self, size: tuple[int, int]) -> Iterator[np.ndarray]:
        """Yield the `(T, h, w, 3)` frames at `size` (h, w), via a temporary file if needed."""
        if size == self.size:
            yield self.store.frames
            return
        with TemporaryFile(dir=self.store.folder) as file:
            for image in self._enhanced_source:
                file.write(self._crop_and_resize(image, size).tobytes())
            file.flush()
            yield np.memmap(file, np.uint8, "c", shape=(self.source.num_frames, *size, 3))

    def write_consistency(self) -> None:
        """Check each flow against its reverse, and record sigma and statistics for each gap."""
        pairs, flow = self.store.pairs, self.store.flow
        masks, size = self.store.masks, self.size
        threshold = self.config.flow.cycle_threshold
        index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}

        def fill(stage: Stage, bar: tqdm) -> None:
            consistency = PairMaps(stage.arrays["evidence"], pairs, size)

            def work(group: Sequence[int]) -> None:
                for k in group:
                    i, j = map(int, pairs[k])
                    decoded = (decode_flow(flow[pair]) for pair in (k, index[j, i]))
                    forward, backward = (upsample_map(values, size) for values in decoded)
                    labels = None if masks is None else (masks[i], masks[j])
                    checks = check_consistency(forward, backward, threshold, labels)
                    if self.config.flow.appearance_threshold and abs(i - j) >= MIN_FILTERED_GAP:
                        spacing = flow.spacing[k]
                        checks.valid[::spacing, ::spacing] &= self._match_appearance(k, i, j)
                    consistency[k] = pack_consistency(checks)
                self.store.release()

            workers = worker_count(self.config.flow.workers)
            run_items(stage, [range(len(pairs))], work, workers, bar, batch=16)
            sigma = estimate_sigma_coefficients(self.store, consistency, threshold)
            stage.meta.update(
                threshold=threshold,
                sigma={str(g): coefficients for g, coefficients in sigma.items()},
                gaps=gap_statistics(consistency, pairs, threshold),
            )

        self._run_stage("evidence", flow.starts, fill)

    def _match_appearance(self, k: int, source: int, target: int) -> np.ndarray:
        """Return a mask of the stored pixels of flow `k` that pass the appearance filter."""
        flow, features = self.store.flow, self.store.descriptors
        assert features is not None  # the settings require them
        start = pixel_centers(self.size)[:: flow.spacing[k], :: flow.spacing[k]]
        end = start + decode_flow(flow[k])
        similarity = feature_similarity(features[source], features[target], start, end, self.size)
        return similarity > self.config.flow.appearance_threshold

    def write_chained(self) -> None:
        """Chain adjacent flow where direct flow is unreliable, if the settings request it."""
        if not self.config.flow.chain:
            return
        pairs = self.store.pairs

        def fill(stage: Stage, bar: tqdm) -> None:
            output = PairMaps(stage.arrays["chained"], pairs, self.size)
            chainer = FlowChainer(self.store, self.config.flow, output)

            def work(group: Sequence[int]) -> None:
                for k in group:
                    chainer.write(k)
                self.store.release()

            workers = worker_count(self.config.flow.workers)
            run_items(stage, levels_by_gap(pairs), work, workers, bar, batch=16)

        self._run_stage("chained", self.store.flow.starts, fill)

    def write_descriptors(self) -> None:
        """Store the patch descriptors used to re-detect lost points; see `group_frames`."""
        extractor = self.extractor
        if extractor is None:
            return
        cuts, stride = self.store.meta("frames")["cuts"], self.config.descriptors.stride
        groups = group_frames(self.source.num_frames, cuts, stride)

        def read_batches(stage: Stage) -> Iterator[dict[int, np.ndarray]]:
            images = (item for item in enumerate(self._enhanced_source) if item[0] in groups)
            while batch := dict(islice(images, extractor.batch)):
                # A partly finished batch is repeated, because rounding can depend on its size.
                if not all(stage.done[groups[t]].all() for t in batch):
                    yield batch

        def describe(batch: dict[int, np.ndarray]) -> dict[int, np.ndarray]:
            crops = list(map(self.region.crop, batch.values()))
            return dict(zip(batch, extractor.extract_batch(crops), strict=True))

        def fill(stage: Stage, bar: tqdm) -> None:
            threads = count_threads(NETWORK_THREAD_BYTES) if self._device == "cpu" else 1
            for batch in run_tasks(describe, read_batches(stage), threads, 2 * threads):
                for described, descriptors in batch.items():
                    stage.arrays["descriptors"][groups[described]] = encode_descriptors(descriptors)
                    for t in groups[described]:
                        bar.update(not stage.done[t])
                        stage.mark_done(t)
            stage.meta.update(network=extractor.name, frames=list(groups))

        self._run_stage("descriptors", self.source.num_frames, fill)

    def record_dissolves(self) -> None:
        """Add dissolves to the shot boundaries, so that no flow is computed across them."""
        frames, metadata = self.store.frames, self.store.meta("frames")
        if self.provider is None or self.store.descriptors is None or "dissolves" in metadata:
            return
        dissolves = find_dissolves(frames, self.store.descriptors, metadata["cuts"])
        cuts = sorted([*metadata["cuts"], *dissolves])
        metadata |= {"dissolves": dissolves, "cuts": cuts, "shots": assign_shot_ids(frames, cuts)}
        self.store.update_manifest()

    def write_objects(self) -> None:
        """Label the given objects in every frame or, without masks, find the moving ones."""
        if not self.keys["objects"] or self.store.has("objects", self.keys["objects"]):
            return
        weights = self.segmentation_weights
        load = partial(load_segmentation_network, weights, self._device) if weights else None
        threads = count_threads(NETWORK_THREAD_BYTES) if weights and self._device == "cpu" else 1
        fill = partial(write_object_labels, self.store, load, self.config.objects.limit, threads)
        self._run_stage("objects", self.source.num_frames, fill)
        objects, found = self.store.objects, set[int]()
        assert objects is not None
        for labels in objects:
            found.update(np.unique(labels).tolist())
            self.store.release()
        kind = "selected" if self.keys["masks"] else "moving"
        logger.info("%s objects found: %d", kind, len(found - {0, UNKNOWN_LABEL}))

    def write_cutouts(self) -> None:
        """Preprocess the cutout of each object that is hard to track, as a video of its own."""
        key = self.keys["cutouts"]
        if not key or self.store.has("cutouts", key):
            return
        cutouts = {
            hash_cutout(cutout, self.store): cutout
            for cutout in plan_cutouts(self.store, self.config.objects.cutouts)
        }
        side = choose_cutout_side(self.store)
        for number, (name, cutout) in enumerate(cutouts.items(), 1):
            logger.info("cutout %d of %d: object %d", number, len(cutouts), cutout.label)
            render = partial(render_cutout, cutout, self.store)
            video = self._enhanced_source.derive(cutout.frames, (side, side), render, name)
            _CutoutJob(video, self.store.file("cutouts") / name, self).run()
        self.store.record_cutouts(key, cutouts)

    def _find_cuts(self, frames: np.ndarray) -> list[int]:
        return find_cuts(frames)

    def _crop_and_resize(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """Crop a source frame to the processed region and resize it to `size` (h, w)."""
        return resize_frame(self.region.crop(image), size)


class _CutoutJob(_PreprocessingJob):
    """Preprocessing of a cutout, which is a single shot and already contrast-enhanced."""

    title = "cutout {}"

    def __init__(self, video: VideoSource, folder: Path, parent: _PreprocessingJob):
        config = replace(
            parent.config,
            data=DataConfig(resolution=0),
            flow=replace(parent.config.flow, resolution=0, chain=False, appearance_threshold=0.0),
            descriptors=DescriptorConfig(provider="none"),
            objects=ObjectConfig(provider="none"),
        )
        with _hide_info_messages():  # every cutout would announce the same networks again
            super().__init__(video, Store.create(folder), config, None, parent.progress)
        if parent.cluster and not parent.cluster.queued:  # too little work to wait in a queue
            self.cluster = parent.cluster

    @cached_property
    def _enhanced_source(self) -> VideoSource:
        return self.source

    def _select_provider(self) -> FlowProvider | None:
        provider = super()._select_provider()
        if isinstance(provider, DisFlow):  # networks need batches of one size
            return ForegroundFlow(DisFlow(provider.workers, sharpen_distant=False))
        return provider

    def _find_cuts(self, frames: np.ndarray) -> list[int]:
        return []

    def run(self) -> None:
        """Run or resume the stages that the tracker needs."""
        self.check_resources()
        self.drop_outdated_stages()
        self.record_plan()
        self.write_frames()
        self.write_flow()
        self.write_consistency()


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


def _relative_path(path: Path, folder: Path) -> str:
    """Express `path` relative to `folder` if possible, so that both can be moved together."""
    try:
        return os.path.relpath(path.absolute(), folder.absolute())
    except ValueError:  # different drives on Windows
        return str(path.absolute())
