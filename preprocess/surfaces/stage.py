"""Label the plain surfaces of a video, and list those that are static throughout their shot.

SAM 2 follows a surface through the segmented frames of each window. It also follows one that has
moved, which would otherwise be re-detected once it stops. All that passes from one window to the
next is derived from the labels that were written, so a resumed run gives the same result.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial

import numpy as np
from tqdm import tqdm

from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.objects.filling import fill_labels
from omni.preprocess.objects.inheritance import list_free_labels
from omni.preprocess.objects.motion import MotionDetector
from omni.preprocess.objects.progress import LabelingProgress
from omni.preprocess.objects.regions import FrameMask, fraction_inside, resize_mask
from omni.preprocess.objects.segmenter import (
    Course,
    Segmenter,
    choose_segmented_frames,
    split_shots,
)
from omni.preprocess.rest import RestTest
from omni.preprocess.surfaces.judgment import SurfaceJudge
from omni.preprocess.surfaces.splitting import (
    MIN_PLAIN_FRACTION,
    find_disturbed_area,
    split_plain_area,
)
from omni.preprocess.surfaces.trimming import trim_mask
from omni.storage.effort import Need
from omni.storage.key_frames import select_key_frames, select_rows
from omni.storage.partial import PartialStage
from omni.storage.store import Store

__all__ = ["write_surface_labels"]

NUM_SPLIT_FRAMES = 3
"""Number of frames of a window in which new surfaces are sought."""

MAX_SURFACES = 3
"""Number of surfaces that are followed through a window, which bounds the time."""

MIN_MOVING_FRAMES = 2
"""Number of consecutive segmented frames that must show a surface to move. Each sees the flow to
its neighbors, so even a brief motion appears in two."""

_Masks = dict[int, np.ndarray]
"""(h, w) bool masks of one surface by segmented frame."""

_Judges = Callable[[int], SurfaceJudge]


def write_surface_labels(
    store: Store, segmenter: Segmenter, stage: PartialStage, bar: tqdm, earlier: Store | None = None
) -> None:
    """Write or resume the labels of the plain surfaces, and the metadata `static`.

    Args:
        store: Store with finished flow and consistency maps.
        segmenter: SAM 2 on its key frames.
        stage: Stage with the (T, h, w) uint8 array `surfaces` and one item per frame.
        bar: Progress bar over the frames.
        earlier: The previous span of a long video, whose last surfaces keep their labels.
    """
    labels = stage.arrays["surfaces"]
    keys = store.key_frames
    key_store = select_key_frames(store)
    shared = earlier.read_array("surfaces")[-1] if earlier else np.zeros(store.size, np.uint8)
    inherited = {k: FrameMask(0, shared == k) for k in np.unique(shared[shared > 0]).tolist()}
    first = earlier.meta("surfaces").get("next_label", 1) if earlier else 1
    free = list_free_labels(first, inherited)
    labeler = _Labeler(key_store, segmenter, select_rows(labels, keys), free)
    progress = LabelingProgress(store, stage, bar)
    progress.watch(segmenter, keys)

    for windows in split_shots(key_store.shots):
        labeler.start_shot(inherited if windows[0][0] == 0 else {})
        for frames in windows:
            labeler.advance(frames, is_written=bool(stage.done[keys[frames]].all()))
            progress.finish(keys[frames])
    for between in fill_labels(store, keys, labels, stage.done):
        _trim_labels(store, labels, between)
        progress.finish(between)
    stage.meta.update(static=labeler.list_static(), next_label=labeler.choose_label() or 1)


def _trim_labels(store: Store, labels: np.ndarray, frames: list[int]) -> None:
    """Fit labels (T, h, w) in place to some frames, into which flow has propagated them."""
    for t in frames:
        masks = {label: labels[t] == label for label in np.unique(labels[t]).tolist() if label}
        labels[t] = _combine_masks(store.frames[t], masks)


def _combine_masks(image: np.ndarray, masks: Mapping[int, np.ndarray]) -> np.ndarray:
    """Trim the coarse masks of an image, and return labels (h, w) with the smaller ones on top."""
    labels = np.zeros(image.shape[:2], np.uint8)
    for label in sorted(masks, key=lambda label: -masks[label].sum()):
        labels[trim_mask(image, masks[label])] = label
    return labels


class _Labeler:
    """Labels the windows of a video in order. Each label is used in at most one shot."""

    def __init__(self, store: Store, segmenter: Segmenter, labels: np.ndarray, free: list[int]):
        self._free = free
        self._store = store
        self._segmenter = segmenter
        self._labels = labels
        rest = RestTest(store.frames, store.uses_repair("test_rest"))
        self._make_judge = partial(SurfaceJudge, store, MotionDetector(store), rest)
        self._latest: dict[int, FrameMask] = {}  # of the surfaces that reach the next window
        self._moving_streak: dict[int, int] = {}  # of all labels so far
        self._moved: set[int] = set()

    def start_shot(self, inherited: dict[int, FrameMask]) -> None:
        """End all surfaces, and continue others."""
        self._latest = inherited

    def choose_label(self, unwritten: Iterable[int] = ()) -> int | None:
        """Return the free label that follows all used ones, if there is any."""
        used = {*self._moving_streak, *unwritten}
        last = max((k for k, label in enumerate(self._free) if label in used), default=-1)
        return next(iter(self._free[last + 1 :]), None)

    def advance(self, frames: list[int], is_written: bool) -> None:
        """Label the frames of the next window unless that is done, and judge its surfaces."""
        segmented = choose_segmented_frames(frames)
        # Flow cannot fill in the labels next to a cutaway.
        ends = [t for t in frames if t - 1 not in frames or t + 1 not in frames]
        segmented = sorted({*segmented, *ends})
        get_judge = cache(self._make_judge)
        if not is_written:
            self._segmenter.retain(range(self._store.num_frames))  # the objects need them too
            surfaces = self._continue_surfaces(segmented)
            self._add_surfaces(surfaces, segmented, get_judge)
            self._write(surfaces, segmented, frames)
        self._judge(segmented, get_judge)

    def list_static(self) -> list[int]:
        """List the labels of the surfaces that have not been seen to move."""
        return sorted(self._moving_streak.keys() - self._moved)

    def _continue_surfaces(self, segmented: list[int]) -> dict[int, _Masks]:
        """Follow the surfaces of the previous window, and return their masks by label."""
        segmenter = self._segmenter
        courses = [Course(segmented, [segmenter.memorize(seen)]) for seen in self._latest.values()]
        return {
            label: {t: resize_mask(logits[t], self._store.size) for t in segmented}
            for label, logits in zip(self._latest, segmenter.follow(courses), strict=True)
        }

    def _add_surfaces(
        self, surfaces: dict[int, _Masks], segmented: list[int], get_judge: _Judges
    ) -> None:
        """Add in place the new surfaces that no frame in which they are found shows to move."""
        candidates: list[FrameMask] = []
        for index in evenly_spaced_indices(len(segmented), NUM_SPLIT_FRAMES):
            t = segmented[index]
            if not self._store.read_needs(t, Need.PLAIN).any():
                continue
            image = self._store.frames[t]
            known = np.any([masks[t] for masks in surfaces.values()], 0)
            plain = find_disturbed_area(self._store, t, known)
            for mask in split_plain_area(self._segmenter, t, plain):
                if not get_judge(t).is_moving(trim_mask(image, mask)):
                    candidates.append(FrameMask(t, mask))

        for candidate in sorted(candidates, key=lambda seen: -seen.mask.sum()):
            label = self.choose_label(surfaces)
            if len(surfaces) >= MAX_SURFACES or label is None:
                break
            known = np.any([masks[candidate.t] for masks in surfaces.values()], 0)
            if fraction_inside(candidate.mask, known) < 0.5:
                surfaces[label] = self._segmenter.follow_both_ways(candidate, segmented)

    def _write(
        self, surfaces: Mapping[int, _Masks], segmented: list[int], frames: list[int]
    ) -> None:
        """Write the labels of all frames of a window, given the masks of the segmented ones."""
        for t in segmented:
            in_frame = {label: masks[t] for label, masks in surfaces.items()}
            self._labels[t] = _combine_masks(self._store.frames[t], in_frame)
        is_elsewhere = ~np.isin(self._store.span, frames)
        for between in fill_labels(self._store, np.array(segmented), self._labels, is_elsewhere):
            _trim_labels(self._store, self._labels, between)

    def _judge(self, segmented: list[int], get_judge: _Judges) -> None:
        """Note which of the written surfaces move, and where each was last seen."""
        latest = {}
        for t in segmented:
            labels = self._labels[t]
            for label in np.unique(labels[labels > 0]).tolist():
                mask = labels == label
                streak = self._moving_streak.setdefault(label, 0)
                if mask.mean() < MIN_PLAIN_FRACTION:  # its outline is then that of its occluders
                    continue
                self._moving_streak[label] = streak + 1 if get_judge(t).is_moving(mask) else 0
                if self._moving_streak[label] >= MIN_MOVING_FRAMES:
                    self._moved.add(label)
                latest[label] = FrameMask(t, mask)
        self._latest = latest
