"""The command `omni stabilize`."""

from functools import partial
from pathlib import Path
from typing import Annotated, Literal

from omni.apps.shared.options import EncodingOptions, RunOrVideo
from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError, reject_options
from omni.options import Arg, Device, MovedVideo, Objects, OutputFile, QueryOptions

__all__ = ["COMMANDS", "stabilize"]

TRANSFORM_SUFFIXES = (".csv", ".parquet", ".nk")
"""Output extensions for which the transforms are written instead of a video."""


@public_command
def stabilize(
    run: RunOrVideo,
    /,
    out: OutputFile,
    *,
    masks: Path | None = None,
    objects: Objects = (),
    label: int | None = None,
    queries: QueryOptions,
    frame: int | None = None,
    model: Literal["translation", "similarity", "affine", "perspective", "warp"] | None = None,
    smooth: Annotated[str, Arg(metavar="DURATION")] = "",
    crop: bool = False,
    fill: bool = True,
    expand: bool = False,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> float:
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
        model: Motion model to remove. warp also removes non-rigid motion (default: similarity, or
            perspective if a locked background needs it, as in a wide pan).
        smooth: Smooth the camera path instead of locking it. Give the window in frames (24) or
            seconds (1s).
        crop: Zoom in to hide the empty borders instead of filling them from other frames.
        fill: Fill the borders from other frames. Otherwise, they stay empty: transparent in .png,
            .exr, .mov and other formats with alpha, and black in the rest.
        expand: Enlarge the canvas until it holds every frame whole.

    Returns:
        The fraction of output pixels that remain empty because no frame covers them.

    Raises:
        OmniError: Options conflict, the masks or frame do not exist, there are too few points, or a
            file cannot be read or written.

    Examples:
        omni stabilize clip.mp4 -o steady.mp4 --smooth 1s --crop
        omni stabilize runs/clip -o locked.mp4 --masks face.png
    """
    import numpy as np

    from omni.apps.shared.output import EditOutput, check_output_format, holds_alpha
    from omni.pipeline import check_inputs, locate_run, protect_inputs

    target_queries = queries.select()
    if target_queries is not None:
        reject_options("the points already select the target", label=label, object=objects)
    protect_inputs(out, run, masks, target_queries, video)
    if masks is not None and target_queries is not None:
        raise OmniError("--masks and --points both select the stabilization target: use only one")
    if crop:
        reject_options("--crop leaves no borders", expand=expand)
    is_table = out.suffix.lower() in TRANSFORM_SUFFIXES
    if not is_table:
        check_output_format(out, codec=encoding.codec, crf=encoding.crf)
    elif model == "warp":
        raise OmniError(
            "--model warp is non-rigid and cannot be exported as .csv, .parquet or .nk: use "
            "translation, similarity, affine or perspective, or write a video or image sequence"
        )
    elif encoding.codec is not None or encoding.crf is not None:
        raise OmniError(f"--codec and --crf apply only to video files: omit them for {out}")
    check_inputs(run, objects=objects, device=device, masks=masks, queries=target_queries)
    with loading_libraries():
        from omni.apps.shared.masks.annotations import select_target
        from omni.apps.stabilize import task
        from omni.apps.stabilize.estimation import estimate_transforms, lock_background

    folder, source = locate_run(run, video)
    reference_index = None if frame is None else source.timeline.index(frame)
    transparent = not (fill or crop or is_table) and holds_alpha(out, encoding.codec, encoding.crf)
    plan_output = partial(
        EditOutput, out, source, "framed" if transparent else "warped", encoding.codec, encoding.crf
    )
    output = None if is_table or expand else plan_output()
    window = task.parse_window(smooth, source.timeline)
    label_maps = select_target(run, folder, source, masks, objects, label, device)

    prepared_run, points = task.open_target(
        run, source, target_queries, label_maps, label, reference_index, device
    )
    if reference_index is None:
        reference_index = 0 if points is None else int(points[0, 0])
    if model is None and points is None and not window:
        transforms = lock_background(prepared_run, reference_index)
    else:
        transforms = estimate_transforms(
            prepared_run, frame=reference_index, model=model or "similarity", query_points=points
        )
    if window:
        times = source.timeline.seconds * source.timeline.fps
        is_timed = np.isfinite(times).all()
        transforms = transforms.smooth(window, source.size, times=times if is_timed else None)
    notes = []
    if crop:
        whole, transforms = transforms, transforms.crop(source.size)
        zooms = (transforms.views @ np.linalg.inv(whole.views))[:, 0, 0]
        amounts = dict.fromkeys(f"{zoom:.2f}" for zoom in (zooms.min(), zooms.max()))
        notes.append(f"zoomed in {' to '.join(amounts)} times")
    if expand:
        whole, transforms = transforms, transforms.expand(source.size)
        x, y = (transforms.views @ np.linalg.inv(whole.views))[0, :2, 2]
        height, width = transforms.canvas or source.size
        notes.append(f"the canvas has {width} x {height} pixels, offset by ({x:.0f}, {y:.0f})")

    shares = task.BorderShares()
    if is_table:
        task.write_transforms(out, transforms, source)
    else:
        output = output or plan_output(size=transforms.canvas)
        shares = task.write_frames(output, prepared_run, transforms, fill and not crop, transparent)
    notes += [shares.describe()] * any(shares)
    print_result(f"{out}: {'; '.join(notes)}" if notes else out)
    return shares.unfilled


COMMANDS = {"Edit video": [stabilize]}
