"""The `omni measure` task for points: positions, speeds, distances, angles and frequencies."""

import logging
import re
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.apps.measure.calibration import calibrate
from omni.apps.measure.drawing import draw_measurements, plot_measurements
from omni.apps.measure.filtering import MIN_SEGMENT_FRAMES, check_cutoff
from omni.apps.measure.kinematics import NamedTracks, check_names, measure_kinematics
from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.camera.shots import estimate_alignment
from omni.apps.shared.tables import TABLE_SUFFIXES, write_table
from omni.errors import OmniError, reject_options
from omni.geometry.queries import check_queries
from omni.io.images.numbering import format_frame_path
from omni.io.tracks.queries import read_queries
from omni.io.video.previews import check_preview_path, write_preview
from omni.io.video.source import VideoSource
from omni.pipeline import Run, locate_run, object_queries, open_run, protect_inputs, unpack_run
from omni.preprocess import resolve_masks
from omni.runtime.arguments import validate_arguments

__all__ = ["measure_points"]

log = logging.getLogger(__name__)

PLOT_SUFFIXES = (".png", ".svg", ".pdf")


@validate_arguments
def measure_points(
    run: Run | Path | str,
    out: Path | str,
    queries: Path | str | np.ndarray,
    names: Sequence[str] = (),
    distances: Sequence[str] = (),
    angles: Sequence[str] = (),
    frequencies: Sequence[str] = (),
    scale: str = "",
    plane: str = "",
    axis: str = "",
    still: Path | str = "",
    fps: float | None = None,
    cutoff: float | None = None,
    video: Path | str | None = None,
    device: str | None = None,
) -> dict[str, np.ndarray]:
    """Track points and write their kinematics with standard errors.

    Args:
        run: Open run, run folder, or a video whose run is opened or created.
        out: Output table (`.csv`, `.parquet`), plot (`.png`, `.svg`, `.pdf`), or annotated video or
            image sequence.
        queries: (N, 3) points (t, y, x), or a file that contains them.
        names: Point names. Defaults to the names in the query file, or `point0`, `point1`, ...
        distances: Pairs of names, such as `hip,knee`.
        angles: Triples of names with the vertex second, such as `hip,knee,ankle`.
        frequencies: Names of the points whose oscillation frequency is estimated.
        scale: Two points and their known distance, as `T,Y,X:T,Y,X=42mm`.
        plane: Corners of a rectangle, clockwise from the top left, and its size, as
            `T,Y,X:T,Y,X:T,Y,X:T,Y,X=210x297mm`.
        axis: Origin and a point on the positive x axis, as `T,Y,X:T,Y,X`.
        still: Motion to subtract: `camera`, or that of a reference object, given as the path of its
            masks, a point `T,Y,X` or a box `T,Y0,X0,Y1,X1`.
        fps: Recording frame rate, if it differs from the rate in the file.
        cutoff: Low-pass cutoff in Hz, or in cycles per frame if the frame rate is unknown. 0
            disables the filter, and None selects the cutoff automatically.
        video: Path of the source video, if it has moved since the run was created.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.

    Returns:
        The (T,) columns of the table by name; see `measure_kinematics`.

    Raises:
        OmniError: An option is invalid, a point is never visible, the video has fewer than three
            frames, or a file cannot be read or written.
    """
    run, video, device = unpack_run(run, video, device)
    still = str(still)
    protect_inputs(out, run, queries, None if still == "camera" else still, video)
    out = Path(out)
    is_sequence = out.suffix.lower() == ".png" and format_frame_path(out, 0) != out
    is_table_or_plot = out.suffix.lower() in (*TABLE_SUFFIXES, *PLOT_SUFFIXES) and not is_sequence
    if not is_table_or_plot:
        check_preview_path(out)
    if out.suffix.lower() not in TABLE_SUFFIXES:
        reject_options(
            "only .csv and .parquet outputs hold frequencies", frequency=list(frequencies)
        )
    if fps is not None and not 0 < fps < np.inf:
        raise OmniError(f"invalid --fps {fps:g}: use a positive number")
    folder, source = locate_run(run, video)
    if len(source) < 3:
        raise OmniError(
            f"{source.path} has {len(source)} frames: measuring motion needs at least 3"
        )
    points, names = _read_named_points(queries, names, source)
    groups = [text.split(",") for text in distances], [text.split(",") for text in angles]
    # Validate the names, cutoff and calibration before the slow tracking.
    check_names(names, *groups, frequencies)
    timeline = source.timeline if fps is None else source.timeline.with_rate(fps)
    has_rate = bool(np.isfinite(timeline.seconds).all())
    # Frame numbers, unlike indices, account for files that are missing from a sequence.
    times, time_unit = (timeline.seconds, "s") if has_rate else (timeline.numbers, "frame")
    check_cutoff(cutoff, times, time_unit)
    alignment = Alignment(np.tile(np.eye(3), (len(source), 1, 1)), np.zeros(len(source), int))
    calibrate(source.size, alignment, scale, plane, axis)
    masks = None
    if re.fullmatch(r"[-\d.]+(,[-\d.]+)+", still):
        masks = resolve_masks(None, [still], source, folder, device)
    elif still not in ("", "camera"):
        masks = resolve_masks(still, (), source, folder)
    opened = open_run(run, source, device=device)
    tracks = opened.tracks(points)
    if masks is not None:
        target = opened.tracks(object_queries(opened, masks, None))
        alignment = estimate_alignment(opened, int(target.query_points[0, 0]), "similarity", target)
    elif still == "camera":
        alignment = estimate_alignment(opened)
    calibrated_plane = calibrate(source.size, alignment, scale, plane, axis)
    aligned = alignment.apply_to_tracks(tracks)
    ellipse_shape = aligned.aspect, aligned.correlation
    measured = NamedTracks(
        names, aligned.tracks, aligned.visible, aligned.sigma, times, time_unit, *ellipse_shape
    )
    columns, applied_cutoff = measure_kinematics(
        measured, calibrated_plane, cutoff, *groups, frequencies
    )
    unfiltered = aligned.visible.sum() - sum(columns[f"{name}_filtered"].sum() for name in names)
    if (cutoff or applied_cutoff) and unfiltered:
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive visible frames",
            unfiltered,
            aligned.visible.sum(),
            MIN_SEGMENT_FRAMES,
        )
    if out.suffix.lower() in TABLE_SUFFIXES:
        metadata = {
            "made_by": "omni",
            "origin": "given" if axis or plane else "bottom-left corner of the frame",
            "axes": "x as given, y to its left" if axis else "x to the right, y up",
            "filter": "Butterworth, order 2, forward and backward" if applied_cutoff else "none",
            "cutoff": float(f"{applied_cutoff:.6g}"),
            "cutoff_unit": "Hz" if has_rate else "cycles per frame",
            "still": still or "nothing",
            "se": "standard error; cells are empty where a point is occluded in the same or an "
            "adjacent frame",
        }
        time_columns = {"frame": timeline.numbers, "seconds": timeline.seconds}
        write_table(out, time_columns | columns, metadata)
    elif is_table_or_plot:
        plot_measurements(out, columns, times, time_unit)
    else:
        drawn = draw_measurements(iter(source), tracks, names, columns, *groups)
        write_preview(out, drawn, timeline.playback_fps, timeline.numbers)
    return columns


def _read_named_points(
    queries: Path | str | np.ndarray, names: Sequence[str], source: VideoSource
) -> tuple[np.ndarray, list[str]]:
    """Return (N, 3) valid queries and their names: those given, those in the file, or defaults."""
    points, file_names = (
        read_queries(queries, source.timeline, source.size)
        if isinstance(queries, Path | str)
        else (queries, None)
    )
    points = check_queries(points, len(source), source.region(min(source.size)))
    if not len(points):
        raise OmniError("there are no points to measure: pass at least one with --points")
    names = list(names or file_names or (f"point{k}" for k in range(len(points))))
    if len(names) != len(points):
        raise OmniError(
            f"--names has {len(names)} names for {len(points)} points: give one name per point"
        )
    return points, names
