"""Commands that edit a video using its motion."""

from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import arg

from omni.cli.options import (
    Codec,
    Device,
    Duration,
    MotionModel,
    Objects,
    OptionalInt,
    OptionalPath,
    OutputFile,
    Points,
    RunOrVideo,
    select_queries,
)
from omni.errors import OmniError

__all__ = ["inpaint", "layers", "paint", "propagate", "segment", "stabilize"]


def paint(
    run: RunOrVideo,
    /,
    out: OutputFile,
    image: OptionalPath = None,
    frame: OptionalInt = None,
    keep_light: bool = False,
    layer: bool = False,
    rigid: bool = False,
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
        rigid: Keep the paint flat, for signs and screens: each patch moves by one homography.
        video: Path of the run's source video, if it has moved.
        codec: Video codec (default: the source's codec, if the output container supports it).
        crf: Compression level of h264, hevc and vp9. Lower values give higher quality, and 0 is
            lossless (default: 16).
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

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
        rigid=rigid,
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
    objects: Objects = [],  # noqa: B006
    label: OptionalInt = None,
    with_shadow: bool = False,
    static_mask: bool = False,
    track_mask: bool = False,
    holes: bool = False,
    plate: OptionalInt = None,
    video: OptionalPath = None,
    codec: Codec = None,
    crf: OptionalInt = None,
    device: Device = None,
) -> None:
    """Remove an object, filling it in from other frames.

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
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        label: Mask value of the object to remove (default: all masked objects). Without masks, it
            selects one of the run's objects, as numbered by `omni segment`.
        with_shadow: Also remove the object's shadow, where other frames show the surface lit.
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
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni inpaint clip.mp4 --object 0,240,400 -o clean.mp4
        omni inpaint runs/clip --masks mask.png -o clean.mp4
    """
    from omni.tasks.inpaint import inpaint_video

    unseen_fraction = inpaint_video(
        run,
        out,
        masks=masks,
        objects=objects,
        label=label,
        holes=holes,
        plate=plate,
        video=video,
        codec=codec,
        crf=crf,
        with_shadow=with_shadow,
        static_mask=_choose_mask_mode(static_mask, track_mask),
        device=device,
    )
    _print_unseen(out, unseen_fraction)


def layers(
    run: RunOrVideo,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FOLDER")],
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
    label: OptionalInt = None,
    with_shadow: bool = False,
    format: Literal["auto", "png", "exr", "prores"] = "auto",
    static_mask: bool = False,
    track_mask: bool = False,
    video: OptionalPath = None,
    device: Device = None,
) -> None:
    """Split a video into RGBA objects and a clean background.

    Compositing the layers in the printed order, from back to front, reproduces the video.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output folder, which receives the layers, their canonical images and layers.json.
        masks: Mask of one frame, which is then tracked, or a folder or video of per-frame masks.
            Each label becomes a layer (default: the masks drawn in `omni view`, otherwise the
            objects that `omni segment` finds).
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        label: Export only the object with this label, and leave the others in the background.
        with_shadow: Move each object's shadow from the background to the object's layer.
        format: PNG or EXR sequences, or ProRes 4444 videos. auto is EXR for floating-point sources
            and PNG otherwise.
        static_mask: Keep the mask at a fixed position, as for a logo. Without this option or
            --track-mask, the mask that you give stays fixed if it appears to cover a logo, and is
            tracked otherwise.
        track_mask: Track the mask even if it appears to cover a static logo.
        video: Path of the run's source video, if it has moved.
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni layers clip.mp4 -o layers
        omni layers runs/clip --object 0,240,400 --with-shadow --format prores -o layers
    """
    from omni.tasks.layers import MANIFEST_NAME, export_layers

    manifest = export_layers(
        run,
        out,
        masks=masks,
        objects=objects,
        label=label,
        with_shadow=with_shadow,
        format=format,
        static_mask=_choose_mask_mode(static_mask, track_mask),
        video=video,
        device=device,
    )
    for layer in manifest["layers"]:
        print(f"{layer['name']:<12}{out / layer['path']}")
    print(f"{'manifest':<12}{out / MANIFEST_NAME}")
    _print_unseen(out, manifest["unseen_fraction"])


def propagate(
    run: RunOrVideo,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FOLDER")],
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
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
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        unknown: Value to write where the label is uncertain, such as 255 (default: the most likely
            label).
        matte: Also write soft alpha mattes as EXR files, for hair and motion blur.
        video: Path of the run's source video, if it has moved.
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni propagate runs/clip --masks mask.png -o masks
        omni propagate clip.mp4 --object 0,240,400 --object 12,50,80,200,160 -o masks
    """
    from omni.tasks.propagate import propagate_masks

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


def segment(
    run: RunOrVideo,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FOLDER")],
    video: OptionalPath = None,
    device: Device = None,
) -> None:
    """Find the moving objects and write their masks.

    Needs no annotation. The output can be passed to --masks, and the numbers in the preview to
    --label N. To choose the objects yourself, use `omni propagate --object`.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output folder, which receives one indexed PNG per frame and preview.mp4.
        video: Path of the run's source video, if it has moved.
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni segment clip.mp4 -o labels
    """
    from omni.tasks.segment import PREVIEW_NAME, segment_video

    labels = segment_video(run, out, video=video, device=device)
    print(f"masks    {out}")
    print(f"preview  {out / PREVIEW_NAME}")
    if labels:
        print(f"labels   {', '.join(map(str, labels))}")
    else:
        print("no moving objects were found: select one with `omni propagate --object T,Y,X`")


def stabilize(
    run: RunOrVideo,
    /,
    out: OutputFile,
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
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

    Locks onto the background unless --object, --masks, --label, --points or --queries selects a
    target. Frame numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from
    0 in a video file. The frame index T counts only processed frames, from 0.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr). Use .csv, .parquet or .nk to write the transforms instead.
        masks: Masks of the target object: a folder, a video or one image. A single image belongs to
            the frame numbered in its file name, or to the first processed frame if the name has no
            number.
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        label: Mask value of the target object, in --masks or among the run's objects.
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
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni stabilize clip.mp4 -o steady.mp4 --smooth 1s --crop
        omni stabilize runs/clip -o locked.mp4 --masks face.png
    """
    from omni.tasks.stabilize import stabilize_video

    unfilled = stabilize_video(
        run,
        out,
        masks=masks,
        objects=objects,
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


def _choose_mask_mode(static_mask: bool, track_mask: bool) -> bool | None:
    """Return whether the mask is static, or None to detect it."""
    if static_mask and track_mask:
        raise OmniError("--static-mask and --track-mask contradict each other: give one of them")
    return static_mask if static_mask or track_mask else None


def _format_percent(fraction: float) -> str:
    """Format a fraction without rounding a positive value to zero.

    >>> [_format_percent(fraction) for fraction in (0, 0.0003, 0.25)]
    ['0.0 %', 'less than 0.1 %', '25.0 %']
    """
    return "less than 0.1 %" if 0 < fraction < 0.001 else f"{100 * fraction:.1f} %"


def _print_unseen(out: Path, fraction: float) -> None:
    print(f"{out}: {_format_percent(fraction)} of the masked area is not visible in any frame")
