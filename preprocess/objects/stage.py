"""Select the weights of the segmentation stage, and write its labels."""

from functools import partial
from itertools import chain

import numpy as np
import torch
from scipy.optimize import linear_sum_assignment
from tqdm import tqdm

from omni.config import ObjectConfig
from omni.preprocess.objects.automatic import label_moving_objects
from omni.preprocess.objects.crops import choose_input_side
from omni.preprocess.objects.filling import fill_labels
from omni.preprocess.objects.given import label_given_objects, list_annotated_frames
from omni.preprocess.objects.inheritance import attach_bequests, bequeath, inherit
from omni.preprocess.objects.progress import LabelingProgress
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights, find_weights, optional_weights
from omni.runtime.memory import release_pages
from omni.storage.key_frames import select_key_frames, select_rows
from omni.storage.partial import PartialStage
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["make_segmenter", "match_numbers", "segmentation_weights", "write_object_labels"]


def segmentation_weights(config: ObjectConfig) -> Weights | None:
    """Return SAM 2's weights, or None if segmentation is disabled or `auto` has none.

    Raises:
        OmniError: The weights were explicitly requested and are unavailable.
    """
    if config.provider == "auto":
        return optional_weights("sam2")
    return None if config.provider == "none" else find_weights(config.provider)


def make_segmenter(
    store: Store, weights: Weights, device: str, threads: int, key_frames: np.ndarray | None = None
) -> Segmenter:
    """Return SAM 2 on the key frames and the frames with masks, `threads` of them at once.

    Its first use loads the network, and raises `OmniError` if the weights are unreadable. Given
    the `key_frames`, the store needs no flow yet.
    """
    keys = store.key_frames if key_frames is None else key_frames
    frames = select_rows(store.frames, np.union1d(keys, list_annotated_frames(store)))
    side = choose_input_side(store.size) if device == "cpu" else None
    return Segmenter(frames, partial(Sam2, weights.path, torch.device(device), side=side), threads)


def write_object_labels(
    store: Store,
    segmenter: Segmenter | None,
    config: ObjectConfig,
    stage: PartialStage,
    bar: tqdm,
    completes: bool = False,
    neighbor: Store | None = None,
    is_backward: bool = False,
) -> None:
    """Write or resume the labels of the given objects, or else those of the moving ones.

    Only the key frames and those with masks are segmented. The others are filled in.

    Args:
        store: Store with finished masks, flow and consistency maps.
        segmenter: Result of `make_segmenter`; None if the store has complete masks.
        config: Settings of the automatic objects.
        stage: Stage with one (T, h, w) uint8 array, and one item per frame.
        bar: Progress bar over the frames.
        completes: Whether to label all moving objects. Otherwise, the effort map selects them.
        neighbor: The adjacent span of a long video whose objects this one continues.
        is_backward: Whether that is the next one, as it is before the first given mask.
    """
    (labels,) = stage.arrays.values()
    progress = LabelingProgress(store, stage, bar)
    known = np.union1d(store.key_frames, list_annotated_frames(store))
    output = select_rows(labels, known)
    done = stage.done[known]
    inherited = None
    if segmenter is not None:
        progress.watch(segmenter, known)
        inherited = inherit(neighbor, is_backward, segmenter)
    save = partial(bequeath, store, stage, segmenter.frames if segmenter else output)
    if segmenter is None or store.masks is not None:
        windows = label_given_objects(
            store, known, segmenter, output, done, inherited, lambda heirs, way: save(heirs, 1, way)
        )
    else:
        key_store = select_key_frames(store)
        is_selective = store.has_effort_map and not completes
        windows = label_moving_objects(
            key_store, segmenter, config, stage.key, output, done, is_selective, inherited, save
        )
    segmented = (known[window].tolist() for window in windows)
    for finished in chain(segmented, fill_labels(store, known, labels, stage.done)):
        # A mask may include a shadow, and flow drags it along. The surface below takes precedence.
        for t in finished:
            labels[t][store.read_static_surfaces(t) > 0] = 0
        progress.finish(finished)
    attach_bequests(store, stage)


def match_numbers(labels: np.ndarray, other: np.ndarray) -> np.ndarray:
    """Return new numbers (256,) for labels (T, h, w), which are those of their match in `other`."""
    overlap = np.zeros((UNKNOWN_LABEL + 1,) * 2, int)
    for own, theirs in zip(labels, other, strict=True):
        pairs = np.ravel_multi_index((own, theirs), overlap.shape)
        overlap += np.bincount(pairs.ravel(), minlength=overlap.size).reshape(overlap.shape)
        release_pages([labels, other])
    # Without any overlap, the low numbers stay in order, and those of `other` stay unused.
    numbers = np.arange(1, UNKNOWN_LABEL)
    table = np.arange(UNKNOWN_LABEL + 1, dtype=np.uint8)
    shared = overlap[1:-1, 1:-1]
    rows, columns = linear_sum_assignment(shared, maximize=True)
    is_match = shared[rows, columns] > 0
    unused = numbers[np.argsort(overlap[:, 1:-1].any(0), kind="stable")]
    table[numbers[rows[~is_match]]] = unused[~np.isin(unused, numbers[columns[is_match]])]
    table[numbers[rows[is_match]]] = numbers[columns[is_match]]
    return table
