"""Commands that edit a video using its motion."""

from pathlib import Path
from typing import Annotated

from tyro.conf import arg

from omni.cli.options import (
    Codec,
    Device,
    Duration,
    MotionModel,
    OptionalInt,
    OptionalPath,
    OutputFile,
    Points,
    RunOrVideo,
    select_queries,
)
from omni.errors import OmniError

__all__ = ["inpaint", "paint", "propagate", "stabilize"]


def paint(
    run: RunOrVideo,
    /,
    out: OutputFile,
    image: OptionalPath = None,
    frame: OptionalInt = None,
    keep_light: bool = False,
    layer: bool = False,
    video: OptionalPath = None,
    codec: Codec = None,
    crf: OptionalInt = None,
    device: Device = None,
) -> None:
    """Propagate paint from one or more frames to the whole video.

    Frame numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a
    video file.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr).
        image: Paint layer with alpha, an edited copy of a frame, or a folder of such images
            (default: the paint drawn in `omni view`).
        frame: Frame number that the image belongs to (default: the number in the image's file name,
            otherwise the first processed frame).
        keep_light: Apply brightness changes of the surface, such as shadows, to the paint.
        layer: Write only the paint, with alpha, instead of compositing it over the video.
        video: Path of the run's source video, if it has moved.
        codec: Video codec (default: the source's codec, if the output container supports it).
        crf: Compression level of h264, hevc and vp9. Lower values give higher quality, and 0 is
            lossless (default: 16).
        device: Compute device: auto, cpu, cuda or cuda:N (default: the run's setting).

    Examples:
        omni paint runs/clip --image logo.png --frame 0 -o painted.mp4
    """
    from omni.tasks.paint import paint_video

    paint_video(
        run,
        out,
        images=image,
        frame=frame,
        keep_light=keep_light,
        layer=layer,
        video=video,
        codec=codec,
        crf=crf,
        device=device,
    )
    print(out)


def inpaint(
    run: RunOrVideo,
    /,
    out: OutputFile,
    masks: OptionalPath = None,
    label: OptionalInt = None,
    static_mask: bool = False,
    track_mask: bool = False,
    holes: bool = False,
    plate: OptionalInt = None,
    video: OptionalPath = None,
    codec: Codec = None,
    crf: OptionalInt = None,
    device: Device = None,
) -> None:
    """Remove a masked object, filling it in from other frames.

    Frame numbers (--plate) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a
    video file.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr).
        masks: Mask of the object in one frame, which is then tracked, or a folder or video of
            per-frame masks (default: the masks drawn in `omni view`). A single image belongs to the
            frame numbered in its file name, or to the first processed frame if the name has no
            number.
        label: Mask value of the object to remove (default: all masked objects).
        static_mask: Keep the mask at a fixed position, as for a logo. Without this option or
            --track-mask, the mask that you give stays fixed if it appears to cover a logo, and is
            tracked otherwise.
        track_mask: Track the mask even if it appears to cover a static logo.
        holes: Add an alpha channel that is 0 where no frame shows the background.
        plate: Write only the frame with this number, as a still image (a clean plate). -o must then
            name one image file, such as plate.png or plate.exr.
        video: Path of the run's source video, if it has moved.
        codec: Video codec (default: the source's codec, if the output container supports it).
        crf: Compression level of h264, hevc and vp9. Lower values give higher quality, and 0 is
            lossless (default: 16).
        device: Compute device: auto, cpu, cuda or cuda:N (default: the run's setting).

    Examples:
        omni inpaint runs/clip --masks mask.png -o clean.mp4
    """
    from omni.tasks.inpaint import inpaint_video

    if static_mask and track_mask:
        raise OmniError("--static-mask and --track-mask contradict each other: give one of them")
    static = static_mask if static_mask or track_mask else None
    unseen_fraction = inpaint_video(
        run,
        out,
        masks=masks,
        label=label,
        holes=holes,
        plate=plate,
        video=video,
        codec=codec,
        crf=crf,
        static_mask=static,
        device=device,
    )
    print(
        f"{out}: {_format_percent(unseen_fraction)} of the masked area is not visible in any frame"
    )


def propagate(
    run: RunOrVideo,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FOLDER")],
    masks: OptionalPath = None,
    unknown: OptionalInt = None,
    matte: bool = False,
    video: OptionalPath = None,
    device: Device = None,
) -> None:
    """Propagate object masks from one or more frames to all frames.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output folder, which receives one indexed PNG per frame.
        masks: Mask of one frame, or a folder of masks named after their frames (default: the masks
            drawn in `omni view`). A single image belongs to the frame numbered in its file name, or
            to the first processed frame if the name has no number.
        unknown: Value to write where the label is uncertain, such as 255 (default: the most likely
            label).
        matte: Also write soft alpha mattes as EXR files, for hair and motion blur.
        video: Path of the run's source video, if it has moved.
        device: Compute device: auto, cpu, cuda or cuda:N (default: the run's setting).

    Examples:
        omni propagate runs/clip --masks mask.png -o masks
    """
    from omni.tasks.propagate import propagate_masks

    propagate_masks(run, out, masks=masks, unknown=unknown, matte=matte, video=video, device=device)
    print(out)


def stabilize(
    run: RunOrVideo,
    /,
    out: OutputFile,
    masks: OptionalPath = None,
    label: OptionalInt = None,
    queries: OptionalPath = None,
    points: Points = (),
    frame: OptionalInt = None,
    model: MotionModel = "similarity",
    smooth: Duration = "",
    crop: bool = False,
    video: OptionalPath = None,
    codec: Codec = None,
    crf: OptionalInt = None,
    device: Device = None,
) -> None:
    """Stabilize a video on the background, an object or points.

    Locks onto the background unless --masks, --label, --points or --queries selects a target. Frame
    numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a video
    file. The frame index T counts only processed frames, from 0.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr). Use .csv, .parquet or .nk to write the transforms instead.
        masks: Masks of the target object: a folder, a video or one image. A single image belongs to
            the frame numbered in its file name, or to the first processed frame if the name has no
            number.
        label: Mask value of the target object, in --masks or in the run's masks.
        queries: File of points to track: a CSV table with the columns t, y, x and optionally name,
            or an .npz file with the array query_points.
        points: Points to track, each as frame index (0 is the first processed frame), y and x in
            pixels.
        frame: Frame number of the reference frame to align to (default: the first frame with a mask
            or points, otherwise the first frame).
        model: Motion model to remove. warp also removes non-rigid motion.
        smooth: Smooth the camera path instead of locking it. Give the window in frames (24) or
            seconds (1s).
        crop: Zoom in to hide the empty borders instead of filling them from other frames.
        video: Path of the run's source video, if it has moved.
        codec: Video codec (default: the source's codec, if the output container supports it).
        crf: Compression level of h264, hevc and vp9. Lower values give higher quality, and 0 is
            lossless (default: 16).
        device: Compute device: auto, cpu, cuda or cuda:N (default: the run's setting).

    Examples:
        omni stabilize clip.mp4 -o steady.mp4 --smooth 1s --crop
        omni stabilize runs/clip -o locked.mp4 --masks face.png
    """
    from omni.tasks.stabilize import stabilize_video

    unfilled = stabilize_video(
        run,
        out,
        masks=masks,
        label=label,
        queries=select_queries(queries, points),
        frame=frame,
        model=model,
        smooth=smooth,
        crop=crop,
        video=video,
        codec=codec,
        crf=crf,
        device=device,
    )
    print(f"{out}: {_format_percent(unfilled)} of the pixels remain unfilled" if unfilled else out)


def _format_percent(fraction: float) -> str:
    """Format a fraction without rounding a positive value to zero.

    >>> [_format_percent(fraction) for fraction in (0, 0.0003, 0.25)]
    ['0.0 %', 'less than 0.1 %', '25.0 %']
    """
    return "less than 0.1 %" if 0 < fraction < 0.001 else f"{100 * fraction:.1f} %"
