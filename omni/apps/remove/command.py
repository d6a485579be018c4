"""The command `omni inpaint`."""

import logging
from functools import cache
from pathlib import Path

from omni.apps.shared.messages import print_unseen
from omni.apps.shared.options import (
    EncodingOptions,
    MaskModeOptions,
    OutlineOptions,
    OutputVideo,
    RunOrVideo,
)
from omni.command import loading_libraries, public_command
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS", "inpaint"]

log = logging.getLogger(__name__)


@public_command
def inpaint(
    run: RunOrVideo,
    /,
    out: OutputVideo,
    *,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    with_shadow: bool = False,
    outline: OutlineOptions,
    mask_mode: MaskModeOptions,
    holes: bool = False,
    plate: int | None = None,
    clean_plate: Path | None = None,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> float:
    """Remove an object, filling it in from other frames.

    Frame numbers (--plate) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a
    video file.

    Args:
        masks: Mask of the object in one frame, which is then tracked, or a folder or video of
            per-frame masks (default: the masks drawn in `omni view`). A single image belongs to the
            frame numbered in its file name, or to the first processed frame if the name has no
            number.
        label: Mask value of the object to remove (default: all masked objects). Without masks, it
            selects one of the run's objects, as numbered by `omni segment`.
        with_shadow: Also remove the object's shadow, where other frames show the surface lit.
        holes: Add an alpha channel that is 0 where no frame shows the background.
        plate: Write only the frame with this number, as a still image (a clean plate). -o must then
            name one image file, such as plate.png or plate.exr.
        clean_plate: A frame in which you have painted the object out, or a folder of such images,
            each with its frame number in its name. Their paint fills the masks of the shot.

    Returns:
        The fraction of masked pixels that no frame reveals. Their texture is synthesized.

    Raises:
        OmniError: The masks are missing, empty or nearly full, the frame does not exist, or a file
            cannot be read or written.

    Examples:
        omni inpaint clip.mp4 --object 0,240,400 -o clean.mp4
        omni inpaint runs/clip --masks mask.png -o clean.mp4
    """
    import numpy as np

    from omni.apps.shared.output import EditOutput, check_output_format
    from omni.pipeline import check_inputs, locate_run, protect_inputs
    from omni.runtime.progress import progress_bar, with_progress

    static_mask = mask_mode.is_static()
    outline.check()
    protect_inputs(out, run, masks, clean_plate, video)
    check_output_format(out, holes, plate is not None, encoding.codec, encoding.crf)
    folder, source = locate_run(run, video)
    indices = range(len(source)) if plate is None else [source.timeline.index(plate)]
    still = None if plate is None else indices[0]

    check_inputs(objects=objects, device=device, masks=masks)
    with loading_libraries():
        from omni.apps.remove.loose_parts import add_loose_parts
        from omni.apps.remove.plates import read_plates
        from omni.apps.shared.inpainting.removal import Removal
        from omni.apps.shared.masks.annotations import select_objects
        from omni.apps.shared.masks.outline import grow_masks
        from omni.apps.shared.masks.shadows import label_shadows

    plates = None if clean_plate is None else read_plates(clean_plate, source)

    @cache
    def plan_output() -> EditOutput:
        """Report conversions and encoder errors after input errors, but before the tracking."""
        return EditOutput(
            out, source, "holes" if holes else "edited", encoding.codec, encoding.crf, still=still
        )

    opened, labels, others = select_objects(
        run, folder, source, masks, objects, label, static_mask, device, on_validated=plan_output
    )
    object_masks = label_shadows(opened, labels) if with_shadow else labels
    if masks is None and not static_mask:  # a mask from a file is taken as it is
        object_masks = add_loose_parts(opened.store, opened.scene.flow_graph, object_masks)
    if plate is None and len(object_masks) < len(source):
        num_unmasked = len(source) - len(object_masks)
        log.warning(
            "%d of %d frames have no mask and are left unchanged", num_unmasked, len(source)
        )
    grown = grow_masks(object_masks, outline.grow)
    removal = Removal(opened, grown, others, plates, outline.feather)
    results = removal.render(indices)
    frames = (np.dstack([own.image, ~own.unseen]) if holes else own.image for own in results)
    with progress_bar("inpainting", len(indices), unit="frames") as bar:
        plan_output().write(with_progress(frames, bar.update))
    print_unseen(out, removal.unseen_fraction)
    return removal.unseen_fraction


COMMANDS = {"Edit video": [inpaint]}
