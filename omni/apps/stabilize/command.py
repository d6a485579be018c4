"""The command `omni stabilize`."""

from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import arg

from omni.apps.shared.messages import format_percent
from omni.apps.shared.options import EncodingOptions, RunOrVideo, to_frame_index
from omni.options import Device, MovedVideo, Objects, OutputFile, QueryOptions

__all__ = ["COMMANDS"]


def stabilize(
    run: RunOrVideo,
    /,
    *,
    out: OutputFile,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    queries: QueryOptions,
    frame: int | None = None,
    model: Literal["translation", "similarity", "affine", "perspective", "warp"] = "similarity",
    smooth: Annotated[str, arg(metavar="DURATION")] = "",
    crop: bool = False,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
    """Stabilize a video on the background, an object or points.

    Locks onto the background unless --object, --masks, --label, --points or --queries selects a
    target. Frame numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from
    0 in a video file. The frame index T counts only processed frames, from 0.

    Args:
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr). Use .csv, .parquet or .nk to write the transforms instead.
        masks: Masks of the target object: a folder, a video or one image. A single image belongs to
            the frame numbered in its file name, or to the first processed frame if the name has no
            number.
        label: Mask value of the target object, in --masks or among the run's objects.
        frame: Frame number of the reference frame to align to (default: the first frame with a mask
            or points, otherwise the first frame).
        model: Motion model to remove. warp also removes non-rigid motion.
        smooth: Smooth the camera path instead of locking it. Give the window in frames (24) or
            seconds (1s).
        crop: Zoom in to hide the empty borders instead of filling them from other frames.

    Examples:
        omni stabilize clip.mp4 -o steady.mp4 --smooth 1s --crop
        omni stabilize runs/clip -o locked.mp4 --masks face.png
    """
    from omni.apps.stabilize.task import stabilize_video

    unfilled = stabilize_video(
        run,
        out,
        masks=masks,
        objects=objects,
        label=label,
        queries=queries.select(),
        frame=to_frame_index(run, video, frame),
        model=model,
        smooth=smooth,
        crop=crop,
        video=video,
        **vars(encoding),
        device=device,
    )
    print(f"{out}: {format_percent(unfilled)} of the pixels remain unfilled" if unfilled else out)


COMMANDS = {"Edit video": [stabilize]}
