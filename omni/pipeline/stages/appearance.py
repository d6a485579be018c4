"""The appearance stage: learn a metric from the flow, and store the descriptors that it gives.

It is the last stage of preprocessing, so that no later one needs the video or a network.
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from functools import partial

import numpy as np
from tqdm import tqdm

from omni.correspondences.appearance.examples import Examples, choose_excerpts, track_examples
from omni.correspondences.appearance.metric import Metric
from omni.pipeline.job import Job, Keys, Task
from omni.pipeline.stages.additions import stays_without
from omni.pipeline.stages.descriptors import group_described_frames, resolve_extractor
from omni.pipeline.stages.key_frames import estimate_key_frames, list_chosen_frames
from omni.preprocess.descriptors import resnet_weights
from omni.preprocess.features import NUM_CHANNELS, Backbone, Features, plan_cells
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.runtime.progress import progress_bar
from omni.runtime.threads import as_task, count_cores, run_tasks
from omni.storage.codec import encode_descriptors
from omni.storage.effort import Need
from omni.storage.key_frames import select_key_frames
from omni.storage.partial import PartialStage
from omni.storage.stage import APPEARANCE

__all__ = ["plan_appearance"]

CONTEXT_FRAMES = 16
"""Key frames before and after any trouble that are described too, because a point is sought by
its appearance while it was still tracked."""


def plan_appearance(job: Job, keys: Keys) -> Task:
    """Plan the learned descriptors, if a tracker re-detects points and some frames need that."""
    config = job.config
    store = job.store
    if config.descriptors.provider == "none" or config.sampling.tracker != "full":
        return Task(key="")
    chosen = list_chosen_frames(job, keys)
    if all(store.has(name, keys[name]) for name in ("evidence", "effort") if keys[name]):
        count = len(_choose_frames(job, chosen))
        if not count:
            return Task(key="")
    else:
        count = len(estimate_key_frames(job, keys)) // config.descriptors.stride

    def hash_appearance(network: str) -> str:
        return APPEARANCE.key(keys, config, network, published_name("resnet18"))

    stored = store.meta("appearance").get("network", "") if store.has("appearance") else ""
    is_new = not store.has("appearance", hash_appearance(stored))
    if is_new and (stays_without(job, keys, "appearance") or not job.once(resnet_weights, config)):
        return Task(key="", lacks_weights=True)
    key, dinov2 = resolve_extractor(job, keys, "appearance", hash_appearance)
    if not dinov2:
        return Task(key=key, lacks_weights=not key)
    if not (resnet := job.once(resnet_weights, config)):
        return Task(key="", lacks_weights=True)
    shape = count, NUM_CHANNELS, *plan_cells(job.region.extent)
    return Task(partial(_write_appearance, job, chosen, dinov2, resnet), shape, np.int8, key)


def _choose_frames(job: Job, chosen: list[int]) -> list[int]:
    """Return the frames to describe: those near trouble in their shot."""
    store = job.store
    frames = np.array(list(group_described_frames(job, chosen)))
    times = store.flow_times + (store.num_frames + CONTEXT_FRAMES) * store.shots  # shots lie apart
    troubled = np.sort(times[store.find_needy_frames(Need.TROUBLED)])
    first = troubled.searchsorted(times[frames] - CONTEXT_FRAMES)
    return frames[first < troubled.searchsorted(times[frames] + CONTEXT_FRAMES, "right")].tolist()


def _write_appearance(
    job: Job, chosen: list[int], dinov2: Weights, resnet: Weights, stage: PartialStage, bar: tqdm
) -> None:
    """Store the learned descriptors of each described frame.

    An interrupted stage fits the same metric again, which takes a bounded time, and then describes
    the frames that are missing.
    """
    frames = _choose_frames(job, chosen)
    backbone = Backbone(dinov2, resnet, job.device)
    metric, known = _fit_metric(job, backbone, frames)
    pending = [t for t, is_done in zip(frames, stage.done, strict=True) if not is_done]
    rows = {t: row for row, t in enumerate(frames)}

    def write(t: int, features: Features) -> None:
        with as_task(1):
            descriptors = metric.describe(features).cpu().numpy()
        stage.arrays["appearance"][rows[t]] = encode_descriptors(descriptors)
        stage.mark_done(rows[t])
        stage.flush()
        bar.update()

    others = [t for t in pending if t not in known]
    for t in known.keys() & pending:
        write(t, known[t])
    known.clear()
    with closing(_extract_features(job, backbone, others)) as extracted:
        for t, features in zip(others, extracted, strict=True):
            write(t, features)
    stage.meta.update(network=dinov2.name, frames=frames)


def _extract_features(job: Job, backbone: Backbone, frames: Sequence[int]) -> Generator[Features]:
    """Yield the features of ascending original frames, on all cores or on the job's GPU."""
    images = map(job.region.crop, job.enhanced_source.read(np.array(frames)) if frames else ())
    threads = job.network_threads
    return run_tasks(backbone.extract, images, threads, 2 * threads)


def _fit_metric(
    job: Job, backbone: Backbone, described: list[int]
) -> tuple[Metric, dict[int, Features]]:
    """Return the metric, and by frame the features that it was fitted to."""
    store = select_key_frames(job.store)
    excerpts = choose_excerpts(job.store.key_frames.searchsorted(described), store.shots)
    frames = job.store.key_frames[np.concatenate(excerpts)].tolist()
    known = {}
    with progress_bar("learning appearance", len(frames), unit="frames", show=job.progress) as bar:
        for t, features in zip(frames, _extract_features(job, backbone, frames), strict=True):
            known[t] = features
            bar.update()

    def read_excerpts() -> Iterator[tuple[Examples, list[Features]]]:
        for keys in excerpts:
            yield track_examples(store, keys), [known[t] for t in job.store.key_frames[keys]]

    with as_task(count_cores()):  # rounding must not depend on the number of threads
        return Metric.fit(read_excerpts()), known
