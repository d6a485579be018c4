"""Label the independently moving objects of a video, each with one label for its whole shot.

1. `parts` follows whatever moves at some time through the segmented frames of the shot.
2. `grouping` decides which of these parts belong to one object.
3. `interpolation` fills in the objects' masks between the segmented frames.
4. `completion` adds the limbs that they have missed, where the background is known.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from itertools import chain

import numpy as np

from omni.config import ObjectConfig
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.labels import resize_nearest
from omni.preprocess.global_motion import compose_global_motion
from omni.preprocess.objects.background import Plate
from omni.preprocess.objects.completion import complete_labels
from omni.preprocess.objects.crops import plan_crop
from omni.preprocess.objects.grouping import group_parts
from omni.preprocess.objects.inheritance import Heir, Inheritance, list_free_labels
from omni.preprocess.objects.interpolation import MaskInterpolator
from omni.preprocess.objects.motion import MotionDetector, MotionEvidence
from omni.preprocess.objects.parts import PartLabels, label_parts
from omni.preprocess.objects.proposals import rate_mask
from omni.preprocess.objects.regions import merge_labels
from omni.preprocess.objects.segmenter import (
    MAX_RETAINED_FRAMES,
    Segmenter,
    choose_segmented_frames,
    split_shots,
)
from omni.runtime.progress import progress_bar
from omni.runtime.threads import locked_cache
from omni.storage.effort import Need
from omni.storage.store import Store

__all__ = ["label_moving_objects"]


def label_moving_objects(
    store: Store,
    segmenter: Segmenter,
    config: ObjectConfig,
    key: str,
    labels: np.ndarray,
    done: np.ndarray,
    is_selective: bool = False,
    inherited: Inheritance | None = None,
    bequeath: Callable[[dict[int, Heir], int], None] = lambda heirs, next_label: None,
) -> Iterator[list[int]]:
    """Find and label moving objects. Each label from 1 to 254 is used in at most one shot.

    Args:
        store: Store with finished flow and consistency maps.
        segmenter: SAM 2 on the store's frames.
        config: Settings of the objects.
        key: Key of the stage, which identifies the temporary files of an earlier attempt.
        labels: (T, h, w) uint8 output.
        done: (T,) bool frames of `labels` that an earlier attempt has finished.
        is_selective: Whether to label only what tracking needs, by the store's effort map. A search
            then starts only on unstable subjects, and SAM 2 fills in masks on a crop.
        inherited: The parts that the previous span of a long video has followed up to this one.
        bequeath: Receives those that reach the last frame, and the next free label.

    Yields:
        The frames of each window, once their labels are complete.
    """
    if done.all():
        return
    inherited = inherited or Inheritance()
    owners = {part: heir.label for part, heir in inherited.heirs.items() if heir.label}
    if is_selective and not (owners or store.find_needy_frames(Need.UNSTABLE).any()):
        bequeath({}, inherited.next_label)
        yield list(store.span)
        return
    limit = config.limit
    detector = MotionDetector(store)

    def measure_frame(t: int) -> MotionEvidence:
        evidence = detector.measure(t)
        if not is_selective:
            return evidence
        # Distinct parts tell apart what passes a static camera. A subject that the camera follows
        # is tracked as well without its shirt being a part of its own.
        wanted = resize_nearest(store.read_needs(t, Need.UNSTABLE), detector.size) > 0
        return replace(evidence, wanted=wanted, wants_distinct=evidence.has_static_camera)

    measure = locked_cache(measure_frame, MAX_RETAINED_FRAMES)
    interpolator = MaskInterpolator(store, segmenter, detector.size)
    shots = list(split_shots(store.shots))
    all_segmented = [t for window in chain(*shots) for t in choose_segmented_frames(window)]
    free_labels = deque(list_free_labels(inherited.next_label, owners.values()))
    last_heirs: dict[int, Heir] = {}
    # Discovery also visits frames between the segmented ones, which the interpolation needs again.
    retain = partial(segmenter.retain, store.span, preferred=set(all_segmented))

    def rate(t: int, mask: np.ndarray) -> float:
        retain()
        return rate_mask(segmenter, t, mask)

    @cache
    def get_camera() -> GlobalAffineMotion:
        threshold = store.meta("evidence")["threshold"]
        return GlobalAffineMotion(compose_global_motion(store, threshold), store.size)

    forward = PartLabels(store.folder / "forward_parts", key, all_segmented, detector.size)
    parts = PartLabels(store.folder / "parts", key, all_segmented, detector.size)
    with closing(forward), closing(parts):
        for windows in shots:
            segmented = list(map(choose_segmented_frames, windows))
            heirs = dict(inherited.heirs) if windows[0][0] == 0 else {}
            known_owners = {part: owners[part] for part in heirs if part in owners}
            for _ in label_parts(segmenter, measure, segmented, limit, forward, parts, heirs):
                retain()
                store.release()

            groups = group_parts(
                [*chain(*segmented)], lambda t: parts.read([t])[t], measure, limit, rate
            )
            objects = _number_objects(groups, known_owners, free_labels)
            if windows[-1][-1] == store.num_frames - 1:
                found = {part: label for label, group in objects.items() for part in group}
                last_heirs = {k: heir._replace(label=found.get(k, 0)) for k, heir in heirs.items()}
            bequeath(last_heirs, free_labels[0] if free_labels else 1)

            with progress_bar("masks", len(windows), unit="windows") as bar:
                for frames, known in zip(windows, segmented, strict=True):
                    if not done[frames].all():
                        masks = _assemble_objects(objects, parts.read(known))
                        if is_selective:
                            segmenter.crop = plan_crop(list(masks.values()), frames, store.size)
                        _write_window(store, interpolator, masks, frames, labels)
                        segmenter.crop = None
                        if masks and config.complete_masks:
                            _complete_window(store.frames, get_camera(), frames, labels)
                        retain()
                    bar.update()
                    yield frames
    forward.remove()
    parts.remove()


def _number_objects(
    groups: list[list[int]], owners: dict[int, int], free_labels: deque[int]
) -> dict[int, list[int]]:
    """Return the parts of each object by its label. Inherited parts stay with their `owners`.

    >>> _number_objects([[1, 2, 3], [4]], {1: 7, 2: 5}, deque([8, 9]))
    {7: [1, 3], 5: [2], 8: [4]}
    """
    objects: dict[int, list[int]] = {}
    for part, label in owners.items():
        objects.setdefault(label, []).append(part)
    for group in groups:
        new = [part for part in group if part not in owners]
        if hosts := [owners[part] for part in group if part in owners]:
            objects[hosts[0]] += new
        elif free_labels:
            objects[free_labels.popleft()] = new
    return objects


def _assemble_objects(
    objects: dict[int, list[int]], parts: dict[int, np.ndarray]
) -> dict[int, dict[int, np.ndarray]]:
    """Return the (r, c) masks of the visible objects by label and frame, given their parts."""
    visible = {}
    for label, group in objects.items():
        masks = {t: np.isin(labels, group) for t, labels in parts.items()}
        if any(mask.any() for mask in masks.values()):
            visible[label] = masks
    return visible


def _write_window(
    store: Store,
    interpolator: MaskInterpolator,
    masks: dict[int, dict[int, np.ndarray]],
    frames: list[int],
    labels: np.ndarray,
) -> None:
    """Write the labels of all frames of a window, given the result of `_assemble_objects`."""
    scores = dict(zip(masks, interpolator.interpolate(list(masks.values()), frames), strict=True))
    for t in frames:
        labels[t] = merge_labels({label: maps[t] for label, maps in scores.items()}, store.size)


def _complete_window(
    video: np.ndarray, camera: GlobalAffineMotion, frames: list[int], labels: np.ndarray
) -> None:
    """Complete in place the labels (T, h, w) of the frames of a window."""
    plate = Plate(video, labels, camera, frames)
    for t in frames if plate.exists else ():
        labels[t] = complete_labels(labels[t], video[t], plate.compare(t))
