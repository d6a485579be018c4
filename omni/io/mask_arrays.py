"""Validate masks that are given as arrays, and convert them to labels."""

from collections.abc import Mapping
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.labels import PackedLabels, resize_labels
from omni.geometry.queries import check_frames
from omni.io.masks import check_mask_size, is_binary
from omni.io.video.source import VideoSource
from omni.storage.store import Store

__all__ = ["MaskSource", "Masks", "prepare_mask_arrays", "prepare_masks"]

MIN_SOFT_MASK_LEVELS = 16
"""Number of distinct values from which a mask may be a binary one with soft edges."""

Masks = PackedLabels | Mapping[int, np.ndarray]
"""Masks by frame index. Naming `PackedLabels` keeps `validate_arguments` from unpacking them."""

MaskSource = Path | str | np.ndarray | Masks | None
"""A file or folder of masks, or masks as `prepare_mask_arrays` accepts them."""


def prepare_masks(masks: Masks, store: Store | VideoSource, labels: bool = True) -> PackedLabels:
    """Convert masks of any resolution to (H, W) uint8 labels of the video's size.

    Args:
        masks: Bool masks, masks of 0 and 255 (optionally with soft edges), or labels. The object
            of the first two gets the label 1.
        store: Preprocessed or source video.
        labels: If False, any values are allowed, and the positive ones get the label 1.

    Raises:
        OmniError: There is no mask, or a frame index, an aspect ratio or a value is invalid.
    """
    size = store.size if isinstance(store, VideoSource) else store.video_size
    values: set[int] = set()
    if not masks:
        raise OmniError("no mask was given: give one for at least one frame")
    check_frames(masks, store.num_frames)
    for frame, mask in masks.items():
        if mask.dtype.kind == "f" and not np.isfinite(mask).all():
            raise OmniError(f"the mask of frame {frame} contains NaN or infinity: replace them")
        check_mask_size(f"the mask of frame {frame}", mask.shape, size)
        if labels and not np.array_equal(mask, mask.astype(np.uint8)):
            raise OmniError(f"the mask of frame {frame} must hold integer labels from 0 to 255")
        if labels:
            values.update(np.flatnonzero(np.bincount(mask.astype(np.uint8).ravel())).tolist())
    threshold = 0 if values <= {0, 255} else None
    if len(values) >= MIN_SOFT_MASK_LEVELS and is_binary(
        (mask.astype(np.uint8) for mask in masks.values()), max(values)
    ):
        threshold = max(values) // 2
    converted = ((t, m if threshold is None else m > threshold) for t, m in masks.items())
    return PackedLabels((t, resize_labels(mask.astype(np.uint8), size)) for t, mask in converted)


def prepare_mask_arrays(masks: np.ndarray | Masks, video: Store | VideoSource) -> PackedLabels:
    """Like `prepare_masks`, but also accept (T, h, w) masks, or one (h, w) of the first frame.

    Axes of length 1, such as a batch axis, are ignored in an array.
    """
    if isinstance(masks, np.ndarray):
        stack = masks.squeeze()
        if stack.ndim != 2 and stack.shape[:1] != (video.num_frames,):
            raise OmniError(
                f"masks must be (H, W) or ({video.num_frames}, H, W), not {masks.shape}"
            )
        masks = dict(enumerate(stack[None] if stack.ndim == 2 else stack))
    return prepare_masks(masks, video)
