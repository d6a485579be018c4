"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.core.timeline import Timeline
from omni.editing.motion_models import MotionModel
from omni.editing.transforms import Transforms
from omni.errors import OmniError, reject_options
from omni.geometry.coords import transform_points
from omni.io.masks import load_masks
from omni.io.tables import write_table
from omni.io.tracks.cornerpin import format_corner_pin
from omni.io.video.output import EditOutput, check_output_format
from omni.io.video.source import VideoSource
from omni.pipeline.inputs import Queries
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run, open_run
from omni.pipeline.queries import object_queries
from omni.pipeline.state import RunStage
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder, write_atomic
from omni.runtime.progress import progress_bar, with_progress

__all__ = ["stabilize_video"]

TRANSFORM_SUFFIXES = (".csv", ".parquet", ".nk")
"""Files that hold the transforms instead of the picture."""


@validate_arguments
def stabilize_video(
    run: Path | str,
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
) -> float:
    """Write a video in which an object, a region or the background holds still.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`; or the
            transforms as a table (`.csv`, `.parquet`) or a CornerPin2D of Nuke (`.nk`).
        masks: folder or video of masks, or one mask, with the object; no input of the run.
        label: of the object in the masks; default everything that is masked.
        queries: points on it instead.
        frame: the number of the frame, as the footage counts, in which it is where it stays;
            default the first that is masked or has points, else the first.
        model: of the motion that is taken out.
        smooth: leaves slow motion, as a calm camera: over `24` frames, or `1s`.
        crop: enlarges the picture until every frame fills it, else other frames fill its borders.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Returns:
        the share of the pictures that no frame shows, which is black.

    Raises:
        OmniError: no such masks or frame, too few points; or as `omni.run.video_of`.
    """
    if queries is not None:
        reject_options("the points already select the target", label=label)
    protect_inputs(out, run, masks, queries, video)
    out, is_table = Path(out), Path(out).suffix.lower() in TRANSFORM_SUFFIXES
    if is_table and model == "warp":
        raise OmniError("a warp is no matrix: choose another model, or write the video")
    if not is_table:
        check_output_format(out, codec=codec, crf=crf)
    elif codec is not None or crf is not None:
        raise OmniError(f"--codec and --crf apply only to video files: omit them for {out}")
    if masks is not None and queries is not None:
        raise OmniError("masks and points both say what shall hold still: give one of them")
    folder, source = locate_run(run, video)
    output = None if is_table else EditOutput(out, source, "warped", codec, crf)
    window = _parse_window(smooth, source.timeline)
    kept = None if frame is None else source.timeline.index(frame)
    found = None if masks is None else load_masks(masks, source)
    tracks_object = any(option is not None for option in (masks, label, queries))
    opened = open_run(
        run, source, RunStage.FIT if tracks_object else RunStage.PREPROCESS, device=device
    )
    points = None if queries is None else opened.queries(queries)
    if found is not None or label is not None:
        points = object_queries(opened, found, label, kept)
    if kept is None:
        kept = 0 if points is None else int(points[0, 0])
    transforms = opened.transforms(kept, model, points)
    if window:
        times = source.timeline.seconds * source.timeline.fps
        transforms = transforms.smooth(
            window, source.size, times if np.isfinite(times).all() else None
        )
    transforms = transforms.crop(source.size) if crop else transforms
    if output is None:
        _write_transforms(out, transforms, source)
        return 0.0
    unseen = 0.0

    def frames() -> Iterator[np.ndarray]:
        nonlocal unseen
        for picture, missing in opened.stabilize(transforms, fill=not crop, alpha=True):
            unseen += float(missing.mean()) / len(source)
            yield picture

    with progress_bar("stabilising", len(source), unit="frames") as bar:
        output.write(with_progress(frames(), bar.update))
    return unseen


def _parse_window(text: str, timeline: Timeline) -> float:
    """Frames of a span such as `24` or `1s`; 0 without.

    Raises:
        OmniError: it is no number, or the rate is unknown.
    """
    try:
        span = float(text.removesuffix("s") or 0) * (timeline.fps if text.endswith("s") else 1)
    except ValueError:
        span = -1.0
    if np.isnan(span):
        raise OmniError(f"the rate of the video is unknown: give frames instead of {text}")
    if not 0 <= span < np.inf:
        raise OmniError(f"{text!r} is no span of time: write 24 (frames) or 1s")
    return span


def _write_transforms(out: Path, transforms: Transforms, source: VideoSource) -> None:
    """The matrices of all frames as a table, or as what they do to the corners of the picture."""
    (height, width), timeline = source.size, source.timeline
    if out.suffix.lower() == ".nk":
        corners = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float64)
        moved = transform_points(
            transforms.output_matrices, np.repeat(corners[:, None], len(timeline.times), 1)
        )
        numbers = np.rint(timeline.numbers).astype(int)
        make_folder(out.parent)
        write_atomic(out, format_corner_pin(corners, moved, numbers, height).encode())
        return
    entries = {f"m{i + 1}{j + 1}": transforms.output_matrices[:, i, j] for i, j in np.ndindex(3, 3)}
    columns = {"frame": timeline.numbers, "seconds": timeline.seconds, **entries}
    facts = {
        "made_by": "omni",
        "width": width,
        "height": height,
        "convention": "m (x, y, 1) is where a pixel of the frame is shown; the centre of the upper "
        "left one is 0.5, 0.5, y points down",
    }
    write_table(out, columns, facts)
