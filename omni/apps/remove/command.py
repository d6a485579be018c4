"""The command `omni inpaint`."""

from pathlib import Path

from omni.apps.shared.messages import print_unseen
from omni.apps.shared.options import EncodingOptions, MaskModeOptions, OutputVideo, RunOrVideo
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS"]


def inpaint(
    run: RunOrVideo,
    /,
    *,
    out: OutputVideo,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    with_shadow: bool = False,
    mask_mode: MaskModeOptions,
    holes: bool = False,
    plate: int | None = None,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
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

    Examples:
        omni inpaint clip.mp4 --object 0,240,400 -o clean.mp4
        omni inpaint runs/clip --masks mask.png -o clean.mp4
    """
    from omni.apps.remove.task import inpaint_video

    unseen_fraction = inpaint_video(
        run,
        out,
        masks=masks,
        objects=objects,
        label=label,
        holes=holes,
        plate=plate,
        video=video,
        **vars(encoding),
        with_shadow=with_shadow,
        static_mask=mask_mode.is_static(),
        device=device,
    )
    print_unseen(out, unseen_fraction)


COMMANDS = {"Edit video": [inpaint]}
