"""The stages of SAM 2: the plain surfaces, and the given objects or else the moving ones."""

import logging

from tqdm import tqdm

from omni.io.masks import is_partial
from omni.pipeline.job import Job, Keys, Task
from omni.pipeline.stages.additions import stays_without
from omni.preprocess.objects.regions import list_objects
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.objects.stage import make_segmenter, segmentation_weights, write_object_labels
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.preprocess.surfaces.stage import write_surface_labels
from omni.storage.partial import PartialStage
from omni.storage.stage import GIVEN_OBJECTS, LABELS, OBJECTS, SURFACES

__all__ = ["plan_labels", "plan_objects", "plan_surfaces"]

log = logging.getLogger(__name__)


def plan_surfaces(job: Job, keys: Keys) -> Task:
    """Plan the labels of the plain surfaces, which only automatic segmentation finds."""
    objects_key, weights = _plan_segmentation(job, keys)
    key = _hash_surfaces(job, keys) if objects_key else ""
    if not (key and weights):
        return Task(key=key)

    def write(stage: PartialStage, bar: tqdm) -> None:
        write_surface_labels(job.store, job.once(_load_segmenter, job, weights), stage, bar)

    return Task(write, (job.source.num_frames, *job.size), key=key)


def plan_objects(job: Job, keys: Keys) -> Task:
    """Plan the labels of the objects that guide the tracking, in every frame."""
    key, weights = _plan_segmentation(job, keys)
    if not key:
        return Task(key="", lacks_weights=job.config.objects.provider != "none")

    def write(stage: PartialStage, bar: tqdm) -> None:
        segmenter = job.once(_load_segmenter, job, weights) if weights else None
        write_object_labels(job.store, segmenter, job.config.objects.limit, stage, bar)
        stage.meta["count"] = len(list_objects(stage.arrays["objects"]))
        if keys["masks"] or not keys["effort"]:
            kind = "selected" if keys["masks"] else "moving"
            log.info("%s objects found: %d", kind, stage.meta["count"])
        else:
            log.info("moving objects that need a mask: %d", stage.meta["count"])

    def release_network() -> None:
        job.memo.pop(_load_segmenter, None)

    return Task(write, (job.source.num_frames, *job.size), key=key, finish=release_network)


def plan_labels(job: Job, keys: Keys) -> Task:
    """Keep the result of `omni.pipeline.labeling` while it is up to date."""
    key = LABELS.key(keys, job.config)
    return Task(key=key if job.store.has(LABELS.name, key) else "")


def _load_segmenter(job: Job, weights: Weights) -> Segmenter:
    """Return the segmenter, which both stages share for the frames that it has encoded."""
    return make_segmenter(job.store, weights, job.device, job.network_threads)


def _hash_surfaces(job: Job, keys: Keys) -> str:
    if keys["masks"] or not job.config.objects.static_surfaces:
        return ""
    return SURFACES.key(keys, job.config, published_name("sam2"))


def _plan_segmentation(job: Job, keys: Keys) -> tuple[str, Weights | None]:
    """Return the key of the objects, and SAM 2's weights if they or the surfaces need them."""
    store = job.store
    config = job.config.objects
    if config.provider == "none":
        return "", None
    surfaces = _hash_surfaces(job, keys)
    stage = GIVEN_OBJECTS if keys["masks"] else OBJECTS
    key = stage.key({**keys, "surfaces": surfaces}, job.config, published_name("sam2"))
    is_finished = store.has("objects", key) and (not surfaces or store.has("surfaces", surfaces))
    if is_finished or (keys["masks"] and job.once(_has_complete_masks, job)):
        return key, None
    if config.provider == "auto" and stays_without(job, keys, "objects"):
        return "", None
    weights = job.once(segmentation_weights, config)
    return key if weights else "", weights


def _has_complete_masks(job: Job) -> bool:
    """Return whether the given or stored masks leave nothing to propagate."""
    masks = job.labels.values() if job.labels else job.store.masks
    assert masks is not None
    return len(masks) == job.source.num_frames and not any(map(is_partial, masks))
