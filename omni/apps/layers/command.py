"""The command `omni layers`."""

from pathlib import Path
from typing import Any, Literal

from omni.apps.shared.messages import print_unseen
from omni.apps.shared.options import MaskModeOptions, OutlineOptions, OutputFolder, RunOrVideo
from omni.command import loading_libraries, print_result, public_command
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS", "layers"]


@public_command
def layers(
    run: RunOrVideo,
    /,
    out: OutputFolder,
    *,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    with_shadow: bool = False,
    format: Literal["auto", "png", "exr", "prores"] = "auto",
    outline: OutlineOptions,
    mask_mode: MaskModeOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> dict[str, Any]:
    """Split a video into RGBA objects and a clean background.

    Compositing the layers in the printed order, from back to front, reproduces the video.

    Args:
        out: Output folder, which receives the layers, their canonical images and layers.json.
        masks: Mask of one frame, which is then tracked, or a folder or video of per-frame masks.
            Each label becomes a layer (default: the masks drawn in `omni view`, otherwise the
            objects that `omni segment` finds).
        label: Export only the object with this label, and leave the others in the background.
        with_shadow: Move each object's shadow from the background to the object's layer.
        format: PNG or EXR sequences, or ProRes 4444 videos. auto is EXR for floating-point sources
            and PNG otherwise.

    Returns:
        The contents of `layers.json`, whose entry `layers` lists the layers from back to front.
        A layer's `in_front_of` lists the objects that occlusions show to be behind it; the order
        of other objects is a guess, about which a warning is logged.
        `unseen_fraction` is the fraction of the masked pixels that no frame reveals.

    Raises:
        OmniError: There are no objects, the masks are empty or nearly full, the label is unknown,
            the output would overwrite an input, layers of another export would remain in the
            folder, or a file cannot be read or written.

    Examples:
        omni layers clip.mp4 -o layers
        omni layers runs/clip --object 0,240,400 --with-shadow --format prores -o layers
    """
    from omni.pipeline import check_inputs, locate_run

    static_mask = mask_mode.is_static()
    outline.check()
    check_inputs(run, objects=objects, device=device, masks=masks)
    with loading_libraries():
        from omni.apps.layers import writing
        from omni.apps.shared.masks.annotations import select_objects
        from omni.apps.shared.masks.outline import check_growth

    writing.check_folder(out, run, masks, video)
    folder, source = locate_run(run, video)
    if format == "auto":
        format = "exr" if next(source.native_frames()).dtype.kind == "f" else "png"
    known_labels = [label] if label is not None else range(1, len(objects) + 1) or None
    background = writing.plan_background(out, source, format, known_labels)
    selection = masks, objects, label, static_mask
    opened, labels, others = select_objects(
        run, folder, source, *selection, device, for_layers=True
    )
    check_growth(labels, outline.grow)
    manifest = writing.write_layers(
        opened, out, background, labels, others, format, outline, with_shadow
    )
    for layer in manifest["layers"]:
        print_result(f"{layer['name']:<12}{out / layer['path']}")
    print_result(f"{'manifest':<12}{out / writing.MANIFEST_NAME}")
    print_unseen(out, manifest["unseen_fraction"])
    return manifest


COMMANDS = {"Edit video": [layers]}
