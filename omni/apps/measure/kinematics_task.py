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
from omni.apps.measure.options import KinematicsOptions
from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.camera.shots import estimate_alignment
from omni.apps.shared.tables import TABLE_SUFFIXES, write_table
from omni.errors import OmniError, reject_options
from omni.geometry.queries import check_queries
from omni.io.images.numbering import format_frame_path
from omni.io.tracks.queries import read_valid_queries
from omni.io.video.previews import check_preview_path, write_preview
from omni.io.video.source import VideoSource
from omni.pipeline import locate_run, object_queries, open_run, protect_inputs
from omni.preprocess import resolve_masks

__all__ = ["measure_points"]

log = logging.getLogger(__name__)

PLOT_SUFFIXES = (".png", ".svg", ".pdf")
"""Suffixes of the outputs that hold a plot."""


def measure_points(
    run: Path,
    out: Path,
    queries: Path | np.ndarray,
    options: KinematicsOptions,
    video: Path | None,
    device: str | None,
) -> dict[str, np.ndarray]:
    """Track points, write their kinematics, and return the (T,) columns; see `measure`."""
    still = options.still
    protect_inputs(out, run, queries, None if still == "camera" else still, video)
    is_sequence = out.suffix.lower() == ".png" and format_frame_path(out, 0) != out
    is_table_or_plot = out.suffix.lower() in (*TABLE_SUFFIXES, *PLOT_SUFFIXES) and not is_sequence
    if not is_table_or_plot:
        check_preview_path(out)
    if out.suffix.lower() not in TABLE_SUFFIXES:
        reject_options(
            "only .csv and .parquet outputs hold frequencies", frequency=options.frequency
        )
    fps = options.fps
    if fps is not None and not 0 < fps < np.inf:
        raise OmniError(f"invalid --fps {fps:g}: use a positive number")
    folder, source = locate_run(run, video)
    if len(source) < 3:
        raise OmniError(
            f"{source.path} has {len(source)} frames: measuring motion needs at least 3"
        )
    points, names = _read_named_points(queries, options.names, source)
    distances = [text.split(",") for text in options.distance]
    angles = [text.split(",") for text in options.angle]
    # Validate the names, cutoff and calibration before the slow tracking.
    check_names(names, distances, angles, options.frequency)
    timeline = source.timeline if fps is None else source.timeline.with_rate(fps)
    has_rate = bool(np.isfinite(timeline.seconds).all())
    # Frame numbers, unlike indices, account for files that are missing from a sequence.
    times = timeline.seconds if has_rate else timeline.numbers
    time_unit = "s" if has_rate else "frame"
    check_cutoff(options.cutoff, times, time_unit)
    alignment = Alignment(np.tile(np.eye(3), (len(source), 1, 1)), np.zeros(len(source), int))
    calibrate(source.size, alignment, options.scale, options.plane, options.axis)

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
    calibrated_plane = calibrate(source.size, alignment, options.scale, options.plane, options.axis)
    aligned = alignment.apply_to_tracks(tracks)
    measured = NamedTracks(
        names,
        aligned.tracks,
        aligned.visible,
        aligned.sigma,
        times,
        time_unit,
        aligned.aspect,
        aligned.correlation,
    )
    columns, applied_cutoff = measure_kinematics(
        measured,
        calibrated_plane,
        cutoff=options.cutoff,
        distances=distances,
        angles=angles,
        frequencies=options.frequency,
    )
    unfiltered = aligned.visible.sum() - sum(columns[f"{name}_filtered"].sum() for name in names)
    if (options.cutoff or applied_cutoff) and unfiltered:
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive visible frames",
            unfiltered,
            aligned.visible.sum(),
            MIN_SEGMENT_FRAMES,
        )
    if out.suffix.lower() in TABLE_SUFFIXES:
        metadata = {
            "made_by": "omni",
            "origin": "given"
            if options.axis or options.plane
            else "bottom-left corner of the frame",
            "axes": "x as given, y to its left" if options.axis else "x to the right, y up",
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
        drawn = draw_measurements(iter(source), tracks, names, columns, distances, angles)
        write_preview(out, drawn, timeline.playback_fps, timeline.numbers)
    return columns


def _read_named_points(
    queries: Path | str | np.ndarray, names: Sequence[str], source: VideoSource
) -> tuple[np.ndarray, list[str]]:
    """Return (N, 3) valid queries and their names: those given, those in the file, or defaults."""
    region = source.region(min(source.size))
    points, file_names = (
        read_valid_queries(queries, source.timeline, region)
        if isinstance(queries, Path | str)
        else (check_queries(queries, len(source), region), None)
    )
    if not len(points):
        raise OmniError("there are no points to measure: pass at least one with --points")
    names = list(
        names or (name or f"point{k}" for k, name in enumerate(file_names or [""] * len(points)))
    )
    if len(names) != len(points):
        raise OmniError(
            f"--names has {len(names)} names for {len(points)} points: give one name per point"
        )
    return points, names
