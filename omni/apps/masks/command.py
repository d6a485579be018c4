"""The commands `omni segment` and `omni propagate`."""

import logging
from pathlib import Path

from omni.apps.shared.options import OutlineOptions, OutputFolder, RunOrVideo
from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS", "propagate", "segment"]

log = logging.getLogger(__name__)


@public_command
def segment(
    run: RunOrVideo, /, out: OutputFolder, *, video: MovedVideo = None, device: Device = None
) -> list[int]:
    """Find the moving objects and write their masks.

    Needs no annotation. The output can be passed to --masks, and the numbers in the preview to
    --label N. To choose the objects yourself, use `omni propagate --object`.

    Args:
        out: Output folder, which receives one indexed PNG per frame and preview.mp4.

    Returns:
        The labels of the objects, which are those of its masks or clicks if the run has any.

    Raises:
        OmniError: SAM 2 is unavailable, the output would overwrite an input, or a file cannot be
            read or written.

    Examples:
        omni segment clip.mp4 -o labels
    """
    from omni.apps.masks.segmentation import PREVIEW_NAME, write_objects
    from omni.pipeline import check_inputs, locate_run, protect_inputs
    from omni.storage.stage import FLOW

    for name in ("*.png", PREVIEW_NAME):
        protect_inputs(out / name, run, video)
    if out.is_file():
        raise OmniError(f"{out} is a file: give a folder for the labels with -o")
    folder, source = locate_run(run, video)
    check_inputs(device=device)
    with loading_libraries():
        from omni.pipeline import is_preprocessed, open_run
        from omni.preprocess import find_segmenter_weights

    if not is_preprocessed(folder, source):
        find_segmenter_weights()  # before any work
    opened = open_run(run, source, FLOW, device)
    opened.find_objects(required=True)
    store = opened.store
    if store.masks is not None:
        log.info("writing the objects that were selected for %s with --masks or --object", folder)
    labels = write_objects(out, store, source)
    print_result(f"masks    {out}")
    print_result(f"preview  {out / PREVIEW_NAME}")
    if labels:
        print_result(f"labels   {', '.join(map(str, labels))}")
    else:
        print_result(
            "no moving objects were found: select one with `omni propagate --object T,Y,X`"
        )
    return labels


@public_command
def propagate(
    run: RunOrVideo,
    /,
    out: OutputFolder,
    *,
    masks: Path | None = None,
    objects: Objects = (),
    unknown: int | None = None,
    matte: bool = False,
    outline: OutlineOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
    """Propagate object masks from one or more frames to all frames.

    Args:
        out: Output folder, which receives one indexed PNG per frame.
        masks: Mask of one frame, or a folder of masks named after their frames (default: the masks
            drawn in `omni view`). A single image belongs to the frame numbered in its file name, or
            to the first processed frame if the name has no number.
        unknown: Value to write where the label is uncertain, such as 255 (default: the most likely
            label).
        matte: Also write soft alpha mattes as EXR files, for hair and motion blur. --feather
            implies it.

    Raises:
        OmniError: The masks are missing or uniform, the output would overwrite an input, or a file
            cannot be read or written.

    Examples:
        omni propagate runs/clip --masks mask.png -o masks
        omni propagate clip.mp4 --object 0,240,400 --object 12,50,80,200,160 -o masks
    """
    from omni.pipeline import check_inputs, locate_run, protect_inputs
    from omni.tracking import check_label

    check_label("--unknown", unknown)
    outline.check()
    matte = matte or outline.feather > 0
    protect_inputs(out / "*.png", run, masks, video)
    if matte:
        for directory in (out, *(path for path in out.glob("*") if path.name.isdigit())):
            protect_inputs(directory / "*.exr", run, masks, video)
    folder, source = locate_run(run, video)
    check_inputs(objects=objects, device=device, masks=masks)
    with loading_libraries():
        from omni.apps.masks.propagation import list_object_labels, write_masks, write_mattes
        from omni.apps.shared.masks.annotations import (
            Selection,
            describe_origin,
            label_selection,
            read_viewer_masks,
            resolve_selection,
        )
        from omni.apps.shared.masks.outline import check_growth
        from omni.storage.store import UNKNOWN_LABEL
        from omni.viz.selection import save_selection

    selection = resolve_selection(None, folder, source, masks, objects, device)
    if masks is None and not objects:
        selection = Selection(read_viewer_masks(folder))
    selected = selection.combine()
    object_labels = list_object_labels(selected, describe_origin(masks, folder))
    check_growth(selected, outline.grow)
    save_selection(folder, source, selected)
    uncertain = None if unknown is None else UNKNOWN_LABEL
    propagated = label_selection(folder, source, selection, True, uncertain, device)
    labels = write_masks(out, source, propagated, outline.grow, unknown)
    if matte:
        write_mattes(out, source, labels, object_labels, outline)
    print_result(out)


COMMANDS = {"Edit video": [segment, propagate]}
