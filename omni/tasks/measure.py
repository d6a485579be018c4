"""The `omni measure` task for points: positions, speeds, distances, angles and frequencies."""

import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.core.tracks import check_queries
from omni.editing.transforms import Transforms
from omni.errors import OmniError, reject_options
from omni.io.images.numbering import format_frame_path
from omni.io.tables import TABLE_SUFFIXES, write_table
from omni.io.tracks.queries import read_queries
from omni.io.video.previews import check_preview_path, write_preview
from omni.measurement.filtering import MIN_SEGMENT_FRAMES, check_cutoff
from omni.measurement.kinematics import NamedTracks, check_names, measure_kinematics
from omni.measurement.plane import Plane
from omni.pipeline.clicks import resolve_masks
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run, open_run
from omni.pipeline.queries import object_queries, parse_points
from omni.pipeline.run import Run
from omni.viz.measurements import draw_measurements, plot_measurements

__all__ = ["Calibration", "measure_points"]

log = logging.getLogger(__name__)

PLOT_SUFFIXES = (".png", ".svg", ".pdf")

_NUMBER = r"(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d\d?)?"
_CALIBRATION_PATTERN = re.compile(rf"([^=]+)(?:=({_NUMBER}(?:x{_NUMBER})*)\s*([^\d\s.,=]+))?")


@dataclass(frozen=True)
class Calibration:
    """Reference points and known lengths from `--scale`, `--plane` or `--axis`.

    Attributes:
        points: (N, 3) points (t, y, x).
        lengths: Known physical lengths.
        unit: Unit of `lengths`.
    """

    points: np.ndarray
    lengths: tuple[float, ...]
    unit: str

    @classmethod
    def parse(
        cls, option: str, text: str, count: int, lengths: int, example: str
    ) -> "Calibration | None":
        """Parse text such as `0,100,50:0,100,450=42mm`; return None if it is empty.

        Raises:
            OmniError: The text does not consist of `count` points and `lengths` lengths.
        """
        if not text:
            return None
        invalid = OmniError(f"invalid {option} {text!r:.80}: use the format {example}")
        match = _CALIBRATION_PATTERN.fullmatch(str(text))
        if match is None:
            raise invalid
        points, values = parse_points(match[1].split(":")), match[2].split("x") if match[2] else []
        if len(points) != count or len(values) != lengths:
            raise invalid
        return cls(points, tuple(map(float, values)), match[3] or "")

    def stabilized_xy(self, transforms: Transforms) -> np.ndarray:
        """Return the positions (n, 2) of the points in the stabilized frame.

        Raises:
            OmniError: The frame of a point does not exist.
        """
        last = len(transforms.matrices) - 1
        for t in self.points[:, 0]:
            if not 0 <= t <= last:
                raise OmniError(
                    f"invalid frame {t:g} in --scale, --plane or --axis: use 0 to {last}"
                )
        return transforms.apply(self.points[:, :0:-1].astype(np.float64), self.points[:, 0])


def measure_points(
    run: Path | str,
    out: Path | str,
    queries: Path | str | np.ndarray,
    names: Sequence[str] = (),
    distances: Sequence[str] = (),
    angles: Sequence[str] = (),
    frequencies: Sequence[str] = (),
    scale: str = "",
    plane: str = "",
    axis: str = "",
    still: str = "",
    fps: float | None = None,
    cutoff: float | None = None,
    video: Path | str | None = None,
    device: str | None = None,
) -> None:
    """Track points and write their kinematics with standard errors.

    Args:
        run: Run folder, or a video whose run is opened or created.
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

    Raises:
        OmniError: An option is invalid, a point is never visible, the video has fewer than three
            frames, or a file cannot be read or written.
    """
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
    length = Calibration.parse("--scale", scale, 2, 1, "0,100,50:0,100,450=42mm")
    rectangle = Calibration.parse(
        "--plane", plane, 4, 2, "0,10,10:0,10,90:0,60,95:0,60,5=210x297mm"
    )
    direction = Calibration.parse("--axis", axis, 2, 0, "0,100,50:0,100,450")
    if length and rectangle:
        raise OmniError("--scale and --plane both define the unit of length: use only one")
    folder, source = locate_run(run, video)
    if len(source) < 3:
        raise OmniError(
            f"{source.path} has {len(source)} frames: measuring motion needs at least 3"
        )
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
    groups = [text.split(",") for text in distances], [text.split(",") for text in angles]
    # Validate the names, cutoff and calibration before the slow tracking.
    check_names(names, *groups, frequencies)
    timeline = source.timeline if fps is None else source.timeline.with_rate(fps)
    has_rate = bool(np.isfinite(timeline.seconds).all())
    # Frame numbers, unlike indices, account for files that are missing from a sequence.
    times, time_unit = (timeline.seconds, "s") if has_rate else (timeline.numbers, "frame")
    check_cutoff(cutoff, times, time_unit)
    _build_plane(source.size, Transforms.identity(len(source)), length, rectangle, direction)
    masks = None
    if re.fullmatch(r"[-\d.]+(,[-\d.]+)+", still):
        masks = resolve_masks(None, [still], source, folder, device)
    elif still not in ("", "camera"):
        masks = resolve_masks(still, (), source, folder)
    opened = open_run(run, source, device=device)
    tracks, transforms = opened.tracks(points), _estimate_reference_motion(opened, still, masks)
    calibrated_plane = _build_plane(source.size, transforms, length, rectangle, direction)
    stabilized = transforms.apply_to_tracks(tracks)
    ellipse_shape = stabilized.aspect, stabilized.correlation
    measured = NamedTracks(
        names,
        stabilized.tracks,
        stabilized.visible,
        stabilized.sigma,
        times,
        time_unit,
        *ellipse_shape,
    )
    columns, applied_cutoff = measure_kinematics(
        measured, calibrated_plane, cutoff, *groups, frequencies
    )
    unfiltered = stabilized.visible.sum() - sum(columns[f"{name}_filtered"].sum() for name in names)
    if (cutoff or applied_cutoff) and unfiltered:
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive visible frames",
            unfiltered,
            stabilized.visible.sum(),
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
            "still": str(still or "nothing"),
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


def _build_plane(
    size: tuple[int, int],
    transforms: Transforms,
    length: Calibration | None,
    rectangle: Calibration | None,
    direction: Calibration | None,
) -> Plane:
    """Build the measurement plane from the scale, rectangle and axis calibrations."""
    plane = Plane.from_image_size(size)
    if length:
        plane = plane.with_scale(length.stabilized_xy(transforms), length.lengths[0], length.unit)
    if rectangle:
        width, height = rectangle.lengths
        plane = Plane.from_rectangle(
            rectangle.stabilized_xy(transforms), (width, height), rectangle.unit
        )
    return plane.with_axis(*direction.stabilized_xy(transforms)) if direction else plane


def _estimate_reference_motion(
    run: Run, still: str, masks: dict[int, np.ndarray] | None
) -> Transforms:
    """Estimate the transforms that remove the camera or object motion selected by `--still`."""
    if not still:
        return Transforms.identity(run.store.num_frames)
    if masks is None:
        return run.transforms()
    points = object_queries(run, masks, None)
    return run.transforms(int(points[0, 0]), "similarity", points)
