"""Propagate the masks of a few frames to all frames, and write them."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np

from omni.apps.shared.masks.outline import grow_labels
from omni.apps.shared.masks.video import propagate_labels
from omni.apps.shared.matting.video import estimate_mattes, reshape_mattes
from omni.apps.shared.options import OutlineOptions
from omni.errors import OmniError
from omni.geometry.labels import PackedLabels
from omni.io.images.writing import write_image
from omni.io.mask_arrays import Masks, prepare_masks
from omni.io.masks import list_mask_names, write_labels
from omni.io.video.source import VideoSource
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking import check_label

__all__ = ["list_object_labels", "propagate_masks", "write_masks", "write_mattes"]


@validate_arguments
def propagate_masks(run: Run, masks: Masks, *, unknown: int | None = None) -> Iterator[np.ndarray]:
    """Propagate object masks from one or more frames to all frames.

    Uses SAM 2 if its weights are available, and optical flow otherwise.

    Args:
        run: Open run.
        masks: Labels by frame index, at any resolution with the video's aspect ratio. 0 is
            background and 255 is unknown. In bool masks and masks of only 0 and 255, the object
            gets the label 1.
        unknown: Value for pixels whose label is uncertain. Defaults to the most likely label.

    Returns:
        An iterator over (H, W) uint8 labels, which are 0 outside the processed region.

    Raises:
        OmniError: A mask is invalid, or the video cannot be read.

    Examples:
        >>> labels = list(propagate_masks(run, {0: mask}))  # doctest: +SKIP
    """
    check_label("unknown", unknown)
    labels = prepare_masks(masks, run.store)
    return propagate_labels(run, run.video.contrast_enhanced(), labels, unknown)


def list_object_labels(annotated: Mapping[int, np.ndarray], origin: str) -> list[int]:
    """List the objects in (H, W) labels by frame, whose `origin` is named in errors.

    Raises:
        OmniError: The masks are uniform.
    """
    present = set().union(*(np.unique(labels).tolist() for labels in annotated.values()))
    label_values = present - {UNKNOWN_LABEL}
    if len(label_values) < 2:
        problem = "have no background" if label_values - {0} else "are empty"
        raise OmniError(f"the masks {origin} {problem}: label the object and set the rest to 0")
    return sorted(label_values - {0})


def write_masks(
    out: Path, source: VideoSource, propagated: Iterable[np.ndarray], grow: int, unknown: int | None
) -> PackedLabels:
    """Write the (H, W) labels of each frame as an indexed PNG, and return them as they came.

    The files are grown by `grow` pixels, and have the value `unknown` in place of `UNKNOWN_LABEL`.
    """

    def write_frames() -> Iterator[np.ndarray]:
        for name, labels in zip(list_mask_names(source), propagated, strict=True):
            grown = grow_labels(labels, grow)
            if unknown is not None:
                grown = np.where(grown == UNKNOWN_LABEL, np.uint8(unknown), grown)
            write_labels(out / f"{name}.png", grown)
            yield labels

    make_folder(out)
    with progress_bar("masks", len(source), unit="frames") as bar:
        return PackedLabels(enumerate(with_progress(write_frames(), bar.update)))


def write_mattes(
    out: Path,
    source: VideoSource,
    labels: Mapping[int, np.ndarray],
    objects: Sequence[int],
    outline: OutlineOptions,
) -> None:
    """Write the mattes of (H, W) labels as `NAME.exr`, or `LABEL/NAME.exr` for several objects."""
    folders = {label: out / str(label) if len(objects) > 1 else out for label in objects}
    for folder in folders.values():
        make_folder(folder)
    names = list_mask_names(source)
    empty = np.zeros(source.size, np.float32)
    with progress_bar("mattes", len(source), unit="frames") as bar:
        for name, mattes in zip(names, estimate_mattes(source, labels), strict=True):
            reshaped = reshape_mattes(mattes, outline.grow, outline.feather)
            for label, folder in folders.items():
                write_image(folder / f"{name}.exr", reshaped.get(label, empty), half=True)
            bar.update()
