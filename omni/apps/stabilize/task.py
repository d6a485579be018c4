"""The `omni stabilize` task: write a stabilized video or its transforms."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.apps.shared.camera.motion_models import MotionModel
from omni.apps.shared.masks.annotations import open_labeled_run
from omni.apps.shared.output import EditOutput, check_output_format
from omni.apps.shared.tables import write_table
from omni.apps.stabilize.estimation import estimate_transforms
from omni.apps.stabilize.rendering import stabilize
from omni.apps.stabilize.transforms import Transforms
from omni.errors import OmniError, reject_options
from omni.geometry.coords import transform_points
from omni.geometry.queries import check_frames
from omni.geometry.timeline import Timeline
from omni.io.tracks.cornerpin import format_corner_pin
from omni.io.tracks.queries import Queries
from omni.io.video.source import VideoSource
from omni.pipeline import (
    Run,
    locate_run,
    object_queries,
    open_run,
    protect_inputs,
    require_label,
    unpack_run,
)
from omni.preprocess import Objects, resolve_masks
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder, write_atomic
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.stage import FIT, FLOW

__all__ = ["stabilize_video"]

TRANSFORM_SUFFIXES = (".csv", ".parquet", ".nk")
"""Output extensions for which the transforms are written instead of a video."""


@validate_arguments
def stabilize_video(
    run: Run | Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    label: int | None = None,
    queries: Queries = None,
    frame: int | None = None,
    model: MotionModel = "similarity",
    smooth: str = "",
    crop: bool = False,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    device: str | None = None,
    objects: Objects = (),
) -> float:
    """Stabilize a video on the background, a masked object or tracked points.

    Args:
        run: Open run, run folder, or a video whose run is opened or created.
        out: Output video file, or image sequence pattern `NAME.####.EXT`. With `.csv`, `.parquet`
            or `.nk` (Nuke CornerPin2D), the transforms are written instead.
        masks: Mask file, folder or video that selects the object to stabilize on.
        label: Mask label of the object. Defaults to all masked objects.
        queries: Points (t, y, x) to stabilize on, as an alternative to `masks`.
        frame: Index of the reference frame. Defaults to the first frame with a mask or points, or
            else the first frame.
        model: Motion model to remove.
        smooth: Smooth the camera path instead of locking it, over a window in frames (`24`) or
            seconds (`1s`).
        crop: Zoom in until no border is visible, instead of filling borders from other frames.
        video: Path of the source video, if it has moved since the run was created.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`. The default depends on the source and the
            output extension.
        crf: Constant rate factor for `h264`, `hevc` and `vp9`. 0 is lossless; the default is 16.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.

    Returns:
        The fraction of output pixels that remain black because no frame covers them.

    Raises:
        OmniError: Options conflict, the masks or frame do not exist, there are too few points, or a
            file cannot be read or written.
    """
    run, video, device = unpack_run(run, video, device)
    if queries is not None:
        reject_options("the points already select the target", label=label, object=objects)
    protect_inputs(out, run, masks, queries, video)
    out, is_table = Path(out), Path(out).suffix.lower() in TRANSFORM_SUFFIXES
    if is_table and model == "warp":
        raise OmniError(
            "--model warp is non-rigid and cannot be exported as .csv, .parquet or .nk: use "
            "translation, similarity, affine or perspective, or write a video or image "
            "sequence"
        )
    if not is_table:
        check_output_format(out, codec=codec, crf=crf)
    elif codec is not None or crf is not None:
        raise OmniError(f"--codec and --crf apply only to video files: omit them for {out}")
    if masks is not None and queries is not None:
        raise OmniError("--masks and --points both select the stabilization target: use only one")
    folder, source = locate_run(run, video)
    output = None if is_table else EditOutput(out, source, "warped", codec, crf)
    window = _parse_window(smooth, source.timeline)
    check_frames([frame or 0], source.num_frames)
    label_maps = resolve_masks(masks, objects, source, folder, device)
    if label_maps is not None:
        require_label(label_maps.values(), label)
    elif label is not None:
        open_labeled_run(run, source, label, device)
    tracks_object = any(option is not None for option in (label_maps, label, queries))
    opened = open_run(run, source, FIT if tracks_object else FLOW, device=device)
    points = None if queries is None else opened.queries(queries)
    if label_maps is not None or label is not None:
        points = object_queries(opened, label_maps, label, frame)
    if frame is None:
        frame = 0 if points is None else int(points[0, 0])
    transforms = estimate_transforms(opened, frame, model, points)
    if window:
        times = source.timeline.seconds * source.timeline.fps
        transforms = transforms.smooth(
            window, source.size, times if np.isfinite(times).all() else None
        )
    transforms = transforms.crop(source.size) if crop else transforms
    if output is None:
        _write_transforms(out, transforms, source)
        return 0.0
    rendered, uncovered_fraction = stabilize(opened, transforms, fill=not crop, alpha=True), 0.0

    def render_frames() -> Iterator[np.ndarray]:
        nonlocal uncovered_fraction
        for image, missing in rendered:
            uncovered_fraction += float(missing.mean()) / len(source)
            yield image

    with progress_bar("stabilizing", len(source), unit="frames") as bar:
        output.write(with_progress(render_frames(), bar.update))
    return uncovered_fraction


def _parse_window(text: str, timeline: Timeline) -> float:
    """Convert a duration such as `24` or `1s` to frames. An empty string gives 0.

    Raises:
        OmniError: The text is invalid, or it is in seconds and the frame rate is unknown.
    """
    try:
        span = float(text.removesuffix("s") or 0) * (timeline.fps if text.endswith("s") else 1)
    except ValueError:
        span = -1.0
    if np.isnan(span):
        raise OmniError(
            f"--smooth {text} needs a frame rate, but the video has none: give the window in "
            "frames, such as 24"
        )
    if not 0 <= span < np.inf:
        raise OmniError(f"invalid --smooth {text!r}: use frames (24) or seconds (1s)")
    return span


def _write_transforms(out: Path, transforms: Transforms, source: VideoSource) -> None:
    """Write the transforms as a table of matrices or as a Nuke CornerPin2D node."""
    (height, width), timeline = source.size, source.timeline
    if out.suffix.lower() == ".nk":
        corners = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float64)
        output_corners = transform_points(
            transforms.output_matrices, np.repeat(corners[:, None], len(timeline.times), 1)
        )
        numbers = np.rint(timeline.numbers).astype(int)
        make_folder(out.parent)
        write_atomic(out, format_corner_pin(corners, output_corners, numbers, height).encode())
        return
    entries = {f"m{i + 1}{j + 1}": transforms.output_matrices[:, i, j] for i, j in np.ndindex(3, 3)}
    columns = {"frame": timeline.numbers, "seconds": timeline.seconds, **entries}
    metadata = {
        "made_by": "omni",
        "width": width,
        "height": height,
        "convention": "m @ (x, y, 1) maps a frame position to the stabilized output; the center of "
        "the top-left pixel is (0.5, 0.5) and y points down",
    }
    write_table(out, columns, metadata)
