"""The command `omni layers`."""

from pathlib import Path
from typing import Literal

from omni.apps.shared.messages import print_unseen
from omni.apps.shared.options import MaskModeOptions, OutputFolder, RunOrVideo
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS"]


def layers(
    run: RunOrVideo,
    /,
    *,
    out: OutputFolder,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    with_shadow: bool = False,
    format: Literal["auto", "png", "exr", "prores"] = "auto",
    mask_mode: MaskModeOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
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

    Examples:
        omni layers clip.mp4 -o layers
        omni layers runs/clip --object 0,240,400 --with-shadow --format prores -o layers
    """
    from omni.apps.layers.task import MANIFEST_NAME, export_layers

    manifest = export_layers(
        run,
        out,
        masks=masks,
        objects=objects,
        label=label,
        with_shadow=with_shadow,
        format=format,
        static_mask=mask_mode.is_static(),
        video=video,
        device=device,
    )
    for layer in manifest["layers"]:
        print(f"{layer['name']:<12}{out / layer['path']}")
    print(f"{'manifest':<12}{out / MANIFEST_NAME}")
    print_unseen(out, manifest["unseen_fraction"])


COMMANDS = {"Edit video": [layers]}
