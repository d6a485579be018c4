"""Extend the masks that the user gave to the other frames of their shots."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial

import numpy as np

from omni.io.masks import is_partial
from omni.preprocess.objects.inheritance import Heir, Inheritance
from omni.preprocess.objects.regions import FrameMask, merge_labels
from omni.preprocess.objects.segmenter import Course, Segmenter, split_shots
from omni.storage.key_frames import select_rows
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["label_given_objects", "list_annotated_frames"]


def list_annotated_frames(store: Store) -> np.ndarray:
    """Return the indices of the frames in which the user has labeled any pixel."""
    is_annotated = []
    for mask in () if store.masks is None else store.masks:
        is_annotated.append(mask.min() < UNKNOWN_LABEL)
        store.release()
    return np.flatnonzero(is_annotated)


def label_given_objects(
    store: Store,
    selected: np.ndarray,
    segmenter: Segmenter | None,
    labels: np.ndarray,
    done: np.ndarray,
    inherited: Inheritance | None = None,
    bequeath: Callable[[dict[int, Heir], bool], None] = lambda heirs, is_backward: None,
) -> Iterator[list[int]]:
    """Copy the store's masks, and fill in incomplete frames with SAM 2.

    Args:
        store: Store with masks.
        selected: (T,) ascending frames to label. All other indices count these.
        segmenter: SAM 2 on these frames. With None, all unknown pixels become background.
        labels: (T, h, w) uint8 output.
        done: (T,) bool frames of `labels` that an earlier attempt has finished.
        inherited: The objects that an adjacent span of a long video has followed up to this one.
        bequeath: Receives those at the last frame, and with True those at the first.

    Yields:
        The frames of each window, once their labels are complete.
    """
    assert store.masks is not None
    masks = select_rows(store.masks, selected)
    inherited = inherited or Inheritance()
    entry = len(selected) - 1 if inherited.is_backward else 0
    for windows in split_shots(store.shots[selected]):
        heirs = inherited.heirs if entry in (windows[0][0], windows[-1][-1]) else {}
        annotated = _find_annotated_frames(store, masks, windows) if segmenter else {}
        firsts = [times[0] for times in annotated.values()]
        schedule = _schedule_windows(windows, entry if heirs else min(firsts, default=0))
        if heirs and inherited.is_backward:
            schedule[0] = schedule[0][0][::-1], []
        choose = partial(_choose_anchors, masks, annotated, heirs)
        for frames, previous in schedule:
            if not done[frames].all():
                logits: dict[int, dict[int, np.ndarray]] = {t: {} for t in frames}
                if segmenter:
                    # The backward pass returns to the first masks and to the first window.
                    needed = {*firsts, schedule[0][0][0], *previous, *frames}
                    anchors = choose(frames[0])
                    segmenter.retain(needed.union(anchor.t for anchor in anchors.values()))
                    owners = []
                    courses = []
                    for label, anchor in anchors.items():
                        recent = [FrameMask(t, labels[t] == label) for t in previous]
                        recent = recent or [heirs[label].latest] if label in heirs else recent
                        for course in _plan_courses(
                            segmenter, masks, label, frames, anchor, recent
                        ):
                            owners.append(label)
                            courses.append(course)
                    for label, found in zip(owners, segmenter.follow(courses), strict=True):
                        for t, values in found.items():
                            logits[t][label] = values
                for t in frames:
                    predicted = merge_labels(logits[t], store.size)
                    labels[t] = np.where(masks[t] == UNKNOWN_LABEL, predicted, masks[t])
            yield frames
        for end in {0, len(selected) - 1} & {windows[0][0], windows[-1][-1]}:
            leaving = {
                label: Heir(label, anchor, FrameMask(end, labels[end] == label))
                for label, anchor in choose(end + 1).items()
            }
            bequeath(leaving, end == 0)


def _find_annotated_frames(
    store: Store, masks: np.ndarray, windows: list[list[int]]
) -> dict[int, list[int]]:
    """Return the frames in which each label was given, in ascending order."""
    annotated = defaultdict(list)
    for frames in windows:
        for t in frames:
            for label in np.setdiff1d(masks[t], (0, UNKNOWN_LABEL)).tolist():
                annotated[label].append(t)
        store.release()
    return annotated


def _schedule_windows(windows: list[list[int]], first: int) -> list[tuple[list[int], list[int]]]:
    """Order windows forward from the one with frame `first`, and then backward from it.

    Returns:
        Each window's frames in the direction of travel, and the frame that precedes them, if any.
    """
    start = next(k for k, frames in enumerate(windows) if frames[-1] >= first)
    return [
        (windows[start], []),
        *((windows[k], windows[k - 1][-1:]) for k in range(start + 1, len(windows))),
        *((windows[k][::-1], windows[k + 1][:1]) for k in reversed(range(start))),
    ]


def _choose_anchors(
    masks: np.ndarray, annotated: dict[int, list[int]], heirs: dict[int, Heir], start: int
) -> dict[int, FrameMask]:
    """Return each object's last mask before a frame, or else its inherited or its first one."""
    anchors = {label: heir.anchor for label, heir in heirs.items()}
    for label, times in annotated.items():
        if times[0] < start or label not in heirs:
            t = max((t for t in times if t < start), default=times[0])
            anchors[label] = FrameMask(t, masks[t] == label)
    return anchors


def _plan_courses(
    segmenter: Segmenter,
    masks: np.ndarray,
    label: int,
    frames: list[int],
    anchor: FrameMask,
    recent: list[FrameMask],
) -> Iterator[Course]:
    """Yield an object's courses through the incomplete `frames`, one from each given mask."""
    runs: list[tuple[FrameMask, list[int], list[FrameMask]]] = [(anchor, [], recent)]
    for t in frames:
        if label in masks[t]:
            runs.append((FrameMask(t, masks[t] == label), [], []))
        elif is_partial(masks[t]):
            runs[-1][1].append(t)
    if anchor.t in frames and label in masks[anchor.t]:  # follow its first mask backward
        runs[0] = anchor, runs[0][1][::-1], []
    for start, run, before in runs:
        if run:
            anchors = [segmenter.memorize(start)]
            memories = [segmenter.memorize(seen) for seen in before if seen.mask.any()]
            yield Course(run, anchors, memories)
