"""Resolve `--masks` and `--object`, reusing the masks of the objects that a run already knows."""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from omni.geometry.labels import PackedLabels
from omni.io.mask_arrays import MaskSource
from omni.io.video.source import VideoSource
from omni.pipeline import is_preprocessed, open_run
from omni.preprocess import (
    Objects,
    find_segmenter_weights,
    match_known_objects,
    parse_clicks,
    resolve_masks,
)
from omni.storage.stage import FLOW
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["Selection", "read_run_labels", "resolve_selection", "stack_labels"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Selection:
    """Selected objects as (H, W) uint8 labels by frame index. Either part may be empty.

    Attributes:
        annotated: Labels that were given or segmented, often of only a few frames.
        known: Labels of the run's objects in all frames, starting with the clicked ones.
    """

    annotated: Mapping[int, np.ndarray] = field(default_factory=dict)
    known: Mapping[int, np.ndarray] = field(default_factory=dict)

    def combine(self) -> Mapping[int, np.ndarray]:
        """Return both parts together, in the frames that have either."""
        if not (self.annotated and self.known):
            return self.annotated or self.known
        frames = dict.fromkeys([*self.annotated, *self.known])
        return PackedLabels((t, stack_labels(self.annotated.get(t), self.known[t])) for t in frames)


def resolve_selection(
    run: Path | str | None,
    folder: Path,
    source: VideoSource,
    masks: MaskSource,
    objects: Objects,
    device: str | None,
    on_validated: Callable[[], object] = lambda: None,
) -> Selection:
    """Load masks, or select the clicked objects: those of the run, and the others with SAM 2.

    `run` is what was passed to `locate_run`, if the command needs the run anyway. It is then
    preprocessed first, so that a click selects the same object as in later commands. Before that,
    `on_validated` is called. The run `folder` need not exist.

    Raises:
        OmniError: See `resolve_masks`.
    """
    clicks = parse_clicks(objects, source, masks)
    store = None
    if any(click.is_point for click in clicks):
        if is_preprocessed(folder, source):
            run = folder
        elif run is not None:
            find_segmenter_weights()
            on_validated()
        if run is not None:
            opened = open_run(run, source, FLOW, device)
            opened.find_objects()
            store = opened.store
    if store is None or not (matches := match_known_objects(store, clicks)):
        return Selection(resolve_masks(masks, objects, source, folder, device) or {})

    table = np.zeros(UNKNOWN_LABEL + 1, np.uint8)
    table[[*matches.values(), UNKNOWN_LABEL]] = [*matches, UNKNOWN_LABEL]
    first = [clicks[number - 1].frame for number in matches]
    known = PackedLabels((t, table[labels]) for t, labels in read_run_labels(store, first))
    is_complete = len(known) == len(source)
    if not is_complete and len(matches) < len(clicks):  # one tracker must then follow all objects
        return Selection(resolve_masks(None, objects, source, folder, device) or {})
    for number, label in matches.items():
        log.info(
            "object %d at %s is the run's object %d (a box T,Y0,X0,Y1,X1 selects a part of it)",
            *(number, clicks[number - 1], label),
        )
    if not is_complete:
        return Selection(known)
    return Selection(resolve_masks(None, objects, source, folder, device, matches) or {}, known)


def read_run_labels(store: Store, first: Iterable[int] = ()) -> Iterator[tuple[int, np.ndarray]]:
    """Yield the index and (H, W) labels of each frame that a run has labeled, `first` first."""
    assert store.labels is not None
    for t in dict.fromkeys([*sorted(first), *range(store.num_frames)]):
        if (store.labels[t] != UNKNOWN_LABEL).any():
            yield t, store.labels_to_video_size(store.labels[t])


def stack_labels(first: np.ndarray | None, second: np.ndarray) -> np.ndarray:
    """Merge the (H, W) uint8 labels of different objects, of which `first` may be missing.

    Smaller objects go on top, so that a ball is not lost in the mask of the hand that holds it.
    """
    if first is None:
        return second
    area = np.bincount(first.ravel(), minlength=256) + np.bincount(second.ravel(), minlength=256)
    area[[UNKNOWN_LABEL, 0]] = area.max() + np.array([1, 2])
    return np.where(area[second] < area[first], second, first)
