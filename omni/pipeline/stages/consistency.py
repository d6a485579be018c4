"""The stages that check the flow: its consistency maps, named `evidence`, and the chained flow."""

import math
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import torch
from tqdm import tqdm

from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.stages.flow import list_pair_offsets, name_provider
from omni.pipeline.task import Keys, Task
from omni.preprocess.consistency.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.preprocess.consistency.cycle import check_consistency
from omni.preprocess.consistency.replacement import FlowReplacer
from omni.preprocess.consistency.sigma import (
    SENSOR_NOISE_PX,
    estimate_sigma_coefficients,
    load_calibration,
)
from omni.preprocess.flow.pairs import levels_by_gap
from omni.preprocess.flow.tensors import centers_like, upload
from omni.preprocess.parallel import run_items, worker_count
from omni.runtime.chunking import AdaptiveChunker
from omni.storage.codec import FLOW_SCALE, PairMaps, pack_consistency
from omni.storage.key_frames import select_key_frames
from omni.storage.partial import PartialStage
from omni.storage.stage import EVIDENCE

__all__ = ["plan_chained", "plan_consistency", "write_chained", "write_consistency"]

_GPU_BATCH_PIXELS = 1 << 22
"""Total area of the frame pairs that a GPU checks at once, with about 100 bytes per pixel."""

_GROUP_PAIRS = 16
"""Number of frame pairs that a worker checks before they are marked as done."""


def plan_consistency(job: Job, keys: Keys) -> Task:
    """Plan to check each flow against its reverse, and to record sigma for each gap."""
    sigma = SENSOR_NOISE_PX, load_calibration(name_provider(job, keys), [1, 2, 4, 8, 16, 32])
    descriptors = keys["descriptors"] if job.config.flow.appearance_threshold else ""
    key = EVIDENCE.key(keys, job.config, sigma, descriptors)
    offsets = list_pair_offsets(job, keys)
    return Task(StoreArray((offsets[-1],), np.uint8, offsets), partial(write_consistency, job), key)


def write_consistency(job: Job, stage: PartialStage, bar: tqdm) -> None:
    """Fill the stage `evidence`."""
    pairs = job.store.pairs
    flow = job.store.flow
    masks = job.store.masks
    size = job.size
    threshold = job.config.flow.cycle_threshold
    counted = job.store.flow_times[pairs]
    index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}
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
    sigma = estimate_sigma_coefficients(select_key_frames(job.store), consistency, threshold)
    stage.meta["threshold"] = threshold
    stage.meta["sigma"] = {str(gap): coefficients for gap, coefficients in sigma.items()}


def plan_chained(job: Job, keys: Keys) -> Task:
    """Plan to chain adjacent flow where direct flow is unreliable, if the settings request it."""
    if not job.config.flow.chain:
        return SKIPPED
    offsets = list_pair_offsets(job, keys)
    return Task(StoreArray((offsets[-1], 2), np.int16, offsets), partial(write_chained, job))


def write_chained(job: Job, stage: PartialStage, bar: tqdm) -> None:
    """Fill the stage `chained`."""
    store = select_key_frames(job.store)
    output = PairMaps(stage.arrays["chained"], store.pairs, job.size)
    replacer = FlowReplacer(store, job.config.flow, output, torch.device(job.device))
    _run_pair_batches(job, store.pairs, stage, bar, replacer.write)
    bar.update(int((~stage.done).sum()))  # the pairs between key frames have no chained flow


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
        chunker.map(lambda part: work(group[part]), len(group))
        job.store.release()

    workers = worker_count(job.config.flow.workers) if on_cpu else 1
    run_items(stage, levels_by_gap(pairs), run, workers, bar, batch=_GROUP_PAIRS)
