"""The command `omni paint`."""

from pathlib import Path

from omni.apps.shared.options import EncodingOptions, OutputVideo, RunOrVideo
from omni.options import Device, MovedVideo

__all__ = ["COMMANDS"]


def paint(
    run: RunOrVideo,
    /,
    *,
    out: OutputVideo,
    image: Path | None = None,
    frame: int | None = None,
    keep_light: bool = False,
    layer: bool = False,
    rigid: bool = False,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
    """Propagate paint from one or more frames to the whole video.

    Frame numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a
    video file.

    Args:
        image: Paint layer with alpha, an edited copy of a frame, or a folder of such images
            (default: the paint drawn in `omni view`).
        frame: Frame number that the image belongs to (default: the number in the image's file name,
            otherwise the first processed frame).
        keep_light: Apply brightness changes of the surface, such as shadows, to the paint.
        layer: Write only the paint, with alpha, instead of compositing it over the video.
        rigid: Keep the paint flat, for signs and screens: each patch moves by one homography.

    Examples:
        omni paint runs/clip --image logo.png --frame 0 -o painted.mp4
    """
    from omni.apps.paint.task import paint_video

    paint_video(
        run,
        out,
        images=image,
        frame=frame,
        keep_light=keep_light,
        layer=layer,
        rigid=rigid,
        video=video,
        **vars(encoding),
        device=device,
    )
    print(out)


COMMANDS = {"Edit video": [paint]}
