"""Load and propagate the paint and mask annotations that the editing tasks share."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Literal

import numpy as np

from omni.editing.propagation import MaskPropagator
from omni.errors import OmniError
from omni.io.video.source import VideoSource
from omni.pipeline.edit_log import EditLog
from omni.pipeline.grid import get_labels
from omni.pipeline.mask_tracking import can_track_masks, propagate_labels
from omni.pipeline.opening import is_preprocessed, open_run
from omni.pipeline.queries import require_label
from omni.pipeline.run import Run
from omni.pipeline.settings import inference_device, resolve_settings
from omni.pipeline.state import RunStage
from omni.runtime.device import choose_device

__all__ = ["list_viewer_images", "open_labeled_run", "propagate_annotations", "read_viewer_masks"]


def propagate_annotations(
    folder: Path,
    video: VideoSource,
    masks: Mapping[int, np.ndarray],
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Propagate masks to all frames with SAM 2, or with optical flow if SAM 2 is unavailable.

    Args:
        folder: Run folder. The video is preprocessed into it only if flow is needed.
        video: Contrast-enhanced source video.
        masks: (H, W) uint8 label maps by frame index.
        unknown: Label for uncertain pixels. If None, they get the most likely label.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.

    Returns:
        An iterator over the (H, W) uint8 labels of all frames.
    """
    crop = video.region(0).crop
    sam_device = choose_device(inference_device(resolve_settings(folder), device))
    propagation = MaskPropagator({t: crop(labels) for t, labels in masks.items()})
    run = folder if is_preprocessed(folder, video) else None
    if not can_track_masks(propagation, sam_device, run):
        opened = open_run(folder, video, RunStage.PREPROCESS, device=device)
        propagation, run = opened.propagation(masks), folder
    return propagate_labels(propagation, video, sam_device, unknown, run)


def list_viewer_images(folder: Path, kind: Literal["paint", "mask"]) -> dict[int, Path]:
    """Return the paths of the paint layers or masks drawn in the viewer, by frame index.

    Raises:
        OmniError: The run has no image of this kind.
    """
    paths = EditLog(folder).image_paths(kind)
    if not paths:
        option = "--image" if kind == "paint" else "--masks or --object"
        raise OmniError(
            f"no {kind} is saved in {folder}: pass {option}, or draw in `omni view {folder}`"
        )
    return paths


def read_viewer_masks(folder: Path) -> dict[int, np.ndarray]:
    """Read the (H, W) uint8 label maps drawn in the viewer, by frame index."""
    list_viewer_images(folder, "mask")  # raises if there are none
    return EditLog(folder).read_masks()


def open_labeled_run(path: Path | str, video: VideoSource, label: int, device: str | None) -> Run:
    """Preprocess a run without fitting it, and check that it has an object with this label.

    Raises:
        OmniError: The run cannot be opened, or it has no such object.
    """
    run = open_run(path, video, RunStage.PREPROCESS, device)
    require_label(get_labels(run.store), label)
    return run
