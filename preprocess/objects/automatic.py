"""Label the independently moving objects of a video, one window at a time.

All that passes from one window to the next is derived from the labels that were written, so a
resumed run needs no other state to produce the same result.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import product

import numpy as np

from omni.geometry.coords import resize_frame
from omni.preprocess.objects.discovery import ObjectMasks, discover_objects, find_moving_frames
from omni.preprocess.objects.interpolation import MaskInterpolator
from omni.preprocess.objects.motion import MotionDetector, MotionEvidence
from omni.preprocess.objects.regions import fraction_inside, merge_labels, resize_mask
from omni.preprocess.objects.segmenter import (
    Course,
    FrameMask,
    Segmenter,
    choose_segmented_frames,
    split_shots,
)
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["label_moving_objects"]

MAX_IDLE_WINDOWS = 3
"""Number of consecutive windows in which an object may be hidden or at rest before it ends."""


@dataclass
class _ActiveObject:
    """An object that continues into the next window.

    Attributes:
        anchor: The mask with the largest moving area in the last window in which it moved.
        latest: Its mask in the last segmented frame that showed it.
        idle_windows: Number of windows since it last moved.
    """

    anchor: FrameMask
    latest: FrameMask
    idle_windows: int = 0


def label_moving_objects(
    store: Store, segmenter: Segmenter, limit: int, labels: np.ndarray, done: np.ndarray
) -> Iterator[list[int]]:
    """Find and label moving objects. Each label from 1 to 254 is used in at most one shot.

    Args:
        store: Store with finished flow and consistency maps.
        segmenter: SAM 2 on the store's frames.
        limit: Largest number of objects that are visible in a window.
        labels: (T, h, w) uint8 output.
        done: (T,) bool frames of `labels` that an earlier attempt has finished.

    Yields:
        The frames of each window, once their labels are complete.
    """
    detector = MotionDetector(store)
    next_label = 1
    interpolator = MaskInterpolator(store, segmenter, detector.size)
    for windows in split_shots(store.shots):
        active: dict[int, _ActiveObject] = {}
        for frames in windows:
            segmented = choose_segmented_frames(frames)
            remembered = {seen.t for o in active.values() for seen in (o.anchor, o.latest)}
            segmenter.retain({*remembered, *segmented})  # the surfaces may have encoded the latter
            evidence = dict(zip(segmented, map_in_order(detector.measure, segmented), strict=True))
            if not done[frames].all():
                known = _continue_objects(segmenter, active, list(evidence), limit)
                available = [*known, *range(next_label, UNKNOWN_LABEL)][:limit]
                objects = discover_objects(segmenter, evidence, [*known.values()], len(available))
                interpolated = interpolator.interpolate(objects, frames)
                scores = dict(zip(available, interpolated, strict=False))
                for t in frames:
                    merged = merge_labels({k: maps[t] for k, maps in scores.items()}, store.size)
                    labels[t] = merged * (store.read_static_surfaces(t) == 0)
            next_label = max(next_label, *(int(labels[t].max()) + 1 for t in frames))
            active = _update_objects(active, labels, evidence)
            yield frames


def _continue_objects(
    segmenter: Segmenter, active: Mapping[int, _ActiveObject], segmented: list[int], limit: int
) -> dict[int, ObjectMasks]:
    """Follow objects through new segmented frames; return up to `limit` visible ones by label."""
    visible: dict[int, ObjectMasks] = {}
    waiting = sorted(active, key=lambda label: active[label].idle_windows)
    while batch := waiting[: limit - len(visible)]:
        del waiting[: len(batch)]
        courses = [
            Course(
                segmented, [segmenter.memorize(known.anchor)], [segmenter.memorize(known.latest)]
            )
            for known in map(active.__getitem__, batch)
        ]
        for label, logits in zip(batch, segmenter.follow(courses), strict=True):
            masks = {t: resize_mask(logits[t], active[label].anchor.mask.shape) for t in segmented}
            for t, other in product(segmented, visible.values()):
                if fraction_inside(masks[t], other[t]) > 0.5:
                    masks[t][:] = False  # a hidden object must not take over a similar one
            if any(mask.any() for mask in masks.values()):
                visible[label] = masks
    return visible


def _update_objects(
    active: Mapping[int, _ActiveObject], labels: np.ndarray, evidence: Mapping[int, MotionEvidence]
) -> dict[int, _ActiveObject]:
    """Return the objects that continue after the window whose segmented frames have `evidence`."""
    updated = {}
    for label in sorted({*active, *np.unique(labels[list(evidence)]).tolist()} - {0}):
        masks = {
            t: resize_frame((labels[t] == label).astype(np.float32), frame.moving.shape) > 0.5
            for t, frame in evidence.items()
        }
        seen = [FrameMask(t, mask) for t, mask in masks.items() if mask.any()]
        if moving := find_moving_frames(masks, evidence):
            best = moving[np.argmax([(masks[t] & evidence[t].moving).sum() for t in moving])]
            updated[label] = _ActiveObject(FrameMask(best, masks[best]), seen[-1])
        elif (known := active.get(label)) and known.idle_windows + 1 < MAX_IDLE_WINDOWS:
            latest = seen[-1] if seen else known.latest
            updated[label] = _ActiveObject(known.anchor, latest, known.idle_windows + 1)
    return updated
