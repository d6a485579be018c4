"""The `omni inpaint` task: remove masked objects from a video."""

import logging
from collections.abc import Iterator
from functools import reduce
from pathlib import Path

import numpy as np

from omni.editing.logos import covers_static_logo
from omni.errors import OmniError
from omni.io.video.output import EditOutput, check_output_format
from omni.io.video.source import VideoSource
from omni.pipeline.clicks import Objects, resolve_masks
from omni.pipeline.edit_log import EditLog
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run, open_run
from omni.pipeline.queries import get_labels, require_label, select_object_masks
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.tasks.annotations import open_labeled_run, propagate_annotations, read_viewer_masks

__all__ = ["inpaint_video"]

MAX_MASKED_FRACTION = 0.9
"""Masks that cover more of the frame are rejected, because too little background remains."""

log = logging.getLogger(__name__)


@validate_arguments
def inpaint_video(
    run: Path | str,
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
) -> float:
    """Replace masked objects with the background from other frames and write the result.

    Args:
        run: Run folder, or a video whose run is opened or created.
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
        device: `auto`, `cpu`, `cuda` or `cuda:N`. Defaults to the run's setting.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.

    Returns:
        The fraction of masked pixels that no frame reveals. They are inpainted spatially.

    Raises:
        OmniError: The masks are missing, empty or nearly full, the frame does not exist, or a file
            cannot be read or written.
    """
    protect_inputs(out, run, masks, video)
    out = Path(out)
    check_output_format(out, holes, plate is not None, codec, crf)
    folder, source = locate_run(run, video)
    indices = range(len(source)) if plate is None else [source.timeline.index(plate)]
    still = None if plate is None else indices[0]
    output = EditOutput(out, source, "holes" if holes else "edited", codec, crf, still=still)
    label_maps = resolve_masks(masks, objects, source, folder, device)
    is_sparse = label_maps is None or len(label_maps) == 1 or bool(objects)
    if label_maps is None and label is not None and not EditLog(folder).image_paths("mask"):
        store = open_labeled_run(run, source, label, device).store
        label_maps = dict(enumerate(map(store.labels_to_video_size, get_labels(store))))
        is_sparse = False
    label_maps = label_maps or read_viewer_masks(folder)
    require_label(label_maps.values(), label)
    object_masks = select_object_masks(label_maps, label)
    masked_fraction = float(np.mean([mask.mean() for mask in object_masks.values()]))
    if not 0 < masked_fraction < MAX_MASKED_FRACTION:
        problem = "cover nearly everything" if masked_fraction else "are empty"
        origin = "from --object" if objects else f"in {masks or folder}"
        raise OmniError(f"the masks {origin} {problem}: mask only the object to remove")
    opened = open_run(run, source, device=device)  # first, so that it caches the propagated masks
    if static_mask or (static_mask is None and _is_logo_mask(object_masks, source)):
        object_masks = dict.fromkeys(
            range(len(source)), reduce(np.logical_or, object_masks.values())
        )
    elif static_mask is False or is_sparse:
        object_masks = select_object_masks(
            dict(
                enumerate(
                    propagate_annotations(
                        folder, source.contrast_enhanced(), label_maps, device=device
                    )
                )
            ),
            label,
        )
    if plate is None and len(object_masks) < len(source):
        num_unmasked = len(source) - len(object_masks)
        log.warning(
            "%d of %d frames have no mask and are left unchanged", num_unmasked, len(source)
        )
    unseen = 0

    def render_frames() -> Iterator[np.ndarray]:
        nonlocal unseen
        for t, result in zip(indices, opened.inpaint(object_masks, indices), strict=True):
            if t in object_masks:  # the filled region is dilated; count only the mask itself
                unseen += int(result.unseen[object_masks[t] > 0].sum())
            yield np.dstack([result.image, ~result.unseen]) if holes else result.image

    with progress_bar("inpainting", len(indices), unit="frames") as bar:
        output.write(with_progress(render_frames(), bar.update))
    masked = sum(int(object_masks[t].sum()) for t in indices if t in object_masks)
    return unseen / max(1, masked)


def _is_logo_mask(masks: dict[int, np.ndarray], source: VideoSource) -> bool:
    """Test whether there is a single mask (H, W) and it covers a logo fixed to the screen."""
    if len(masks) != 1:
        return False
    sampled = set(np.linspace(0, len(source) - 1, 12).astype(int).tolist())
    frames = (frame for t, frame in enumerate(source) if t in sampled)
    is_logo = covers_static_logo(next(iter(masks.values())), frames)
    if is_logo:
        log.info("the mask covers a static logo and stays in place (--track-mask tracks it)")
    return is_logo
