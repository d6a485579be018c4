"""The `omni measure` task for points: positions, speeds, distances, angles and frequencies."""

import logging
import re
import shlex
import textwrap
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from omni.apps.measure.centers import track_centers
from omni.apps.measure.drawing import draw_measurements
from omni.apps.measure.dropped_frames import warn_about_dropped_frames
from omni.apps.measure.filtering import MIN_SEGMENT_FRAMES, check_cutoff, check_max_gap, fill_gaps
from omni.apps.measure.kinematics import (
    NamedTracks,
    check_names,
    measure_kinematics,
    name_rate_unit,
)
from omni.apps.measure.options import CenterOptions, KinematicsOptions
from omni.apps.measure.plane import calibrate
from omni.apps.measure.plotting import Columns, list_curves, plot_measurements
from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.camera.shots import estimate_alignment
from omni.apps.shared.masks.annotations import select_target
from omni.apps.shared.tables import TABLE_SUFFIXES, list_table_files, write_table
from omni.errors import OmniError, reject_options
from omni.geometry.queries import check_queries
from omni.geometry.timeline import Timeline
from omni.io.images.numbering import format_frame_path
from omni.io.tracks.api import Tracks
from omni.io.tracks.gaps import MIN_CONFIDENCE, check_thresholds, describe_gaps, find_believed
from omni.io.tracks.queries import read_valid_queries
from omni.io.video.previews import check_preview_path, write_preview
from omni.io.video.source import VideoSource
from omni.pipeline import (
    explain_unfinished,
    is_preprocessed,
    locate_run,
    object_queries,
    open_run,
    protect_inputs,
)
from omni.tracking import KnownTracks, NamedQueries

__all__ = ["measure_points"]

log = logging.getLogger(__name__)

PLOT_SUFFIXES = (".png", ".svg", ".pdf")
"""Suffixes of the outputs that hold a plot."""

_CUTOFF_UNITS = {"s": "Hz", "frame": "cycles per frame"}
"""Unit of a cutoff, by the unit of time."""


def measure_points(
    run: Path,
    out: Path,
    queries: Path | np.ndarray | None,
    centers: CenterOptions,
    options: KinematicsOptions,
    video: Path | None,
    device: str | None,
) -> dict[str, np.ndarray]:
    """Track points, write their kinematics, and return the (T,) columns; see `measure`."""
    still = options.still
    still_path = None if still == "camera" else still
    for file in list_table_files(out):
        protect_inputs(file, run, queries, centers.masks, still_path, video)
    suffix = out.suffix.lower()
    is_sequence = suffix == ".png" and format_frame_path(out, 0) != out
    is_plot = suffix in PLOT_SUFFIXES and not is_sequence
    if suffix not in TABLE_SUFFIXES:
        if not is_plot:
            check_preview_path(out)
        reason = "only .csv and .parquet outputs hold frequencies"
        reject_options(reason, frequency=options.frequency)
    fps = options.fps
    if fps is not None and not 0 < fps < np.inf:
        raise OmniError(f"invalid --fps {fps:g}: use a positive number")
    check_thresholds(options.min_confidence, options.max_sigma)
    max_gap = options.fill_gaps or 0
    check_max_gap(max_gap)
    folder, source = locate_run(run, video)
    if len(source) < 3:
        raise OmniError(
            f"{source.path} has {len(source)} frames: measuring motion needs at least 3"
        )
    timeline = source.timeline if fps is None else source.timeline.with_rate(fps)
    with explain_unfinished(folder):
        table = _read_points(queries, source, timeline)
    points = table.points
    point_names = _name_points(table, folder, source)
    distances = [text.split(",") for text in options.distance]
    angles = [text.split(",") for text in options.angle]
    # Validate the names, cutoff and calibration before the slow tracking.

    def name_all(labels: Sequence[int]) -> list[str]:
        defaults = [*point_names, *(f"object{k}" for k in labels)]
        names = list(options.names or defaults)
        if len(names) != len(defaults):
            raise OmniError(
                f"--names has {len(names)} names for {len(defaults)} points: give one name for "
                "each point, and then one for each object"
            )
        check_names(names, distances, angles, options.frequency)
        return names

    if (labels := centers.list_labels()) is not None:
        name_all(labels)
    has_rate = bool(np.isfinite(timeline.seconds).all())
    # Frame numbers, unlike indices, account for files that are missing from a sequence.
    times = timeline.seconds if has_rate else timeline.numbers
    time_unit = "s" if has_rate else "frame"
    check_cutoff(options.cutoff, times, time_unit)
    alignment = Alignment(np.tile(np.eye(3), (len(source), 1, 1)), np.zeros(len(source), int))
    calibrate(source.size, alignment, options.scale, options.plane, options.axis)

    masks = None
    if re.fullmatch(r"[-\d.]+(,[-\d.]+)+", still):
        masks = select_target(run, folder, source, None, [still], None, device)
    elif still not in ("", "camera"):
        masks = select_target(run, folder, source, still, (), None, device)
    by_label = track_centers(run, folder, source, centers, device)
    names = name_all(list(by_label))
    opened = open_run(run, source, device=device).freeze_edits(table, warn=True)
    if (is_rejected := opened.corrections.is_rejected(points)).any():
        raise OmniError(
            f"the track of {names[is_rejected.argmax()]} was rejected: leave that point out, "
            "measure one beside it, or undo the changes back to that rejection"
        )
    # `Run.tracks` would add a warning of its own about some of the gaps that are named below.
    point_tracks = [opened.predictor.tracks(points)] if len(points) else []
    predicted = Tracks.concatenate([*point_tracks, *by_label.values()])
    tracks = _keep_believed(predicted, names, options)
    if masks is not None:
        target = opened.tracks(object_queries(opened, masks, None))
        alignment = estimate_alignment(opened, int(target.query_points[0, 0]), "similarity", target)
    elif still == "camera":
        alignment = estimate_alignment(opened)
    calibrated_plane = calibrate(source.size, alignment, options.scale, options.plane, options.axis)
    aligned = alignment.apply_to_tracks(tracks)
    ellipses = aligned.aspect, aligned.correlation
    measured = NamedTracks(
        names, aligned.tracks, aligned.visible, aligned.sigma, times, time_unit, *ellipses
    )
    columns, _ = measure_kinematics(
        measured,
        calibrated_plane,
        cutoff=options.cutoff,
        distances=distances,
        angles=angles,
        frequencies=options.frequency,
        max_gap=max_gap,
    )
    for k, name in enumerate(names):
        columns[f"{name}_confidence"] = predicted.confidence[k]
        columns[f"{name}_sigma_px"] = predicted.sigma[k]
    cutoffs = {name: columns[f"{name}_cutoff_{name_rate_unit(time_unit)}"][0] for name in names}
    curves = list_curves(names, distances, angles, calibrated_plane.unit, time_unit)
    if suffix in TABLE_SUFFIXES:
        time_columns = {"frame": timeline.numbers, "seconds": timeline.seconds}
        write_table(out, time_columns | columns, _build_metadata(options, cutoffs, time_unit))
    elif is_plot:
        plot_measurements(out, columns, curves, times, time_unit)
    else:
        xy = np.where(tracks.visible[..., None], tracks.tracks, np.nan)
        shown = replace(tracks, tracks=fill_gaps(xy, tracks.covariance, times, max_gap)[0])
        drawn = draw_measurements(iter(source), shown, names, columns, curves)
        write_preview(out, drawn, timeline.playback_fps, timeline.numbers)
    warn_about_dropped_frames(opened.store.frames, times, tracks, opened.store.load_or_compute)
    if options.cutoff is None:
        unit = _CUTOFF_UNITS[time_unit]
        texts = [f"{name} {f'{c:.3g} {unit}' if c else 'none'}" for name, c in cutoffs.items()]
        log.info("cutoff of the filter: %s", textwrap.shorten(", ".join(texts), 400))
    _warn_about_unfiltered(columns, cutoffs, tracks.visible, options.cutoff)
    _warn_about_gaps(predicted, tracks.visible, names, columns, folder)
    return columns


def _read_points(
    queries: Path | str | np.ndarray | None, source: VideoSource, timeline: Timeline
) -> NamedQueries:
    """Return valid queries, with the names that their file gives them."""
    if queries is None:
        return NamedQueries.of()
    region = source.region(min(source.size))
    if isinstance(queries, Path | str):
        points, names = read_valid_queries(queries, timeline, region, source)
    else:
        points, names = check_queries(queries, len(source), region), None
    if not len(points):
        raise OmniError("there are no points to measure: pass at least one with --points")
    return NamedQueries.of(points, names)


def _name_points(table: NamedQueries, folder: Path, source: VideoSource) -> list[str]:
    """Return each point's own name, or else that of its track in the run, or else a default."""
    known = [""] * len(table.names)
    if not all(table.names) and is_preprocessed(folder, source):
        known = KnownTracks(folder).list_names(table.points.tolist())
    uses = Counter(own or name for own, name in zip(table.names, known, strict=True))
    return [
        own or (name if name and uses[name] == 1 else f"point{k}")
        for k, (own, name) in enumerate(zip(table.names, known, strict=True))
    ]


def _keep_believed(tracks: Tracks, names: Sequence[str], options: KinematicsOptions) -> Tracks:
    """Return tracks that are `visible` only where they pass the thresholds.

    Raises:
        OmniError: The thresholds leave nothing of a track.
    """
    believed = find_believed(tracks, options.min_confidence, options.max_sigma)
    if (is_emptied := tracks.visible.any(1) & ~believed.any(1)).any():
        k = int(is_emptied.argmax())
        visible = tracks.visible[k]
        raise OmniError(
            f"no position of {names[k]} is believed: its confidence is at most "
            f"{tracks.confidence[k, visible].max():.2g}, and its sigma at least "
            f"{tracks.sigma[k, visible].min():.2g} px. Lower --min-confidence or raise --max-sigma"
        )
    return replace(tracks, visible=believed)


def _build_metadata(
    options: KinematicsOptions, cutoffs: dict[str, float], time_unit: str
) -> dict[str, Any]:
    """Describe how a table was measured, given the applied cutoff of each point."""
    rounded = {name: float(f"{cutoff:.6g}") for name, cutoff in cutoffs.items()}
    applied = set(rounded.values()) - {0.0}
    confidence = options.min_confidence
    return {
        "made_by": "omni",
        "origin": "given" if options.axis or options.plane else "bottom-left corner of the frame",
        "axes": "x as given, y to its left" if options.axis else "x to the right, y up",
        "filter": "Butterworth, order 2, forward and backward" if applied else "none",
        "cutoff": max(applied, default=0.0) if len(applied) < 2 else None,
        "cutoffs": rounded,
        "cutoff_unit": _CUTOFF_UNITS[time_unit],
        "still": options.still or "nothing",
        "min_confidence": MIN_CONFIDENCE if confidence is None else confidence,
        "max_sigma": options.max_sigma,
        "fill_gaps": options.fill_gaps or 0,
        "se": "standard error; cells are empty where a position that they need is not believed",
    }


def _warn_about_unfiltered(
    columns: Columns, cutoffs: dict[str, float], believed: np.ndarray, requested: float | None
) -> None:
    """Warn of the believed positions (N, T) that a filter skips."""
    has_filter = np.array([bool(requested or cutoff) for cutoff in cutoffs.values()])
    filtered = np.array([columns[f"{name}_filtered"] for name in cutoffs], bool)
    if skipped := (believed & ~filtered)[has_filter].sum():
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive frames",
            skipped,
            believed.sum(),
            MIN_SEGMENT_FRAMES,
        )


def _warn_about_gaps(
    predicted: Tracks, believed: np.ndarray, names: Sequence[str], columns: Columns, folder: Path
) -> None:
    """Name the points and frames that are not `believed` (N, T)."""
    if believed.all():
        return
    interpolated = np.array([columns[f"{name}_interpolated"] for name in names], bool)
    gaps = {"empty": ~believed & ~interpolated, "interpolated": interpolated}
    log.warning(
        "omni does not believe every position of %d of %d points:%s",
        (~believed).any(1).sum(),
        len(names),
        describe_gaps(predicted, names, gaps, predicted.timeline, shlex.quote(str(folder))),
    )
