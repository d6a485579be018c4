"""From a video to a finished store: frames, masks, flow, evidence; each resumable and cached.

A stage's key hashes its input's key and the settings it depends on, so that running again skips
what is finished, continues what was interrupted, and redoes only what a change touches.
"""

import logging
import os
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import cv2
import numpy as np
from tqdm import tqdm

from omni.config import Config
from omni.geometry.coords import pixel_centers, resize_frame
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource, open_configured_video
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.preprocess.consistency.chaining import FlowChainer
from omni.preprocess.consistency.cycle import check_consistency, gap_statistics
from omni.preprocess.consistency.sigma import (
    SENSOR_NOISE_PX,
    estimate_sigma_coefficients,
    load_calibration,
)
from omni.preprocess.cost import ArraySpecs, estimate_cost, limit_workers, require_space
from omni.preprocess.descriptors import FeatureExtractor, descriptor_weights, load_feature_extractor
from omni.preprocess.flow.compute import compute_flows, levels_by_gap
from omni.preprocess.flow.dis import SearchFlow
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.parallel import run_items, worker_count
from omni.preprocess.shots import assign_shot_ids, find_cuts, find_dissolves
from omni.pretrained.weights import Weights
from omni.runtime.device import choose_device
from omni.runtime.files import is_intact
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar
from omni.storage.codec import (
    PairMaps,
    decode_flow,
    encode_descriptors,
    pack_consistency,
    upsample_map,
)
from omni.storage.stage import Stage
from omni.storage.store import UNKNOWN_LABEL, Store, serialize_timeline

__all__ = ["prepare"]

logger = logging.getLogger(__name__)

Labels = dict[int, np.ndarray]
"""Object mask `(H, W)` uint8 by frame."""

_UNITS = dict.fromkeys(("frames", "masks", "descriptors"), "frames")
_UNITS |= dict.fromkeys(("flow", "evidence", "chained"), "pairs")

Fill = Callable[[Stage, tqdm], None]
"""Writes the arrays of a stage and advances its progress bar."""


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    on_start: Callable[[], None] = lambda: None,
) -> Store:
    """Everything the fit needs from a video, in the run folder's store (see `omni.storage.store`).

    May be stopped at any moment and called again: it continues to the same bytes as a run
    without interruption.

    Args:
        video: open, or as `omni.io.video.source.open_video` takes it.
        run: run folder, made if missing.
        config: the settings in `data` and `flow` matter here, and `device`.
        masks: labels of some or all frames, or where `omni.io.masks.load_masks` finds them; None
            keeps those given before.
        progress: whether to show progress bars on a terminal.
        on_start: Called once inputs, weights and disk space are checked, before any stage changes.

    Raises:
        OmniError: unreadable video or masks, fewer than 2 frames, RAFT without weights, or too
            little disk space.
    """
    source = video if isinstance(video, VideoSource) else open_configured_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    store = Store.create(run)
    job = _Job(source, store, config, labels, progress)
    job.check_resources()  # a refusal must leave finished stages and their settings in place
    on_start()
    job.drop_outdated_stages()
    job.record_plan()
    job.write_frames()
    job.write_masks()
    job.write_descriptors()
    job.note_dissolves()
    job.write_flow()
    job.write_evidence()
    job.write_chained()
    store.check()
    return store


class _Job:
    """One call of `prepare`: its inputs, the shapes of its arrays and the keys of its stages."""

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
        self.region = source.region(config.data.resolution)
        self.size = self.region.size
        larger = source.region(config.flow.resolution or config.data.resolution)
        self.flow_size = max(self.size, larger.size)
        self.provider = self._provider()
        self.keys = self._keys()
        weights = descriptor_weights(config.descriptors, self._finished_descriptors())
        self.keys["descriptors"] = self._descriptors_key(weights)
        if threshold := config.flow.appearance_threshold:
            filtered = self.keys["evidence"], self.keys["descriptors"], threshold
            self.keys["evidence"] = digest(*filtered)
        self.keys["chained"] = digest("chained", self.keys["evidence"]) if config.flow.chain else ""
        self.extractor: FeatureExtractor | None = None
        if weights and not store.has("descriptors", self.keys["descriptors"]):
            self.extractor = load_feature_extractor(weights, self._device)

    @cached_property
    def _device(self) -> str:
        """Where networks compute, if any do: finished stages are kept without that device."""
        return str(choose_device(self.config.device))

    @cached_property
    def _legible(self) -> VideoSource:
        return self.source.contrast_enhanced()

    def _provider(self) -> FlowProvider | None:
        """Resolved early, so that missing weights show before any work; None if not needed."""
        if self.store.has("flow") and can_reuse_flow(self.config.flow, self._finished_provider()):
            if self.store.has("flow", self._flow_key(self._finished_provider())):
                return None
        return resolve_provider(self.config.flow, self._device)

    def _finished_provider(self) -> str:
        """Name of the provider of the flow that is in the store."""
        return self.store.meta("flow").get("provider", "")

    def _frames_key(self) -> str:
        return digest("frames", self.source.fingerprint, self.size, *self._part())

    def _part(self) -> Sequence[tuple[int, int, int, int]]:
        """What keys say of a part of the frames; nothing of the whole."""
        return [self.source.crop] if self.source.crop else []

    def _flow_key(self, provider: str) -> str:
        flow = self.config.flow
        larger = [self.flow_size] if self.flow_size > self.size else []
        return digest("flow", self._frames_key(), provider, flow.pairs, flow.max_gap, *larger)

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
        of = self.source.fingerprint, name, *self._part()
        return digest("descriptors", *of) if name else ""

    def _keys(self) -> dict[str, str]:
        """Hash of inputs and settings of each stage, by its name."""
        frames = self._frames_key()
        masks = digest("masks", frames, _checksums(self.labels)) if self.labels else ""
        if self.labels is None and self.store.has("masks"):
            if self.store.has("frames", frames):  # masks given before are kept
                masks = self.store.manifest["stages"]["masks"]["key"]
            else:
                logger.warning("the masks given before do not fit these frames: give them again")
        elif self.labels is None and "masks" in self.store.pending:
            logger.warning("the masks given before are not stored in the run: give them again")
        name = self.provider.name if self.provider else self._finished_provider()
        flow = self._flow_key(name)
        sigma = SENSOR_NOISE_PX, load_calibration(name, [1, 2, 4, 8, 16, 32])
        evidence = digest("evidence", flow, masks, self.config.flow.cycle_threshold, sigma)
        return {"frames": frames, "masks": masks, "flow": flow, "evidence": evidence}

    def _arrays(self, shots: np.ndarray | None = None) -> ArraySpecs:
        """Shape and dtype of every array that the store will hold, by the name of its stage."""
        num_pixels = self._starts(shots)[-1]
        shape = (self.source.num_frames, *self.size)
        arrays: ArraySpecs = {
            "frames": ((*shape, 3), np.uint8),
            "flow": ((num_pixels, 2), np.int16),
            "evidence": ((num_pixels,), np.uint8),
        }
        if self.config.flow.chain:
            arrays["chained"] = arrays["flow"]
        if self.extractor:
            described = self.source.num_frames, *self.extractor.shape(self.region.extent)
            arrays["descriptors"] = described, np.int8
        return arrays | ({"masks": (shape, np.uint8)} if self.labels else {})

    def _starts(self, shots: np.ndarray | None) -> list[int]:
        """Where the map of each pair begins in the arrays of flow and evidence."""
        if self.store.has("flow", self.keys["flow"]):
            return self.store.flow.starts
        return PairMaps.layout(self._pairs(shots), self.size)

    def _pairs(self, shots: np.ndarray | None = None) -> np.ndarray:
        """Scheduled pairs `(K, 2)`, each within a shot."""
        flow = self.config.flow
        return schedule_pairs(self.source.num_frames, flow.pairs, flow.max_gap, shots)

    def drop_outdated_stages(self) -> None:
        """Drop stages made from other inputs, so that an interrupted run never mixes the two."""
        stages = self.store.manifest["stages"]
        outdated = [n for n, key in self.keys.items() if n in stages and stages[n]["key"] != key]
        if "flow" in outdated and self._finished_provider() == SearchFlow.name:
            # Its file stays until it is replaced by the flow that starts from it.
            manifest = self.store.manifest
            of = [manifest["source"]["fingerprint"], *manifest["video"].get("region", ())]
            manifest["draft"] = stages["flow"] | {"of": of}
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
                "path": _relative(source.path, self.store.folder.parent),
                "fingerprint": source.fingerprint,
                "levels": None if source.levels is None else str(source.levels),
            },
        )

    def _update_manifest(self, **entries: Any) -> None:
        if any(self.store.manifest.get(name) != value for name, value in entries.items()):
            self.store.update_manifest(**entries)

    def check_resources(self) -> None:
        """Log what the work will cost; refuse if the disk cannot hold it. Cuts only lower it."""
        arrays = self._arrays()
        done = {n: self.store.has(n, key) for n, key in self.keys.items()}
        missing = {n: a for n, a in arrays.items() if not done[n]}
        if "flow" in missing and self.flow_size > self.size:
            missing["larger frames"] = ((self.source.num_frames, *self.flow_size, 3), np.uint8)
        require_space(self.store.folder, missing)
        if self.provider:
            limit_workers(self.provider, self.flow_size, self.source.size)
            first, second = (
                self._resized(image, self.flow_size) for image in islice(self.source, 2)
            )
            images, video = (first, second), self.source.size
            cost = estimate_cost(
                images, video, self._pairs(), missing, self.provider, self.extractor
            )
            count = self.source.num_frames
            logger.info("preprocessing %d frames at %dx%d: %s", count, *self.size, cost)

    def _write(self, name: str, items: int | Sequence[int], fill: Fill) -> None:
        """Run `fill` inside the stage `name`, unless it is finished.

        Args:
            name: the stage's.
            items: number of independently resumable items, or where each begins (see `Stage`).
            fill: what writes them.
        """
        key = self.keys[name]
        if self.store.has(name, key):
            return
        shots = self.store.shots if self.store.has("frames") else None
        arrays = {name: self._arrays(shots)[name]}
        with self.store.stage(name, key, arrays, items) as stage:
            finished, count = int(stage.done.sum()), len(stage.done)
            with progress_bar(name, count, finished, _UNITS[name], self.progress) as bar:
                fill(stage, bar)

    def write_frames(self) -> None:
        """Decode, resize and store the frames; find the cuts between them."""

        def fill(stage: Stage, bar: tqdm) -> None:
            frames = stage.arrays["frames"]
            for t, image in enumerate(self._legible):
                if not stage.done[t]:
                    frames[t] = self._resized(image, self.size)
                    stage.mark_done(t)
                    bar.update()
            stage.meta["cuts"] = cuts = find_cuts(frames)
            stage.meta["shots"] = assign_shot_ids(frames, cuts)

        source = self.source
        self._write("frames", source.num_frames, fill)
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
                part, size = self.region.crop(mask), self.size[::-1]
                shrunk = cv2.resize(part, size, interpolation=cv2.INTER_NEAREST_EXACT)
                stage.arrays["masks"][t] = shrunk
                stage.mark_done(t)
                bar.update()

        self._write("masks", self.source.num_frames, fill)

    def write_flow(self) -> None:
        """Compute the flow of all scheduled pairs within a shot."""
        if cuts := self.store.meta("frames")["cuts"]:
            logger.info("cuts before frames %s", ", ".join(map(str, cuts)))
        shots = self.store.shots
        pairs = self._pairs(shots)

        def fill(stage: Stage, bar: tqdm) -> None:
            assert self.provider is not None  # only finished flow needs none
            resting = StaticBackground(self.store.frames, shots)
            with self._flow_frames() as frames:
                known = resting, shots, self._draft()
                compute_flows(frames, self.size, pairs, self.provider, stage, bar, *known)
            facts = {"provider": self.provider.name, "size": self.size}
            stage.meta.update(pairs=pairs.tolist(), **facts)

        self._write("flow", self._starts(shots), fill)
        if self.store.manifest.pop("draft", None):
            self.store.update_manifest()

    def _draft(self) -> dict[tuple[int, int], np.ndarray]:
        """Adjacent flows of a draft of the same video and region, if any, by their frames."""
        record = self.store.manifest.get("draft", {})
        if record.get("of") != [self.source.fingerprint, *(self.source.crop or ())]:
            return {}
        ((name, file),) = record["files"].items()
        path = self.store.folder / name
        if not is_intact(path, file["bytes"], file["crc32"]):
            return {}
        flow = np.load(path, mmap_mode="r", allow_pickle=False)
        pairs, size = record["meta"]["pairs"], record["meta"].get("size", flow.shape[1:3])
        maps = PairMaps(flow, np.array(pairs).reshape(-1, 2), tuple(size))
        if len(maps.values) != maps.starts[-1]:
            return {}
        return {(i, j): each for (i, j), each in zip(pairs, maps, strict=True) if abs(i - j) == 1}

    @contextmanager
    def _flow_frames(self) -> Iterator[np.ndarray]:
        """Frames `(T, H, W, 3)` at the size at which flow is found: a temporary file if larger."""
        if self.flow_size == self.size:
            yield self.store.frames
            return
        with TemporaryFile(dir=self.store.folder) as file:
            for image in self._legible:
                file.write(self._resized(image, self.flow_size).tobytes())
            file.flush()
            shape = (self.source.num_frames, *self.flow_size, 3)
            yield np.memmap(file, np.uint8, "c", shape=shape)

    def write_evidence(self) -> None:
        """Check every flow against its reverse; note sigma and statistics of every gap."""
        pairs, flow = self.store.pairs, self.store.flow
        masks, size = self.store.masks, self.size
        threshold = self.config.flow.cycle_threshold
        index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}

        def fill(stage: Stage, bar: tqdm) -> None:
            evidence = PairMaps(stage.arrays["evidence"], pairs, size)

            def work(group: Sequence[int]) -> None:
                for k in group:
                    i, j = map(int, pairs[k])
                    both = (decode_flow(flow[pair]) for pair in (k, index[j, i]))
                    there, back = (upsample_map(each, size) for each in both)
                    labels = None if masks is None else (masks[i], masks[j])
                    checks = check_consistency(there, back, threshold, labels)
                    if self.config.flow.appearance_threshold and abs(i - j) >= MIN_FILTERED_GAP:
                        spacing = flow.spacing[k]
                        checks.valid[::spacing, ::spacing] &= self._match_appearance(k, i, j)
                    evidence[k] = pack_consistency(checks)
                self.store.release()

            workers = worker_count(self.config.flow.workers)
            run_items(stage, [range(len(pairs))], work, workers, bar, batch=16)
            sigma = estimate_sigma_coefficients(self.store, evidence, threshold)
            stage.meta.update(
                threshold=threshold,
                sigma={str(g): line for g, line in sigma.items()},
                gaps=gap_statistics(evidence, pairs, threshold),
            )

        self._write("evidence", flow.starts, fill)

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

        self._write("chained", self.store.flow.starts, fill)

    def write_descriptors(self) -> None:
        """Describe the patches of the frames, by which lost points are found again."""
        describer = self.extractor
        if describer is None:
            return

        def fill(stage: Stage, bar: tqdm) -> None:
            for t, image in enumerate(self._legible):
                if not stage.done[t]:
                    part = np.ascontiguousarray(self.region.crop(image))
                    stage.arrays["descriptors"][t] = encode_descriptors(describer.extract(part))
                    stage.mark_done(t)
                    bar.update()
            stage.meta["network"] = describer.name

        self._write("descriptors", self.source.num_frames, fill)

    def note_dissolves(self) -> None:
        """Let shots end where they dissolve into others, before flow is computed across."""
        frames, notes = self.store.frames, self.store.meta("frames")
        if self.provider is None or self.store.descriptors is None or "dissolves" in notes:
            return
        found = find_dissolves(frames, self.store.descriptors, notes["cuts"])
        cuts = sorted([*notes["cuts"], *found])
        notes |= {"dissolves": found, "cuts": cuts, "shots": assign_shot_ids(frames, cuts)}
        self.store.update_manifest()

    def _resized(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """The part of a frame that is processed, at a size."""
        return resize_frame(self.region.crop(image), size)


def _checksums(labels: Labels) -> list[list[int]]:
    """Frame and CRC-32 of every mask."""
    return [[t, zlib.crc32(np.ascontiguousarray(labels[t]).data)] for t in sorted(labels)]


def _relative(path: Path, folder: Path) -> str:
    """A path as seen from a folder, so that both can be moved together."""
    try:
        return os.path.relpath(path.absolute(), folder.absolute())
    except ValueError:  # on another drive of Windows
        return str(path.absolute())
