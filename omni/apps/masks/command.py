"""The commands `omni segment` and `omni propagate`."""

from pathlib import Path

from omni.apps.shared.options import OutputFolder, RunOrVideo
from omni.options import Device, MovedVideo, Objects

__all__ = ["COMMANDS"]


def segment(
    run: RunOrVideo, /, out: OutputFolder, video: MovedVideo = None, device: Device = None
) -> None:
    """Find the moving objects and write their masks.

    Needs no annotation. The output can be passed to --masks, and the numbers in the preview to
    --label N. To choose the objects yourself, use `omni propagate --object`.

    Args:
        out: Output folder, which receives one indexed PNG per frame and preview.mp4.

    Examples:
        omni segment clip.mp4 -o labels
    """
    from omni.apps.masks.segmentation import PREVIEW_NAME, segment_video

    labels = segment_video(run, out, video=video, device=device)
    print(f"masks    {out}")
    print(f"preview  {out / PREVIEW_NAME}")
    if labels:
        print(f"labels   {', '.join(map(str, labels))}")
    else:
        print("no moving objects were found: select one with `omni propagate --object T,Y,X`")


def propagate(
    run: RunOrVideo,
    /,
    out: OutputFolder,
    masks: Path | None = None,
    objects: Objects = (),
    unknown: int | None = None,
    matte: bool = False,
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
        matte: Also write soft alpha mattes as EXR files, for hair and motion blur.

    Examples:
        omni propagate runs/clip --masks mask.png -o masks
        omni propagate clip.mp4 --object 0,240,400 --object 12,50,80,200,160 -o masks
    """
    from omni.apps.masks.propagation import propagate_masks

    propagate_masks(
        run,
        out,
        masks=masks,
        objects=objects,
        unknown=unknown,
        matte=matte,
        video=video,
        device=device,
    )
    print(out)


COMMANDS = {"Edit video": [segment, propagate]}
