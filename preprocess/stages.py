"""Write each stage of the store, from the frames to the objects.

A function does nothing if its stage is finished or not planned, and resumes an interrupted one. In
the store, the stage of the consistency maps is named `evidence`.
"""

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import islice, pairwise
from tempfile import TemporaryFile

import numpy as np
import torch
from tqdm import tqdm

from omni.geometry.coords import resize_frame
from omni.geometry.labels import resize_nearest
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.preprocess.consistency.cycle import check_consistency, gap_statistics
from omni.preprocess.consistency.replacement import FlowReplacer
from omni.preprocess.consistency.sigma import estimate_sigma_coefficients
from omni.preprocess.descriptors import group_frames
from omni.preprocess.fixed_layer.fence import write_fence
from omni.preprocess.flow.compute import FlowWriter
from omni.preprocess.flow.dis import SearchFlow
from omni.preprocess.flow.jumps import Jumps
from omni.preprocess.flow.lighting import MovingLight
from omni.preprocess.flow.outlines import OutlineMotion
from omni.preprocess.flow.pairs import levels_by_gap
from omni.preprocess.flow.remote import RemoteFlow
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.flow.tensors import centers_like, upload
from omni.preprocess.job import Job
from omni.preprocess.key_frames.choice import MAX_KEY_FRACTION, choose_key_frames
from omni.preprocess.objects.stage import (
    load_segmentation_network,
    make_segmenter,
    write_object_labels,
)
from omni.preprocess.parallel import NETWORK_THREAD_BYTES, run_items, worker_count
from omni.preprocess.rest import RestTest
from omni.preprocess.shots import assign_shot_ids, find_dissolves
from omni.preprocess.surfaces.stage import write_surface_labels
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.threads import count_threads, map_in_order, run_tasks, torch_threads
from omni.storage.codec import FLOW_SCALE, PairMaps, encode_descriptors, pack_consistency
from omni.storage.key_frames import select_key_frames, select_rows
from omni.storage.manifest import serialize_raster, serialize_timeline
from omni.storage.partial import PartialStage
from omni.storage.stage import REPAIRS
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "record_dissolves",
    "write_chained",
    "write_consistency",
    "write_descriptors",
    "write_flow",
    "write_frames",
    "write_key_frames",
    "write_masks",
    "write_objects",
]

logger = logging.getLogger(__name__)

_GPU_BATCH_PIXELS = 1 << 22
"""Total area of the frame pairs that a GPU checks at once, with about 100 bytes per pixel."""

_GROUP_PAIRS = 16
"""Number of frame pairs that a worker checks before they are marked as done."""


def write_frames(job: Job) -> None:
    """Decode, resize and store the frames; find the cuts and jumps between them."""

    def fill(stage: PartialStage, bar: tqdm) -> None:
        frames = stage.arrays["frames"]
        resize = partial(_crop_and_resize, job, size=job.size)
        for t, image in enumerate(map_in_order(resize, job.enhanced_source)):
            if not stage.done[t]:
                frames[t] = image
                stage.mark_done(t)
                bar.update()
        if curve := job.enhanced_source.curve:
            stage.meta["curve"] = curve.to_record()
        stage.meta["fixed_layer"] = job.removes_layer
        stage.meta["two_layers"] = job.has_two_layers()
        if job.removes_layer:
            logger.info("removing a layer that is fixed in the image")
            write_fence(job.store, stage.key, job.with_contrast)
        cuts, jumps = job.find_discontinuities(frames)
        stage.meta["jumps"] = jumps
        stage.meta["cuts"] = cuts
        stage.meta["shots"] = assign_shot_ids(frames, cuts)

    source = job.source
    job.run_stage("frames", source.num_frames, fill)
    damaged = np.flatnonzero(source.damaged_frames).tolist()
    job.update_manifest(
        video={
            "size": list(source.size),
            **({"region": list(source.crop)} if source.crop else {}),
            "num_frames": source.num_frames,
            **({"damaged": damaged} if damaged else {}),
            **serialize_timeline(source.timeline),
            **serialize_raster(source.raster),
        }
    )


def write_masks(job: Job) -> None:
    """Store the masks at processing size; frames without one are unknown everywhere."""
    labels = job.labels
    if not labels:
        return

    def fill(stage: PartialStage, bar: tqdm) -> None:
        for t in range(job.source.num_frames):
            mask = labels.get(t, np.full(job.source.size, UNKNOWN_LABEL, np.uint8))
            stage.arrays["masks"][t] = resize_nearest(job.region.crop(mask), job.size)
            stage.mark_done(t)
            bar.update()

    job.run_stage("masks", job.source.num_frames, fill)


def write_key_frames(job: Job) -> bool:
    """Choose the key frames of each shot; return whether that was pending."""
    store = job.store
    count = job.source.num_frames
    key = job.keys["key_frames"]
    if not key or store.has("key_frames", key):
        return False

    def choose(first: int) -> Iterator[list[int]]:
        bounds = [first, *(cut for cut in _list_hard_cuts(job) if cut > first), count]
        for start, stop in pairwise(bounds):
            yield from choose_key_frames(
                store.frames, range(start, stop), job.config.flow.key_frame_motion
            )

    def fill(stage: PartialStage, bar: tqdm) -> None:
        is_key = stage.arrays["key_frames"]
        finished = int(np.r_[stage.done, False].argmin())
        previous = int(np.flatnonzero(is_key[:finished]).max(initial=-1))
        for chosen in choose(max(previous, 0)):
            # In this order, an interruption never leaves a part of a group at the finished start.
            for t in range(chosen[-1], previous, -1):
                is_key[t] = t in chosen
                bar.update(not stage.done[t])
                stage.mark_done(t)
            previous = chosen[-1]
            store.release()
            if is_key[: previous + 1].sum() > MAX_KEY_FRACTION * count:
                stage.meta["frames"] = []
                bar.update(int((~stage.done).sum()))
                return
        stage.meta["frames"] = np.flatnonzero(is_key).tolist()

    job.run_stage("key_frames", count, fill)
    return True


def write_descriptors(job: Job) -> None:
    """Store the generic features, for dissolves and the appearance filter; see `group_frames`."""
    extractor = job.extractor
    if extractor is None:
        return
    cuts = _list_hard_cuts(job)
    stride = job.config.descriptors.stride
    keys = np.array(job.chosen_frames or job.store.span)
    nearest = np.rint(np.interp(job.store.span, keys, np.arange(len(keys))))
    groups = {
        int(keys[k]): list(range(*nearest.searchsorted([group[0], group[-1] + 1])))
        for k, group in group_frames(len(keys), keys.searchsorted(cuts).tolist(), stride).items()
    }

    def read_batches(stage: PartialStage) -> Iterator[dict[int, np.ndarray]]:
        images = zip(groups, job.enhanced_source.read(np.array([*groups])), strict=True)
        while batch := dict(islice(images, extractor.batch)):
            # A partly finished batch is repeated, because rounding can depend on its size.
            if not all(stage.done[groups[t]].all() for t in batch):
                yield batch

    def describe(batch: dict[int, np.ndarray]) -> dict[int, np.ndarray]:
        crops = list(map(job.region.crop, batch.values()))
        return dict(zip(batch, extractor.extract_batch(crops), strict=True))

    def fill(stage: PartialStage, bar: tqdm) -> None:
        threads = count_threads(NETWORK_THREAD_BYTES) if job.device == "cpu" else 1
        for batch in run_tasks(describe, read_batches(stage), threads, 2 * threads):
            for described, descriptors in batch.items():
                stage.arrays["descriptors"][groups[described]] = encode_descriptors(descriptors)
                for t in groups[described]:
                    bar.update(not stage.done[t])
                    stage.mark_done(t)
        stage.meta.update(network=extractor.name, frames=list(groups))

    job.run_stage("descriptors", job.source.num_frames, fill)


def record_dissolves(job: Job) -> bool:
    """Make dissolves shot boundaries, which no flow crosses; return whether these have changed."""
    store = job.store
    cuts = _list_hard_cuts(job)
    metadata = job.store.meta("frames")
    dissolves = []
    if store.descriptors is not None:
        dissolves = find_dissolves(store.frames, store.descriptors, cuts)
    if dissolves == metadata.get("dissolves", []):
        return False
    cuts = sorted([*cuts, *dissolves])
    metadata |= {"dissolves": dissolves, "cuts": cuts, "shots": assign_shot_ids(store.frames, cuts)}
    store.update_manifest()
    return True


def _list_hard_cuts(job: Job) -> list[int]:
    metadata = job.store.meta("frames")
    return [cut for cut in metadata["cuts"] if cut not in metadata.get("dissolves", [])]


def write_flow(job: Job) -> None:
    """Compute cheap flow along the frames between key frames, and then full flow between these."""
    if cuts := job.store.meta("frames")["cuts"]:
        logger.info("detected cuts before frames %s", ", ".join(map(str, cuts)))
    if job.jumps:
        logger.info("detected jumps before frames %s", ", ".join(str(t) for _, t in job.jumps))
    shots = job.store.shots
    keys = job.key_frames
    pairs = job.schedule_pairs(keys, shots)
    if job.config.flow.key_frame_motion:
        logger.info("key frames: %d of %d", len(keys), len(shots))

    def fill(stage: PartialStage, bar: tqdm) -> None:
        assert job.provider is not None  # None only if the flow is already finished
        flow = job.config.flow
        video = job.store.frames
        rest = RestTest(video)
        background = StaticBackground(
            rest, shots, flow.zero_static_background, flow.detect_overlays
        )
        outlines = OutlineMotion(rest) if flow.fill_flat_regions else None
        jumps = Jumps(video, job.jumps)
        light = MovingLight(video, keys)
        writer = FlowWriter(
            stage, bar, pairs, job.size, keys, shots, jumps, background, light, not job.cluster
        )
        writer.write(writer.filling_levels, video, SearchFlow(worker_count(flow.workers)))
        with ExitStack() as stack:
            frames, *originals = (
                stack.enter_context(_open_frames(job, size)) for size in job.list_flow_sizes()
            )
            remote = None
            if job.cluster:
                remote = RemoteFlow(job.cluster, job.provider, job.config, job.flow_size)
                stack.enter_context(remote.executor)
            larger = next(iter(originals), None)
            writer.write(writer.key_levels, frames, job.provider, outlines, larger, remote)
        metadata = {"provider": job.provider.name, "size": job.size}
        skipped = [name for name in REPAIRS if not getattr(job.config.flow, name)]
        stage.meta.update(pairs=pairs.tolist(), skipped_repairs=skipped, **metadata)
        if len(keys) < len(shots):
            stage.meta["key_frames"] = keys.tolist()

    job.run_stage("flow", job.pair_offsets(shots), fill)


@contextmanager
def _open_frames(job: Job, size: tuple[int, int]) -> Iterator[np.ndarray]:
    """Yield the `(T, h, w, 3)` frames at `size` (h, w), of which only key frames may be read."""
    if size == job.size:
        yield job.store.frames
        return
    with TemporaryFile(dir=job.store.folder) as file:
        keys = job.key_frames
        span = job.store.span
        for image in job.enhanced_source.read(keys):
            file.write(_crop_and_resize(job, image, size).tobytes())
        file.flush()
        yield select_rows(
            np.memmap(file, np.uint8, "c", shape=(len(keys), *size, 3)), keys.searchsorted(span)
        )


def write_consistency(job: Job) -> None:
    """Check each flow against its reverse, and record sigma and statistics for each gap."""
    pairs = job.store.pairs
    flow = job.store.flow
    masks = job.store.masks
    size = job.size
    threshold = job.config.flow.cycle_threshold
    counted = job.store.flow_times[pairs]
    index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}

    def fill(stage: PartialStage, bar: tqdm) -> None:
        consistency = PairMaps(stage.arrays["evidence"], counted, size)

        def check(batch: Sequence[int]) -> None:
            device = torch.device(job.device)
            spacing = int(flow.spacing[batch[0]])
            sources, targets = pairs[list(batch)].T
            reverse = [index[j, i] for i, j in zip(sources, targets, strict=True)]
            forward = upload([flow[k] for k in batch], device) / FLOW_SCALE
            backward = upload([flow[k] for k in reverse], device) / FLOW_SCALE
            labels = None
            if masks is not None:
                labels = (
                    upload(masks[sources, ..., None], device),
                    upload(masks[targets, ..., None], device),
                )
            checks = check_consistency(forward, backward, size, threshold, labels, spacing)
            min_similarity = job.config.flow.appearance_threshold
            features = job.store.descriptors
            if min_similarity and np.ptp(counted[batch[0]]) >= MIN_FILTERED_GAP:
                assert features is not None  # the settings require them
                start = ((centers_like(forward) - 0.5) * spacing + 0.5).expand_as(forward)
                similarity = feature_similarity(
                    features[sources], features[targets], start, start + forward, size
                )
                checks.valid.logical_and_(similarity > min_similarity)
            for k, code in zip(batch, pack_consistency(checks), strict=True):
                consistency[k][:] = code

        _run_pair_batches(job, counted, stage, bar, check)
        key_store = select_key_frames(job.store)
        sigma = estimate_sigma_coefficients(key_store, consistency, threshold)
        stage.meta.update(
            threshold=threshold,
            sigma={str(g): coefficients for g, coefficients in sigma.items()},
            gaps=gap_statistics(consistency, key_store.pairs, threshold),
        )

    job.run_stage("evidence", flow.starts, fill)


def _run_pair_batches(
    job: Job,
    pairs: np.ndarray,
    stage: PartialStage,
    bar: tqdm,
    work: Callable[[Sequence[int]], None],
) -> None:
    """Call `work` on batches of pairs of one gap that suit the job's device, by increasing gap.

    A batch that runs out of memory is repeated in halves, so `work` must be safe to retry.
    """
    on_cpu = job.device == "cpu"
    count = 1 if on_cpu else max(1, _GPU_BATCH_PIXELS // math.prod(job.size))
    chunker = AdaptiveChunker(min(count, _GROUP_PAIRS), torch.device(job.device), min_size=1)

    def run(group: Sequence[int]) -> None:
        with torch_threads(1):  # each worker has one core
            chunker.map(lambda part: work(group[part]), len(group))
        job.store.release()

    workers = worker_count(job.config.flow.workers) if on_cpu else 1
    run_items(stage, levels_by_gap(pairs), run, workers, bar, batch=_GROUP_PAIRS)


def write_chained(job: Job) -> None:
    """Chain adjacent flow where direct flow is unreliable, if the settings request it."""
    if not job.config.flow.chain:
        return
    store = select_key_frames(job.store)

    def fill(stage: PartialStage, bar: tqdm) -> None:
        output = PairMaps(stage.arrays["chained"], store.pairs, job.size)
        replacer = FlowReplacer(store, job.config.flow, output, torch.device(job.device))
        _run_pair_batches(job, store.pairs, stage, bar, replacer.write)

    job.run_stage("chained", store.flow.starts, fill)


def write_objects(job: Job) -> None:
    """Label the given objects in every frame or, without masks, the surfaces and moving objects."""
    if not job.keys["objects"]:
        return
    segmenter = None
    if weights := job.segmentation_weights:
        load = partial(load_segmentation_network, weights, job.device, job.store.size)
        threads = count_threads(NETWORK_THREAD_BYTES) if job.device == "cpu" else 1
        segmenter = make_segmenter(job.store, load, threads)
    if segmenter is not None and job.keys["surfaces"]:
        fill_surfaces = partial(write_surface_labels, job.store, segmenter)
        job.run_stage("surfaces", job.source.num_frames, fill_surfaces)

    if job.store.has("objects", job.keys["objects"]):
        return
    fill = partial(write_object_labels, job.store, segmenter, job.config.objects.limit)
    job.run_stage("objects", job.source.num_frames, fill)
    objects = job.store.objects
    found: set[int] = set()
    assert objects is not None
    for labels in objects:
        found.update(np.unique(labels).tolist())
        job.store.release()
    kind = "selected" if job.keys["masks"] else "moving"
    logger.info("%s objects found: %d", kind, len(found - {0, UNKNOWN_LABEL}))


def _crop_and_resize(job: Job, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Crop a source frame to the processed region and resize it to `size` (h, w)."""
    return resize_frame(job.region.crop(image), size)
