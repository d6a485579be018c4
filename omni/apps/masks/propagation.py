"""Propagate the masks of a few frames to all frames, as arrays or from file to file."""

from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import numpy as np

from omni.apps.masks.matte import estimate_matte
from omni.apps.shared.masks.annotations import read_viewer_masks
from omni.apps.shared.masks.video import propagate_labels
from omni.errors import OmniError
from omni.io.images.writing import write_image
from omni.io.mask_arrays import Masks, prepare_masks
from omni.io.masks import list_mask_names, write_labels
from omni.pipeline import Run, locate_run, protect_inputs, unpack_run
from omni.preprocess import Objects, resolve_masks
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking import check_label

__all__ = ["propagate", "propagate_masks"]


@validate_arguments
def propagate(run: Run, masks: Masks, unknown: int | None = None) -> Iterator[np.ndarray]:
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
        >>> labels = list(propagate(run, {0: mask}))  # doctest: +SKIP
    """
    check_label("unknown", unknown)
    labels = prepare_masks(masks, run.store)
    return propagate_labels(run, run.video.contrast_enhanced(), labels, unknown)


@validate_arguments
def propagate_masks(
    run: Run | Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    unknown: int | None = None,
    matte: bool = False,
    video: Path | str | None = None,
    device: str | None = None,
    objects: Objects = (),
) -> None:
    """Propagate the masks of one or more annotated frames and write a mask for every frame.

    Args:
        run: Open run, run folder, or a video whose run is opened or created.
        out: Output folder. It receives one indexed PNG per frame, named after the frame.
        masks: Mask file, or folder with the masks of the annotated frames. Defaults to the masks
            drawn in the viewer.
        unknown: Label for uncertain pixels. By default, they get the most likely label.
        matte: Also write alpha mattes as `NAME.exr`, or `LABEL/NAME.exr` for several objects.
        video: Path of the source video, if it has moved since the run was created.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.

    Raises:
        OmniError: The masks are missing or uniform, the output would overwrite an input, `matte` is
            set without pymatting installed, or a file cannot be read or written.
    """
    run, video, device = unpack_run(run, video, device)
    check_label("--unknown", unknown)
    out = Path(out)
    protect_inputs(out / "*.png", run, masks, video)
    if matte:
        for directory in (out, *(path for path in out.glob("*") if path.name.isdigit())):
            protect_inputs(directory / "*.exr", run, masks, video)
    if matte and find_spec("pymatting") is None:
        raise OmniError('--matte requires pymatting: pip install "omni-motion[matting]"')
    folder, source = locate_run(run, video)
    annotated = resolve_masks(masks, objects, source, folder, device) or read_viewer_masks(folder)
    label_values = set().union(*(np.unique(labels).tolist() for labels in annotated.values())) - {
        UNKNOWN_LABEL
    }
    if len(label_values) < 2:
        problem = "have no background" if label_values - {0} else "are empty"
        raise OmniError(
            f"the masks in {masks or folder} {problem}: label the object and set the rest to 0"
        )
    object_labels, enhanced = sorted(label_values - {0}), source.contrast_enhanced()
    propagated = propagate_labels(folder, enhanced, annotated, unknown, device)

    def add_mattes(frame: tuple[np.ndarray, np.ndarray]) -> tuple[np.ndarray, list[np.ndarray]]:
        labels, image = frame
        return labels, [estimate_matte(image, labels == value) for value in object_labels]

    names = list_mask_names(source)
    matte_folders = [out / str(value) if len(object_labels) > 1 else out for value in object_labels]
    for directory in (out, *(matte_folders if matte else [])):
        make_folder(directory)
    with progress_bar("masks", len(source), unit="frames") as bar:
        without_mattes = ((labels, list[np.ndarray]()) for labels in propagated)
        frames = (
            map_in_order(add_mattes, zip(propagated, enhanced, strict=True))
            if matte
            else without_mattes
        )
        for name, (labels, mattes) in zip(names, frames, strict=True):
            write_labels(out / f"{name}.png", labels)
            for directory, alpha in zip(matte_folders, mattes, strict=False):
                write_image(directory / f"{name}.exr", alpha, half=True)
            bar.update()
