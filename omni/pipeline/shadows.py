"""Extend the masks of a run's video to the shadows of their objects."""

import logging
from collections.abc import Mapping

import cv2
import numpy as np

from omni.core.labels import PackedLabels
from omni.editing.shadows import ShadowDetector
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.predictor import TrackPredictor

__all__ = ["add_shadows", "keep_other_objects"]

MAX_OTHER_OVERLAP = 0.3
"""A run's object is distinct from the masked ones if they cover less than this fraction of it."""

log = logging.getLogger(__name__)


def add_shadows(
    masks: Mapping[int, np.ndarray], store: Store, predictor: TrackPredictor
) -> PackedLabels:
    """Give each object's shadow the label of the object; see `Run.add_shadows`."""
    labels = np.zeros((store.num_frames, *store.size), np.uint8)
    for t, mask in masks.items():
        crop = store.region.crop(mask).astype(np.uint8)
        labels[t] = cv2.resize(crop, store.size[::-1], interpolation=cv2.INTER_NEAREST_EXACT)
    others = np.zeros(labels.shape, bool)  # they may be dark too
    for t, known in enumerate(() if store.labels is None else store.labels):
        others[t] = keep_other_objects(known, labels[t] > 0) > 0
    occupied, shadows = others | (labels > 0), np.zeros_like(labels)
    for label in np.unique(labels[labels > 0]).tolist():
        visible = {t: labels[t] == label for t in masks if label in labels[t]}
        detector = ShadowDetector(store, predictor, visible, occupied)
        with progress_bar(f"shadow {label}", len(visible), unit="frames") as bar:
            found = with_progress(map_in_order(detector.find_candidates, visible), bar.update)
            candidates = dict(zip(visible, found, strict=True))
        for t, shadow in detector.link_candidates(candidates).items():
            shadows[t][shadow & ~others[t]] = label
    if not shadows.any():
        log.warning("no shadow was found: if it hardly moves, include it in the mask")
    return PackedLabels(
        (t, np.where(mask > 0, mask, store.labels_to_video_size(shadows[t])))
        for t, mask in masks.items()
    )


def keep_other_objects(labels: np.ndarray, masked: np.ndarray) -> np.ndarray:
    """Zero the labels (h, w) that are unknown, or whose object the bool mask `masked` selects."""
    covered = np.bincount(labels[masked], minlength=256)
    is_other = covered < MAX_OTHER_OVERLAP * np.bincount(labels.ravel(), minlength=256)
    is_other[UNKNOWN_LABEL] = False
    return labels * is_other[labels]
