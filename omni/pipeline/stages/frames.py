"""The first two stages: the frames and the given masks, at the processing size."""

import logging
import zlib
from functools import partial
from typing import Any

import numpy as np
from tqdm import tqdm

from omni.geometry.labels import resize_nearest
from omni.io.calibration import serialize_calibration
from omni.io.video.source import VideoSource
from omni.io.video.stored_raster import add_aperture_rounding
from omni.pipeline.arrays import StoreArray
from omni.pipeline.inputs import hash_frames
from omni.pipeline.job import Job, Labels
from omni.pipeline.task import Keys, Task
from omni.preprocess.fixed_layer.detection import Layers
from omni.preprocess.fixed_layer.fence import write_fence
from omni.preprocess.fixed_layer.removal import leaves_residue
from omni.preprocess.shots import assign_shot_ids, find_discontinuities, may_dissolve
from omni.runtime.threads import map_in_order
from omni.storage.manifest import serialize_raster, serialize_timeline
from omni.storage.partial import PartialStage
from omni.storage.stage import MASKS
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.edits.frames import identify_video

__all__ = ["describe_video", "plan_frames", "plan_masks"]

log = logging.getLogger(__name__)


def plan_frames(job: Job, keys: Keys) -> Task:
    """Plan to decode, resize and store the frames, and to find the cuts and jumps between them."""
    shape = job.source.num_frames, *job.size, 3
    key = hash_frames(job.source, job.config)

    def finish() -> None:
        job.update_manifest(video=describe_video(job.source))

    return Task(StoreArray(shape), partial(_write_frames, job), key, finish=finish)


def _write_frames(job: Job, stage: PartialStage, bar: tqdm) -> None:
    frames = stage.arrays["frames"]
    resize = partial(job.crop_and_resize, size=job.size)
    for t, image in enumerate(map_in_order(resize, job.enhanced_source)):
        if not stage.done[t]:
            frames[t] = image
            stage.mark_done(t)
            bar.update()
    if curve := job.enhanced_source.curve:
        stage.meta["curve"] = curve.to_record()
    stage.meta["fixed_layer"] = job.removes_layer
    if job.removes_layer:
        stage.meta["two_layers"] = leaves_residue(*job.layer_inputs)
        log.info("removing a layer that is fixed in the image")
        has_wires = write_fence(job.store, stage.key, job.layer_inputs[0])
        is_guess = has_wires and job.config.data.remove_fixed_pattern == "auto"
        stage.meta["may_be_ground"] = is_guess and job.layers is Layers.LIKELY
    else:
        stage.meta["two_layers"] = job.layers is not Layers.ONE
    # A cutout moves with its object.
    cuts, jumps = ([], []) if job.parent else _find_discontinuities(job, frames)
    stage.meta.update(jumps=jumps, cuts=cuts, shots=assign_shot_ids(frames, cuts))
    stage.meta["may_dissolve"] = not job.parent and may_dissolve(frames)


def _find_discontinuities(job: Job, frames: np.ndarray) -> tuple[list[int], list[list[int]]]:
    before, after = job.read_margins()
    cuts, jumps = find_discontinuities(
        np.array([*before, *frames, *after]) if before or after else frames
    )
    own = range(len(before), len(before) + len(frames))
    return (
        [t - own.start for t in cuts if t in own[1:]],
        [[t - own.start for t in jump] for jump in jumps if jump[0] in own and jump[1] in own],
    )


def describe_video(source: VideoSource) -> dict[str, Any]:
    """Return the manifest's entry `video`. The frame rate can change without the frames."""
    damaged = np.flatnonzero(source.damaged_frames).tolist()
    return {
        "size": list(source.size),
        **({"region": list(source.crop)} if source.crop else {}),
        "num_frames": source.num_frames,
        **({"damaged": damaged} if damaged else {}),
        **serialize_timeline(source.timeline),
        **serialize_raster(add_aperture_rounding(source.raster, source.path)),
        # A cutout, which is rendered, has no files.
        **({"identity": identify_video(source)} if source.media.files else {}),
        **serialize_calibration(source),
    }


def plan_masks(job: Job, keys: Keys) -> Task:
    """Plan to store the given masks, if any, or keep the stored ones that stand in for them."""
    if not (labels := job.labels):
        return Task(StoreArray(), key=job.store.keys["masks"] if labels is None else "")
    checksums = [[t, zlib.crc32(np.ascontiguousarray(labels[t]).data)] for t in sorted(labels)]
    key = MASKS.key(keys, job.config, checksums)
    array = StoreArray((job.source.num_frames, *job.size))
    return Task(array, partial(_write_masks, job, labels), key)


def _write_masks(job: Job, labels: Labels, stage: PartialStage, bar: tqdm) -> None:
    """Store the masks; frames without one are unknown everywhere."""
    for t in range(job.source.num_frames):
        mask = labels.get(t, np.full(job.source.size, UNKNOWN_LABEL, np.uint8))
        stage.arrays["masks"][t] = resize_nearest(job.region.crop(mask), job.size)
        stage.mark_done(t)
        bar.update()
