"""Select the weights of the segmentation stage, and write its labels."""

import math
from functools import partial
from itertools import chain

import numpy as np
import torch
from tqdm import tqdm

from omni.config import ObjectConfig
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.preprocess.objects.automatic import label_moving_objects
from omni.preprocess.objects.filling import fill_labels
from omni.preprocess.objects.given import label_given_objects, list_annotated_frames
from omni.preprocess.objects.progress import LabelingProgress
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights, find_weights, optional_weights
from omni.storage.key_frames import select_key_frames, select_rows
from omni.storage.partial import PartialStage
from omni.storage.store import Store

__all__ = ["make_segmenter", "segmentation_weights", "write_object_labels"]

CPU_INPUT_SIDE_PX = 448
"""Input size of SAM 2 on a CPU, for frames with a short side of 256 px or more. Its attention
windows tile this size without padding."""

MIN_INPUT_SIDE_PX = 352
"""Size down to which that input shrinks with smaller frames, which have less detail to resolve."""


def segmentation_weights(config: ObjectConfig) -> Weights | None:
    """Return SAM 2's weights, or None if segmentation is disabled or `auto` has none.

    Raises:
        OmniError: The weights were explicitly requested and are unavailable.
    """
    if config.provider == "auto":
        return optional_weights("sam2")
    return None if config.provider == "none" else find_weights(config.provider)


def make_segmenter(store: Store, weights: Weights, device: str, threads: int) -> Segmenter:
    """Return SAM 2 on the key frames and the frames with masks, `threads` of them at once.

    Its first use loads the network, and raises `OmniError` if the weights are unreadable.
    """
    scaled = 32 * math.ceil(CPU_INPUT_SIDE_PX * min(store.size) / REFERENCE_SIDE_PX / 32)
    side = min(max(scaled, MIN_INPUT_SIDE_PX), CPU_INPUT_SIDE_PX) if device == "cpu" else None
    frames = select_rows(store.frames, _list_segmented_frames(store))
    return Segmenter(frames, partial(Sam2, weights.path, torch.device(device), side), threads)


def _list_segmented_frames(store: Store) -> np.ndarray:
    return np.union1d(store.key_frames, list_annotated_frames(store))


def write_object_labels(
    store: Store,
    segmenter: Segmenter | None,
    limit: int,
    stage: PartialStage,
    bar: tqdm,
) -> None:
    """Write or resume the labels of the given objects, or else those of the moving ones.

    Only the key frames and those with masks are segmented. The others are filled in.

    Args:
        store: Store with finished masks, flow and consistency maps.
        segmenter: Result of `make_segmenter`; None if the store has complete masks.
        limit: Largest number of simultaneous automatic objects.
        stage: Stage with the (T, h, w) uint8 array `objects` and one item per frame.
        bar: Progress bar over the frames.
    """
    labels = stage.arrays["objects"]
    progress = LabelingProgress(store, stage, bar)
    known = _list_segmented_frames(store)
    output = select_rows(labels, known)
    if segmenter is not None:
        progress.watch(segmenter, known)
    if segmenter is None or store.masks is not None:
        windows = label_given_objects(store, known, segmenter, output, stage.done[known])
    else:
        windows = label_moving_objects(
            select_key_frames(store), segmenter, limit, stage.key, output, stage.done[known]
        )
    segmented = (known[window].tolist() for window in windows)
    for finished in chain(segmented, fill_labels(store, known, labels, stage.done)):
        # A mask may include a shadow, and flow drags it along. The surface below takes precedence.
        for t in finished:
            labels[t][store.read_static_surfaces(t) > 0] = 0
        progress.finish(finished)
