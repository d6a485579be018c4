"""Remove objects and their shadows from an open run, given masks as arrays."""

from collections.abc import Iterable, Iterator, Mapping

import numpy as np

from omni.apps.remove.plates import prepare_plates
from omni.apps.shared.inpainting.inpainter import InpaintedFrame
from omni.apps.shared.inpainting.removal import Removal
from omni.apps.shared.masks.shadows import label_shadows
from omni.geometry.queries import check_frames
from omni.io.mask_arrays import Masks, prepare_masks
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments

__all__ = ["InpaintedFrame", "add_shadows", "inpaint_frames"]


@validate_arguments
def inpaint_frames(
    run: Run,
    masks: Masks,
    *,
    frames: Iterable[int] | None = None,
    others: Masks | None = None,
    clean_plates: Mapping[int, np.ndarray] | None = None,
) -> Iterator[InpaintedFrame]:
    """Remove masked objects by filling them in from other frames, surface by surface.

    Logs a warning with the worst of the frames that are largely synthesized.

    Args:
        run: Open run.
        masks: Masks by frame index, positive on the object, with the video's aspect ratio. Frames
            without a mask are assumed not to show the object.
        frames: Indices of the frames to render. Defaults to all frames.
        others: Labels of objects that stay, by frame index. Like the run's own objects, they are
            copied only to where their motion shows them to be hidden.
        clean_plates: Frames with the objects painted out, by frame index: (H, W, 3), or (H, W, 4)
            with straight alpha. What they show in their masks is carried through their shots.

    Returns:
        An iterator over the results of the requested frames.

    Raises:
        OmniError: A mask, plate or frame index is invalid, or the video cannot be read.

    Examples:
        >>> images = [frame.image for frame in inpaint_frames(run, masks)]  # doctest: +SKIP
    """
    holes = prepare_masks(masks, run.store, labels=False)
    kept = prepare_masks(others, run.store) if others else None
    indices = range(run.store.num_frames) if frames is None else list(frames)
    check_frames(indices, run.store.num_frames)
    plates = prepare_plates(clean_plates, run.video) if clean_plates else None
    return Removal(run, holes, kept, plates).render(indices)


@validate_arguments
def add_shadows(run: Run, masks: Masks) -> Mapping[int, np.ndarray]:
    """Extend masks to the shadows that their objects cast, for example before `inpaint_frames`.

    A shadow is found where other frames of the shot show the same surface lit. Logs a warning with
    the frames in which part of it may be missed.

    Args:
        run: Open run.
        masks: Masks or labels by frame index, as for `omni.apps.masks.propagate`. Frames without a
            mask are assumed not to show the objects.

    Returns:
        (H, W) uint8 labels of the same frames, in which each shadow has its object's label.

    Raises:
        OmniError: A mask or frame index is invalid.
    """
    return label_shadows(run, prepare_masks(masks, run.store))
