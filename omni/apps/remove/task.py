"""The `omni inpaint` task: remove masked objects from a video."""

import logging
from functools import cache
from pathlib import Path

import numpy as np

from omni.apps.shared.inpainting.removal import Removal
from omni.apps.shared.masks.annotations import select_objects
from omni.apps.shared.masks.shadows import label_shadows
from omni.apps.shared.output import EditOutput, check_output_format
from omni.pipeline import Run, locate_run, protect_inputs, unpack_run
from omni.preprocess import Objects
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress

__all__ = ["inpaint_video"]

log = logging.getLogger(__name__)


@validate_arguments
def inpaint_video(
    run: Run | Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    label: int | None = None,
    holes: bool = False,
    plate: int | None = None,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    static_mask: bool | None = None,
    device: str | None = None,
    objects: Objects = (),
    with_shadow: bool = False,
) -> float:
    """Replace masked objects with the background from other frames and write the result.

    Args:
        run: Open run, run folder, or a video whose run is opened or created.
        out: Output video file, or image sequence pattern `NAME.####.EXT`.
        masks: A single mask, which is propagated to all frames, or a folder or video with a mask
            for every frame that shows the object. Defaults to the masks drawn in the viewer.
        label: Mask label of the object to remove. Defaults to all masked objects. Without masks,
            it selects one of the run's objects.
        holes: Write an alpha channel that is 0 where no frame reveals the background.
        plate: Source frame number of a single clean plate to write. `out` is then an image file.
        video: Path of the source video, if it has moved since the run was created.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`. The default depends on the source and the
            output extension.
        crf: Constant rate factor for `h264`, `hevc` and `vp9`. 0 is lossless; the default is 16.
        static_mask: True applies the union of the masks to every frame without tracking it; False
            tracks it. By default, a single mask over a fixed logo is detected and kept static.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        with_shadow: Also remove the shadows that the objects cast.

    Returns:
        The fraction of masked pixels that no frame reveals. Their texture is synthesized.

    Raises:
        OmniError: The masks are missing, empty or nearly full, the frame does not exist, or a file
            cannot be read or written.
    """
    run, video, device = unpack_run(run, video, device)
    protect_inputs(out, run, masks, video)
    out = Path(out)
    check_output_format(out, holes, plate is not None, codec, crf)
    folder, source = locate_run(run, video)
    indices = range(len(source)) if plate is None else [source.timeline.index(plate)]
    still = None if plate is None else indices[0]

    @cache
    def plan_output() -> EditOutput:
        """Report conversions and encoder errors after input errors, but before the fit."""
        return EditOutput(out, source, "holes" if holes else "edited", codec, crf, still=still)

    opened, labels, others = select_objects(
        run, folder, source, masks, objects, label, static_mask, device, on_validated=plan_output
    )
    object_masks = label_shadows(opened, labels) if with_shadow else labels
    if plate is None and len(object_masks) < len(source):
        num_unmasked = len(source) - len(object_masks)
        log.warning(
            "%d of %d frames have no mask and are left unchanged", num_unmasked, len(source)
        )
    removal = Removal(opened, object_masks, others)
    frames = (
        np.dstack([result.image, ~result.unseen]) if holes else result.image
        for result in removal.render(indices)
    )
    with progress_bar("inpainting", len(indices), unit="frames") as bar:
        plan_output().write(with_progress(frames, bar.update))
    return removal.unseen_fraction
