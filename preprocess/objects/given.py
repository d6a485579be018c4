"""Extend the masks that the user gave to the other frames of their shots."""

from collections import defaultdict
from collections.abc import Iterator

import numpy as np

from omni.io.masks import is_partial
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
) -> Iterator[list[int]]:
    """Copy the store's masks, and fill in incomplete frames with SAM 2.

    Args:
        store: Store with masks.
        selected: (T,) ascending frames to label. All other indices count these.
        segmenter: SAM 2 on these frames. With None, all unknown pixels become background.
        labels: (T, h, w) uint8 output.
        done: (T,) bool frames of `labels` that an earlier attempt has finished.

    Yields:
        The frames of each window, once their labels are complete.
    """
    assert store.masks is not None
    masks = select_rows(store.masks, selected)
    for windows in split_shots(store.shots[selected]):
        annotated = _find_annotated_frames(store, masks, windows) if segmenter else {}
        firsts = [times[0] for times in annotated.values()]
        schedule = _schedule_windows(windows, min(firsts, default=0))
        for frames, previous in schedule:
            if not done[frames].all():
                logits: dict[int, dict[int, np.ndarray]] = {t: {} for t in frames}
                if segmenter:
                    # The backward pass returns to the first masks and to the first window.
                    needed = {*firsts, schedule[0][0][0], *previous, *frames}
                    anchors = {k: _choose_anchor(times, frames) for k, times in annotated.items()}
                    segmenter.retain(needed.union(anchors.values()))
                    owners = []
                    courses = []
                    for label, anchor in anchors.items():
                        recent = [FrameMask(t, labels[t] == label) for t in previous]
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


def _choose_anchor(annotated: list[int], frames: list[int]) -> int:
    """Return the last annotated frame before a window, or else the first one of all."""
    return max((t for t in annotated if t < frames[0]), default=annotated[0])


def _plan_courses(
    segmenter: Segmenter,
    masks: np.ndarray,
    label: int,
    frames: list[int],
    anchor: int,
    recent: list[FrameMask],
) -> Iterator[Course]:
    """Yield an object's courses through the incomplete `frames`, one from each given mask."""
    runs: list[tuple[int, list[int], list[FrameMask]]] = [(anchor, [], recent)]
    for t in frames:
        if label in masks[t]:
            runs.append((t, [], []))
        elif is_partial(masks[t]):
            runs[-1][1].append(t)
    if anchor in frames:  # the object's first mask: the frames before it are followed backward
        runs[0] = anchor, runs[0][1][::-1], []
    for start, run, before in runs:
        if run:
            anchors = [segmenter.memorize(FrameMask(start, masks[start] == label))]
            memories = [segmenter.memorize(seen) for seen in before if seen.mask.any()]
            yield Course(run, anchors, memories)
