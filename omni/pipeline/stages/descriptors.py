"""The descriptors stage: generic features of the frames, with which dissolves are found too."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import batched

import numpy as np
from tqdm import tqdm

from omni.pipeline.arrays import StoreArray
from omni.pipeline.job import Job
from omni.pipeline.stages.additions import stays_without
from omni.pipeline.stages.key_frames import list_chosen_frames, list_hard_cuts
from omni.pipeline.task import Keys, Task
from omni.preprocess.descriptors import descriptor_weights, group_frames, load_feature_extractor
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.preprocess.shots import assign_shot_ids, find_dissolves
from omni.runtime.threads import run_tasks
from omni.storage.codec import encode_descriptors
from omni.storage.partial import PartialStage
from omni.storage.stage import DESCRIPTORS
from omni.storage.store import Store

__all__ = ["group_described_frames", "plan_descriptors", "resolve_extractor"]


def plan_descriptors(job: Job, keys: Keys) -> Task:
    """Plan the descriptors, unless nothing would read them."""
    store = job.store
    chosen = list_chosen_frames(job, keys)
    finish = partial(_record_dissolves, store)

    def hash_descriptors(network: str) -> str:
        video = job.source.fingerprint, job.source.crop
        return DESCRIPTORS.key(keys, job.config, video, network, *chosen)

    if job.config.effort == "auto" and not job.config.flow.appearance_threshold:
        has_frames = store.has("frames", keys["frames"])
        if not (has_frames and store.meta("frames").get("may_dissolve", True)):
            return Task(StoreArray(), key="", finish=finish)
    key, weights = resolve_extractor(job, keys, "descriptors", hash_descriptors)
    if weights is None:
        lacks_weights = not key and job.config.descriptors.provider != "none"
        return Task(StoreArray(), key=key, lacks_weights=lacks_weights, finish=finish)
    load = partial(job.once, load_feature_extractor, weights, job.device)
    shape: tuple[int, ...] = (job.source.num_frames,)
    # The network takes seconds to import, but the user's own weights are checked at once.
    if job.is_ready(DESCRIPTORS) or job.config.descriptors.weights:
        shape += load().shape(job.region.extent)

    def write(stage: PartialStage, bar: tqdm) -> None:
        _write_descriptors(job, load(), chosen, stage, bar)

    return Task(StoreArray(shape, np.int8), write, key, prepare=load, finish=finish)


def resolve_extractor(
    job: Job, keys: Keys, stage: str, hash_stage: Callable[[str], str]
) -> tuple[str, Weights | None]:
    """Return the key of a stage that runs DINOv2, and the weights if it has yet to be computed.

    A finished stage of the requested network needs no weights. The key is empty to skip the stage.

    Args:
        job: The inputs.
        keys: Keys of the earlier stages.
        stage: Name of the stage, whose metadata names the `network`.
        hash_stage: Returns its key, given the name of a network.
    """
    config = job.config.descriptors
    store = job.store
    if store.has(stage):
        stored = store.meta(stage).get("network", "")
        finished = stored if store.has(stage, hash_stage(stored)) else None
    else:
        finished = "" if stays_without(job, keys, stage) else None
    weights = job.once(descriptor_weights, config, finished)
    if weights is not None:
        key = hash_stage(weights.name)
        return key, None if store.has(stage, key) else weights
    is_default = config.provider == "auto" and not config.weights
    is_other = is_default and finished != published_name("dinov2")
    if config.provider == "none" or not finished or is_other:
        return "", None
    return hash_stage(finished), None


def group_described_frames(job: Job, chosen: list[int]) -> dict[int, list[int]]:
    """Return the frames that each described one stands for, given `list_chosen_frames`."""
    span = job.store.span
    keys = np.array(chosen or span)
    cuts = keys.searchsorted(list_hard_cuts(job.store)).tolist()
    nearest = np.rint(np.interp(span, keys, np.arange(len(keys))))
    return {
        int(keys[k]): list(range(*nearest.searchsorted([group[0], group[-1] + 1])))
        for k, group in group_frames(len(keys), cuts, job.config.descriptors.stride).items()
    }


def _write_descriptors(
    job: Job, extractor: DinoV2, chosen: list[int], stage: PartialStage, bar: tqdm
) -> None:
    """Describe one frame of each group; see `group_frames`."""
    groups = group_described_frames(job, chosen)

    def read_batches() -> Iterator[dict[int, np.ndarray]]:
        images = zip(groups, job.enhanced_source.read(np.array([*groups])), strict=True)
        for batch in map(dict, batched(images, extractor.batch, strict=False)):
            # A partly finished batch is repeated, because rounding can depend on its size.
            if not all(stage.done[groups[t]].all() for t in batch):
                yield batch

    def describe(batch: dict[int, np.ndarray]) -> dict[int, np.ndarray]:
        crops = list(map(job.region.crop, batch.values()))
        return dict(zip(batch, extractor.extract_batch(crops), strict=True))

    threads = job.network_threads
    for batch in run_tasks(describe, read_batches(), threads, 2 * threads):
        for described, descriptors in batch.items():
            stage.arrays["descriptors"][groups[described]] = encode_descriptors(descriptors)
            for t in groups[described]:
                bar.update(not stage.done[t])
                stage.mark_done(t)
    stage.meta.update(network=extractor.name, frames=list(groups))


def _record_dissolves(store: Store) -> None:
    """Make dissolves shot boundaries, which no flow crosses."""
    cuts = list_hard_cuts(store)
    metadata = store.meta("frames")
    dissolves = []
    if store.descriptors is not None:
        dissolves = find_dissolves(store.frames, store.descriptors, cuts)
    if dissolves != metadata.get("dissolves", []):
        cuts = sorted([*cuts, *dissolves])
        shots = assign_shot_ids(store.frames, cuts)
        store.update_meta("frames", dissolves=dissolves, cuts=cuts, shots=shots)
