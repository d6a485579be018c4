"""The appearance stage: learn a metric from the flow, and store the descriptors that it gives.

It is the last stage of preprocessing, so that no later one needs the video or a network.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

import numpy as np
import torch
from tqdm import tqdm

from omni.correspondences.appearance.examples import choose_excerpts, track_examples
from omni.correspondences.appearance.metric import Metric
from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.stages.additions import stays_without
from omni.pipeline.stages.descriptors import group_described_frames, resolve_extractor
from omni.pipeline.stages.key_frames import estimate_key_frames, list_chosen_frames
from omni.pipeline.task import Keys, Task
from omni.preprocess.descriptors import resnet_weights
from omni.preprocess.features import NUM_CHANNELS, Backbone, Features, plan_cells
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import run_tasks
from omni.storage.codec import encode_descriptors
from omni.storage.effort import Need
from omni.storage.key_frames import select_key_frames
from omni.storage.partial import PartialStage
from omni.storage.results import ArrayFile
from omni.storage.stage import APPEARANCE
from omni.storage.store import Store

__all__ = ["plan_appearance"]

CONTEXT_FRAMES = 16
"""Key frames before and after any trouble that are described too, because a point is sought by
its appearance while it was still tracked."""


class _Excerpts(NamedTuple):
    """The inputs of the metric that need no objects.

    Attributes:
        backbone: The networks.
        network: Name of DINOv2's weights.
        keys: The frames of each excerpt, counted in key frames.
        features: Their features by frame of the video.
    """

    backbone: Backbone
    network: str
    keys: list[np.ndarray]
    features: dict[int, Features]


def plan_appearance(job: Job, keys: Keys) -> Task:
    """Plan the learned descriptors, if a tracker re-detects points and some frames need that."""
    config = job.config
    store = job.store
    if config.descriptors.provider == "none" or config.sampling.tracker != "full":
        return SKIPPED
    chosen = list_chosen_frames(job, keys)
    if all(store.has(name, keys[name]) for name in ("evidence", "effort") if keys[name]):
        count = len(_choose_frames(job, chosen))
        if not count:
            return SKIPPED
    else:
        count = len(estimate_key_frames(job, keys)) // config.descriptors.stride

    # Descriptors must be comparable, so the first span that needs a metric learns it for all.
    teacher = job.find_earliest(APPEARANCE)

    def hash_appearance(network: str) -> str:
        inherited = [teacher.keys["appearance"]] if teacher else []
        return APPEARANCE.key(keys, config, network, published_name("resnet18"), *inherited)

    stored = store.meta("appearance").get("network", "") if store.has("appearance") else ""
    is_new = not store.has("appearance", hash_appearance(stored))
    if is_new and (stays_without(job, keys, "appearance") or not job.once(resnet_weights, config)):
        return Task(StoreArray(), key="", lacks_weights=True)
    key, dinov2 = resolve_extractor(job, keys, "appearance", hash_appearance)
    if not dinov2:
        return Task(StoreArray(), key=key, lacks_weights=not key)
    if not (resnet := job.once(resnet_weights, config)):
        return Task(StoreArray(), key="", lacks_weights=True)
    shape = count, NUM_CHANNELS, *plan_cells(job.region.extent)
    load = partial(_load_excerpts, job, chosen, dinov2, resnet)
    get_excerpts = partial(job.memo.get, _Excerpts, load)
    write = partial(_write_appearance, job, chosen, get_excerpts)
    prepare = get_excerpts if job.device == "cpu" else None
    return Task(StoreArray(shape, np.int8), write, key, prepare)


def _choose_frames(job: Job, chosen: list[int]) -> list[int]:
    """Return the frames to describe: those near trouble in their shot."""
    store = job.store
    frames = np.array(list(group_described_frames(job, chosen)))
    times = store.flow_times + (store.num_frames + CONTEXT_FRAMES) * store.shots  # shots lie apart
    troubled = np.sort(times[store.find_needy_frames(Need.TROUBLED)])
    first = troubled.searchsorted(times[frames] - CONTEXT_FRAMES)
    return frames[first < troubled.searchsorted(times[frames] + CONTEXT_FRAMES, "right")].tolist()


def _load_excerpts(job: Job, chosen: list[int], dinov2: Weights, resnet: Weights) -> _Excerpts:
    store = job.store
    backbone = Backbone(dinov2, resnet, job.device)
    described = store.key_frames.searchsorted(_choose_frames(job, chosen))
    if job.find_earliest(APPEARANCE):
        return _Excerpts(backbone, dinov2.name, [], {})
    keys = choose_excerpts(described, select_key_frames(store).shots)
    frames = store.key_frames[np.concatenate(keys)].tolist()
    extracted = _extract_features(job, backbone, frames)
    with progress_bar("learning appearance", len(frames), unit="frames", show=job.progress) as bar:
        features = dict(zip(frames, with_progress(extracted, bar.update), strict=True))
    return _Excerpts(backbone, dinov2.name, keys, features)


def _write_appearance(
    job: Job,
    chosen: list[int],
    get_excerpts: Callable[[], _Excerpts],
    stage: PartialStage,
    bar: tqdm,
) -> None:
    """Store the learned descriptors of each described frame.

    An interrupted stage fits the same metric again, which takes a bounded time, and then describes
    the frames that are missing.
    """
    frames = _choose_frames(job, chosen)
    backbone, network, excerpts, known = get_excerpts()
    job.memo.forget(_Excerpts)
    store = job.store
    key_store = select_key_frames(store)
    if teacher := job.find_earliest(APPEARANCE):
        arrays = _locate_metric(teacher, teacher.keys["appearance"]).load()
        metric = Metric(*(torch.from_numpy(arrays[name]) for name in Metric._fields))
    else:
        metric = Metric.fit(
            (track_examples(key_store, keys), [known[t] for t in store.key_frames[keys]])
            for keys in excerpts
        )
        if store.owner:
            file = _locate_metric(store, stage.key)
            file.save({name: values.numpy() for name, values in metric._asdict().items()})
            stage.attachments.append(file.path)

    def describe(features: Features) -> np.ndarray:
        return encode_descriptors(metric.describe(features).cpu().numpy())

    def write(times: list[int], features: Iterable[Features]) -> None:
        threads = job.network_threads
        with closing(run_tasks(describe, features, threads, threads)) as described:
            for t, descriptors in zip(times, described, strict=True):
                stage.arrays["appearance"][rows[t]] = descriptors
                stage.mark_done(rows[t])
                stage.flush()
                bar.update()

    rows = {t: row for row, t in enumerate(frames) if not stage.done[row]}
    others = [t for t in rows if t not in known]
    write([t for t in rows if t in known], [known[t] for t in rows if t in known])
    known.clear()
    with closing(_extract_features(job, backbone, others)) as extracted:
        write(others, extracted)
    stage.meta.update(network=network, frames=frames)


def _locate_metric(store: Store, key: str) -> ArrayFile:
    return ArrayFile(store.folder / "appearance.metric.npz", key)


def _extract_features(job: Job, backbone: Backbone, frames: Sequence[int]) -> Generator[Features]:
    """Yield the features of ascending original frames, on all cores or on the job's GPU."""
    images = map(job.region.crop, job.enhanced_source.read(np.array(frames)) if frames else ())
    threads = job.network_threads
    return run_tasks(backbone.extract, images, threads, 2 * threads)
