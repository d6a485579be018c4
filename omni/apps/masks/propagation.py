"""Propagate the masks of a few frames to all frames, and write them."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np

from omni.apps.masks.matte import estimate_matte
from omni.apps.shared.masks.propagation import refine_labels
from omni.apps.shared.masks.selection import Selection, stack_labels
from omni.apps.shared.masks.video import propagate_labels
from omni.errors import OmniError
from omni.io.images.writing import write_image
from omni.io.mask_arrays import Masks, prepare_masks
from omni.io.masks import list_mask_names, write_labels
from omni.io.video.source import VideoSource
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking import check_label

__all__ = ["label_frames", "list_object_labels", "propagate_masks", "write_masks"]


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


def label_frames(
    folder: Path, video: VideoSource, selection: Selection, unknown: int | None, device: str | None
) -> Iterator[np.ndarray]:
    """Yield the (H, W) labels of a selection in every frame; see `propagate_labels`."""
    region = video.region(0)

    def refine_known(item: tuple[int, np.ndarray]) -> np.ndarray:
        t, frame = item
        labels = region.crop(selection.known[t])
        return region.paste(refine_labels(labels, region.crop(frame), unknown))

    if not selection.annotated:
        return map_in_order(refine_known, enumerate(video))
    tracked = propagate_labels(folder, video, selection.annotated, unknown, device)
    if not selection.known:
        return tracked
    return map(stack_labels, tracked, map_in_order(refine_known, enumerate(video)))


def list_object_labels(annotated: Mapping[int, np.ndarray], origin: str) -> list[int]:
    """List the objects in (H, W) labels by frame, whose `origin` is named in errors.

    Raises:
        OmniError: The masks are uniform.
    """
    label_values = set().union(*(np.unique(labels).tolist() for labels in annotated.values())) - {
        UNKNOWN_LABEL
    }
    if len(label_values) < 2:
        problem = "have no background" if label_values - {0} else "are empty"
        raise OmniError(f"the masks {origin} {problem}: label the object and set the rest to 0")
    return sorted(label_values - {0})


def write_masks(
    out: Path, source: VideoSource, propagated: Iterable[np.ndarray], matte_labels: Sequence[int]
) -> None:
    """Write the (H, W) labels of each frame as an indexed PNG, and the mattes of `matte_labels`.

    A matte is `NAME.exr`, or `LABEL/NAME.exr` if there are several objects.
    """

    def add_mattes(frame: tuple[np.ndarray, np.ndarray]) -> tuple[np.ndarray, list[np.ndarray]]:
        labels, image = frame
        return labels, [estimate_matte(image, labels == value) for value in matte_labels]

    names = list_mask_names(source)
    matte_folders = [out / str(value) if len(matte_labels) > 1 else out for value in matte_labels]
    for directory in (out, *matte_folders):
        make_folder(directory)
    with progress_bar("masks", len(source), unit="frames") as bar:
        frames: Iterable[tuple[np.ndarray, list[np.ndarray]]]
        if matte_labels:
            frames = map_in_order(add_mattes, zip(propagated, source, strict=True))
        else:
            frames = ((labels, []) for labels in propagated)
        for name, (labels, mattes) in zip(names, frames, strict=True):
            write_labels(out / f"{name}.png", labels)
            for directory, alpha in zip(matte_folders, mattes, strict=True):
                write_image(directory / f"{name}.exr", alpha, half=True)
            bar.update()
