"""Operations on masks."""

from collections.abc import Mapping
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.labels import measure_components
from omni.runtime.memory import release_pages
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "FrameMask",
    "find_innermost",
    "fraction_inside",
    "list_objects",
    "measure_iou",
    "merge_labels",
    "resize_mask",
    "split_regions",
]

MIN_AREA_FRACTION = 0.002
"""Smallest region that is worth segmenting, as a fraction of the frame."""


class FrameMask(NamedTuple):
    """The bool mask of an object in frame `t`, at any resolution."""

    t: int
    mask: np.ndarray


def split_regions(mask: np.ndarray) -> list[np.ndarray]:
    """Return the connected regions of a bool mask that are large enough, largest first."""
    _, labels, statistics = measure_components(mask.astype(np.uint8))
    areas = statistics[1:, cv2.CC_STAT_AREA]
    order = np.argsort(-areas, kind="stable")
    return [labels == k + 1 for k in order if areas[k] >= MIN_AREA_FRACTION * mask.size]


def find_innermost(mask: np.ndarray) -> tuple[tuple[int, int], float]:
    """Return the column and row of a mask's innermost pixel, and its distance from the outside."""
    padded = np.pad(mask.astype(np.uint8), 1)
    distances = cv2.distanceTransform(padded, cv2.DIST_L2, 3)[1:-1, 1:-1]
    _, clearance, _, (x, y) = cv2.minMaxLoc(distances)
    return (x, y), clearance


def fraction_inside(mask: np.ndarray, other: np.ndarray | np.bool_) -> float:
    """Return the fraction of `mask` that lies in `other`; 0 if `mask` is empty."""
    return float(np.count_nonzero(mask & other) / (np.count_nonzero(mask) or 1))


def measure_iou(first: np.ndarray, second: np.ndarray) -> float:
    """Return the intersection over the union of two bool masks; 0 if both are empty."""
    return fraction_inside(first | second, first & second)


def resize_mask(logits: np.ndarray, size: tuple[int, ...]) -> np.ndarray:
    """Convert float32 mask logits to a bool mask of `size` (h, w)."""
    return cv2.resize(logits, size[::-1]) > 0


def list_objects(video: np.ndarray) -> list[int]:
    """List the objects in uint8 labels (T, h, w), which may be mapped from a file."""
    counts = np.zeros(UNKNOWN_LABEL + 1, int)
    for labels in video:
        counts += np.bincount(labels.ravel(), minlength=len(counts))
        release_pages([video])
    return (1 + np.flatnonzero(counts[1:UNKNOWN_LABEL])).tolist()


def merge_labels(logits: Mapping[int, np.ndarray], size: tuple[int, ...]) -> np.ndarray:
    """Combine float32 mask logits by label into uint8 labels of `size`; the largest one wins."""
    labels = np.zeros(size, np.uint8)
    best = np.zeros(size, np.float32)
    for label, values in logits.items():
        resized = cv2.resize(values, size[::-1])
        labels[resized > best] = label
        best = np.maximum(best, resized)
    return labels
