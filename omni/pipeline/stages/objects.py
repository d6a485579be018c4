"""The stages of SAM 2: the plain surfaces, and the given objects or else the moving ones."""

import logging
import math
from functools import partial

from tqdm import tqdm

from omni.io.masks import is_partial
from omni.pipeline.arrays import StoreArray
from omni.pipeline.job import Job
from omni.pipeline.labeling import write_all_labels
from omni.pipeline.stages.additions import stays_without
from omni.pipeline.stages.key_frames import estimate_key_frames
from omni.pipeline.task import Keys, Task
from omni.preprocess.objects.regions import list_objects
from omni.preprocess.objects.segmenter import Segmenter, choose_segmented_frames, split_shots
from omni.preprocess.objects.stage import make_segmenter, segmentation_weights, write_object_labels
from omni.preprocess.pretrained.weights import Weights, published_name
from omni.preprocess.surfaces.stage import write_surface_labels
from omni.storage.partial import PartialStage
from omni.storage.stage import FLOW, GIVEN_OBJECTS, OBJECTS, SURFACES

__all__ = ["plan_labels", "plan_objects", "plan_surfaces"]

log = logging.getLogger(__name__)


def plan_surfaces(job: Job, keys: Keys) -> Task:
    """Plan the labels of the plain surfaces, which only automatic segmentation finds."""
    objects_key, weights = _plan_segmentation(job, keys)
    key = _hash_surfaces(job, keys) if objects_key else ""
    prepare = partial(_encode_frames, job, keys, weights) if weights else None
    if not (key and weights):
        return Task(StoreArray(), key=key, prepare=prepare)

    def write(stage: PartialStage, bar: tqdm) -> None:
        earlier = job.neighbor if job.neighbor and job.neighbor.keys["surfaces"] else None
        write_surface_labels(job.store, _get_segmenter(job, keys, weights), stage, bar, earlier)

    return Task(StoreArray((job.source.num_frames, *job.size)), write, key, prepare)


def plan_objects(job: Job, keys: Keys) -> Task:
    """Plan the labels of the objects that guide the tracking, in every frame."""
    key, weights = _plan_segmentation(job, keys)
    if not key:
        return Task(StoreArray(), key="", lacks_weights=job.config.objects.provider != "none")

    def write(stage: PartialStage, bar: tqdm) -> None:
        segmenter = _get_segmenter(job, keys, weights) if weights else None
        config = job.config.objects
        write_object_labels(
            job.store, segmenter, config, stage, bar, False, job.neighbor, job.is_backward
        )
        stage.meta["count"] = len(list_objects(stage.arrays["objects"]))
        if keys["masks"] or not keys["effort"]:
            kind = "selected" if keys["masks"] else "moving"
            log.info("%s objects found: %d", kind, stage.meta["count"])
        else:
            log.info("moving objects that need a mask: %d", stage.meta["count"])

    array = StoreArray((job.source.num_frames, *job.size))
    return Task(array, write, key, finish=partial(job.memo.forget, Segmenter))


def plan_labels(job: Job, keys: Keys) -> Task:
    """Plan all objects if the settings name SAM 2. Otherwise, a command that needs them asks."""
    if job.config.objects.provider != "sam2" or not keys["effort"] or keys["masks"]:
        return Task(StoreArray())

    def write(stage: PartialStage, bar: tqdm) -> None:
        write_all_labels(job.store, job.config, job.device, stage)

    shape = job.source.num_frames, *job.size
    return Task(StoreArray(shape, scratch_bytes=math.prod(shape)), write)


def _get_segmenter(job: Job, keys: Keys, weights: Weights) -> Segmenter:
    """Return the segmenter, which both stages share for the frames that it has encoded."""
    store = job.store
    key_frames = store.key_frames if FLOW in job.completed else estimate_key_frames(job, keys)
    make = partial(make_segmenter, store, weights, job.device, job.network_threads, key_frames)
    return job.memo.get(Segmenter, make)


def _encode_frames(job: Job, keys: Keys, weights: Weights) -> None:
    """Encode the frames with which the search for objects begins, if that is sure to run."""
    if job.device == "cpu" and not (keys["effort"] or keys["masks"]):
        first_shot = next(split_shots(job.store.shots[estimate_key_frames(job, keys)]))
        _get_segmenter(job, keys, weights).encode(choose_segmented_frames(first_shot[0]))


def _hash_surfaces(job: Job, keys: Keys) -> str:
    if keys["masks"] or not job.config.objects.static_surfaces:
        return ""
    return SURFACES.key(keys, job.config, *_list_arguments(job, "surfaces"))


def _list_arguments(job: Job, stage: str) -> list[str]:
    """List the network, and the key of the stage in the span that this one continues."""
    return [published_name("sam2"), *([job.neighbor.keys[stage]] if job.neighbor else [])]


def _plan_segmentation(job: Job, keys: Keys) -> tuple[str, Weights | None]:
    """Return the key of the objects, and SAM 2's weights if they or the surfaces need them."""
    store = job.store
    config = job.config.objects
    if config.provider == "none":
        return "", None
    surfaces = _hash_surfaces(job, keys)
    stage = GIVEN_OBJECTS if keys["masks"] else OBJECTS
    key = stage.key({**keys, "surfaces": surfaces}, job.config, *_list_arguments(job, "objects"))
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
