"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import numpy as np

from omni.editing.propagation import MaskPropagator
from omni.errors import OmniError
from omni.io.images.reading import read_mask
from omni.io.video.source import VideoSource
from omni.pipeline.edit_log import EditLog
from omni.pipeline.mask_tracking import can_track_masks, propagate_labels
from omni.pipeline.opening import is_preprocessed, open_run
from omni.pipeline.settings import inference_device, resolve_settings
from omni.pipeline.state import RunStage
from omni.runtime.device import choose_device

__all__ = ["list_viewer_images", "propagate_annotations", "read_viewer_masks"]


def propagate_annotations(
    folder: Path,
    legible: VideoSource,
    masks: dict[int, np.ndarray],
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Propagate masks to labels (H, W) uint8 of all frames; compute flow only without SAM 2."""
    cut = legible.region(0).crop
    sam_device = choose_device(inference_device(resolve_settings(folder), device))
    propagation = MaskPropagator({t: cut(labels) for t, labels in masks.items()})
    run = folder if is_preprocessed(folder, legible) else None
    if not can_track_masks(propagation, sam_device, run):
        opened = open_run(folder, legible, RunStage.PREPROCESS, device=device)
        propagation, run = opened.propagation(masks), folder
    return propagate_labels(propagation, legible, sam_device, unknown, run)


def list_viewer_images(folder: Path, kind: Literal["paint", "mask"]) -> dict[int, Path]:
    """The pictures that were made on the page, by frame, counted from 0."""
    found = EditLog(folder).image_paths(kind)
    if not found:
        raise OmniError(f"no {kind} was made in {folder}: give pictures, or see omni view {folder}")
    return found


def read_viewer_masks(folder: Path) -> dict[int, np.ndarray]:
    """The labels (H, W) uint8 that were painted on the page, by frame."""
    return {t: read_mask(path)[0] for t, path in list_viewer_images(folder, "mask").items()}
