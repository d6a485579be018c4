"""Grow, feather and mend masks and mattes. Distances are in pixels of the video."""

from collections.abc import Mapping

import cv2
import numpy as np

from omni.apps.shared.regions import extend_values, measure_distance
from omni.errors import OmniError
from omni.geometry.labels import (
    PackedLabels,
    dilate,
    dilate_square,
    find_bounding_box,
    label_components,
    measure_components,
)
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["check_growth", "find_bridges", "grow_labels", "grow_masks", "reshape_matte"]


def find_bridges(kept: np.ndarray, mask: np.ndarray, limbs: np.ndarray, scale: float) -> np.ndarray:
    """Return the (h, w) pieces of a mask's limbs without which the `kept` pixels fall apart.

    A white sock on white sand has no color of its own, but the hoof below shows that it is there.

    Of the (h, w) bool masks, `kept` is what the colors of the image have made of `mask`, and
    `limbs` is the middle of its thin parts. `scale` is the frame's short side relative to 480.
    """
    bridges = np.zeros_like(mask)
    lost = mask & ~kept & dilate(limbs & ~dilate(kept, max(1, scale)), 3 * max(1, scale))
    if lost.any():
        _, parts = label_components(kept)
        count, gaps, stats = measure_components(lost)
        for label in range(1, count):
            left, top, width, height = stats[label, :4] + (-1, -1, 2, 2)
            near = np.s_[max(0, top) : top + height, max(0, left) : left + width]
            gap = gaps[near] == label
            if len(np.unique(parts[near][dilate_square(gap, 1) & kept[near]])) > 1:
                bridges[near] |= gap
    return bridges


def grow_labels(labels: np.ndarray, distance: int) -> np.ndarray:
    """Grow the objects of (H, W) uint8 labels, or shrink them by a negative distance.

    Objects grow only into the background and into unknown pixels, never into each other.
    """
    mask = (labels > 0) & (labels != UNKNOWN_LABEL)
    if distance == 0 or not mask.any():
        return labels
    if distance < 0:
        return np.where(mask & (measure_distance(~mask) <= -distance), 0, labels)
    box = find_bounding_box(mask, distance)
    is_near = measure_distance(mask[box]) <= distance
    grown = labels.copy()
    grown[box][is_near] = extend_values(labels[box], mask[box])[is_near]
    return grown


def check_growth(masks: Mapping[int, np.ndarray], distance: int) -> None:
    """Raise `OmniError` if growing (H, W) labels by frame would leave no object or no background.

    The first frame usually decides this.
    """
    grown = (grow_labels(labels, distance) for labels in masks.values())
    if distance < 0 and not any(labels.any() for labels in grown):
        raise OmniError(f"--grow {distance} leaves nothing of the masks: shrink them less")
    if distance > 0 and all(labels.all() for labels in grown):
        raise OmniError("the grown masks cover every frame: give a smaller --grow or --feather")


def grow_masks(masks: Mapping[int, np.ndarray], distance: int) -> Mapping[int, np.ndarray]:
    """Apply `check_growth` and `grow_labels` to (H, W) uint8 labels by frame index."""
    if not distance:
        return masks
    check_growth(masks, distance)
    return PackedLabels((t, grow_labels(labels, distance)) for t, labels in masks.items())


def reshape_matte(alpha: np.ndarray, grow: int, feather: int) -> np.ndarray:
    """Move the outline of an (H, W) float32 matte outward by `grow`, then soften it.

    The feather extends the matte by up to `feather`, and takes nothing away from thin parts.
    """
    if feather:
        alpha = reshape_matte(alpha, grow, 0)
        half = (feather + 1) // 2
        size = (2 * half + 1,) * 2
        blurred = cv2.GaussianBlur(reshape_matte(alpha, feather - half, 0), size, half / 2)
        return np.maximum(alpha, blurred.clip(0, 1))
    if not grow or not alpha.any():
        return alpha
    box = find_bounding_box(alpha > 0, abs(grow))
    disk = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * abs(grow) + 1,) * 2)
    moved = np.zeros_like(alpha)
    moved[box] = (cv2.dilate if grow > 0 else cv2.erode)(alpha[box], disk)
    return moved
