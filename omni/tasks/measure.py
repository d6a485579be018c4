"""Commands that measure: lengths, speeds and angles of points, and the strain of a surface."""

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
from omni.io.masks import load_masks
from omni.io.tables import TABLE_SUFFIXES, write_table
from omni.io.tracks.queries import read_queries
from omni.io.video.previews import check_preview_path, write_preview
from omni.measurement.filtering import MIN_SEGMENT_FRAMES, check_cutoff
from omni.measurement.kinematics import NamedTracks, check_names, measure_kinematics
from omni.measurement.plane import Plane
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
    """Points of the video, and what is known of the distances between them.

    Attributes:
        points: (n, 3) t, y, x.
        lengths: in `unit`.
    """

    points: np.ndarray
    lengths: tuple[float, ...]
    unit: str

    @classmethod
    def parse(cls, text: str, count: int, lengths: int, example: str) -> "Calibration | None":
        """Parse text such as `0,100,50:0,100,450=42mm`; return None if it is empty.

        Raises:
            OmniError: the text does not consist of `count` points and `lengths` lengths.
        """
        if not text:
            return None
        invalid = OmniError(f"{text!r:.80} cannot be understood: write it as {example}")
        found = _CALIBRATION_PATTERN.fullmatch(str(text))
        if found is None:
            raise invalid
        points, given = parse_points(found[1].split(":")), found[2].split("x") if found[2] else []
        if len(points) != count or len(given) != lengths:
            raise invalid
        return cls(points, tuple(map(float, given)), found[3] or "")

    def stabilized_xy(self, still: Transforms) -> np.ndarray:
        """Return the positions (n, 2) of the points in the stabilized frame.

        Raises:
            OmniError: the frame of a point does not exist.
        """
        last = len(still.matrices) - 1
        for t in self.points[:, 0]:
            if not 0 <= t <= last:
                raise OmniError(
                    f"invalid frame {t:g} in --scale, --plane or --axis: use 0 to {last}"
                )
        return still.apply(self.points[:, :0:-1].astype(np.float64), self.points[:, 0])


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
    """Write positions, speeds, distances and angles of points, with standard errors.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: `.csv` or `.parquet`; a plot `.png`, `.svg` or `.pdf`; or a video with the numbers, as
            `omni.io.video.previews.write_preview` takes it.
        queries: the points.
        names: of them; default those of the file, or numbered ones.
        distances: `hip,knee`, between two of the names.
        angles: `hip,knee,ankle`, at the second of three.
        frequencies: names of points that swing.
        scale: `T,Y,X:T,Y,X=42mm`, the distance between two points.
        plane: `T,Y,X:T,Y,X:T,Y,X:T,Y,X=210x297mm`, the corners of a rectangle, around it from the
            upper left one, and its sides.
        axis: `T,Y,X:T,Y,X`, the origin, and a point to which x leads.
        still: `camera`, or masks of a thing, whose motion is taken out.
        fps: at which the camera recorded, where the file says another rate.
        cutoff: of the low-pass filter, see `omni.measurement.kinematics.measure_kinematics`.
        video: what the run was made from, where that has been moved.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: a text that means nothing, a point that is hidden throughout, a scale without
            length, a single frame; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, queries, None if still == "camera" else still, video)
    out = Path(out)
    is_file = (
        out.suffix.lower() in (*TABLE_SUFFIXES, *PLOT_SUFFIXES) and format_frame_path(out, 0) == out
    )
    if not is_file:
        check_preview_path(out)
    if out.suffix.lower() not in TABLE_SUFFIXES:
        reject_options(
            "only .csv and .parquet outputs hold frequencies", frequency=list(frequencies)
        )
    if fps is not None and not 0 < fps < np.inf:
        raise OmniError(f"invalid --fps {fps:g}: use a positive number")
    length = Calibration.parse(scale, 2, 1, "0,100,50:0,100,450=42mm")
    rectangle = Calibration.parse(plane, 4, 2, "0,10,10:0,10,90:0,60,95:0,60,5=210x297mm")
    direction = Calibration.parse(axis, 2, 0, "0,100,50:0,100,450")
    if length and rectangle:
        raise OmniError("--scale and --plane both say how long things are: give one of them")
    folder, source = locate_run(run, video)
    if len(source) < 3:
        raise OmniError(f"{source.path} has {len(source)} frames: nothing moves in less than 3")
    masks = load_masks(still, source) if still not in ("", "camera") else None
    points, given = read_queries(queries) if isinstance(queries, Path | str) else (queries, None)
    points = check_queries(points, len(source), source.region(min(source.size)))
    if not len(points):
        raise OmniError("there are no points to measure: give at least one")
    names = list(names or given or (f"point{k}" for k in range(len(points))))
    if len(names) != len(points):
        raise OmniError(f"there are {len(names)} names for {len(points)} points")
    asked = [text.split(",") for text in distances], [text.split(",") for text in angles]
    # What cannot be meant is refused before the long work.
    check_names(names, *asked, frequencies)
    timeline = source.timeline if fps is None else source.timeline.with_rate(fps)
    has_rate = bool(np.isfinite(timeline.seconds).all())
    # Frame numbers, unlike indices, account for files that are missing from a sequence.
    times, moment = (timeline.seconds, "s") if has_rate else (timeline.numbers, "frame")
    check_cutoff(cutoff, times, moment)
    _build_plane(source.size, Transforms.identity(len(source)), length, rectangle, direction)
    opened = open_run(run, source, device=device)
    tracks, hold = opened.tracks(points), _estimate_reference_motion(opened, still, masks)
    ground = _build_plane(source.size, hold, length, rectangle, direction)
    held = hold.apply_to_tracks(tracks)
    shape = held.aspect, held.correlation
    measured = NamedTracks(names, held.tracks, held.visible, held.sigma, times, moment, *shape)
    columns, used = measure_kinematics(measured, ground, cutoff, *asked, frequencies)
    unfiltered = held.visible.sum() - sum(columns[f"{name}_filtered"].sum() for name in names)
    if (cutoff or used) and unfiltered:
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive visible frames",
            unfiltered,
            held.visible.sum(),
            MIN_SEGMENT_FRAMES,
        )
    if out.suffix.lower() in TABLE_SUFFIXES:
        facts = {
            "made_by": "omni",
            "origin": "given" if axis or plane else "lower left corner of the picture",
            "axes": "x as given, y to its left" if axis else "x to the right, y up",
            "filter": "Butterworth, order 2, forward and backward" if used else "none",
            "cutoff": float(f"{used:.6g}"),
            "cutoff_unit": "Hz" if has_rate else "cycles per frame",
            "still": str(still or "nothing"),
            "se": "standard error; cells are empty where a point, or the frame beside, is hidden",
        }
        clock = {"frame": timeline.numbers, "seconds": timeline.seconds}
        write_table(out, clock | columns, facts)
    elif is_file:
        plot_measurements(out, columns, times, moment)
    else:
        drawn = draw_measurements(iter(source), tracks, names, columns, *asked)
        write_preview(out, drawn, timeline.playback_fps, timeline.numbers)


def _build_plane(
    size: tuple[int, int],
    still: Transforms,
    length: Calibration | None,
    rectangle: Calibration | None,
    direction: Calibration | None,
) -> Plane:
    """The plane that is measured, by what is known of it."""
    ground = Plane.from_image_size(size)
    if length:
        ground = ground.with_scale(length.stabilized_xy(still), length.lengths[0], length.unit)
    if rectangle:
        width, height = rectangle.lengths
        ground = Plane.from_rectangle(
            rectangle.stabilized_xy(still), (width, height), rectangle.unit
        )
    return ground.with_axis(*direction.stabilized_xy(still)) if direction else ground


def _estimate_reference_motion(
    run: Run, still: str, masks: dict[int, np.ndarray] | None
) -> Transforms:
    """The transforms by which what `--still` names does not move."""
    if not still:
        return Transforms.identity(run.store.num_frames)
    if masks is None:
        return run.transforms()
    points = object_queries(run, masks, None)
    return run.transforms(int(points[0, 0]), "similarity", points)
