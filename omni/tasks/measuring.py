"""Commands that measure: lengths, speeds and angles of points, and the strain of a surface."""

import io
import json
import logging
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import cv2
import numpy as np

from omni.core.tracks import check_queries
from omni.editing.stabilization import Transforms
from omni.errors import OmniError, reject_options
from omni.geometry.coords import pixel_centers
from omni.io.exr_maps import check_pattern, write_maps
from omni.io.masks import load_masks
from omni.io.tables import TABLES, write_table
from omni.io.tracks.queries import read_queries
from omni.io.video.numbering import numbered_name
from omni.io.video.previews import check_pictures, write_pictures
from omni.measurement.correlation import Correlation
from omni.measurement.deformation import Tensor, slopes, strain, window_radius
from omni.measurement.filtering import MIN_SEGMENT_FRAMES, check_cutoff
from omni.measurement.kinematics import Points, check_names, measure
from omni.measurement.plane import Plane
from omni.pipeline.opening import footage_of, open_run
from omni.pipeline.queries import object_queries, parse_points
from omni.pipeline.run import Run, protect_inputs
from omni.runtime.files import write_atomic
from omni.runtime.progress import progress_bar, watched
from omni.runtime.threads import map_in_order
from omni.viz.measurements import draw_measures, draw_values, plot

__all__ = ["measure_points", "measure_strain", "strain_maps"]

log = logging.getLogger(__name__)

PLOTS = (".png", ".svg", ".pdf")

SIDE = 33
"""Of the square parts of the picture that are looked for, pixels."""

ALIKE = 0.8
"""Least correlation of a part with the place where it is found."""

_NUMBER = r"(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d\d?)?"
_KNOWN = re.compile(rf"([^=]+)(?:=({_NUMBER}(?:x{_NUMBER})*)\s*([^\d\s.,=]+))?")


@dataclass(frozen=True)
class Known:
    """Points of the video, and what is known of the distances between them.

    Attributes:
        points: (n, 3) t, y, x.
        lengths: in `unit`.
    """

    points: np.ndarray
    lengths: tuple[float, ...]
    unit: str

    @classmethod
    def of(cls, text: str, count: int, lengths: int, example: str) -> "Known | None":
        """Parse text such as `0,100,50:0,100,450=42mm`; return None if it is empty.

        Raises:
            OmniError: the text does not consist of `count` points and `lengths` lengths.
        """
        if not text:
            return None
        invalid = OmniError(f"{text!r:.80} cannot be understood: write it as {example}")
        found = _KNOWN.fullmatch(str(text))
        if found is None:
            raise invalid
        points, given = parse_points(found[1].split(":")), found[2].split("x") if found[2] else []
        if len(points) != count or len(given) != lengths:
            raise invalid
        return cls(points, tuple(map(float, given)), found[3] or "")

    def held(self, still: Transforms) -> np.ndarray:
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
            `omni.io.video.previews.write_pictures` takes it.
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
        cutoff: of the low-pass filter, see `omni.measurement.kinematics.measure`.
        video: what the run was made from, where that has been moved.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: a text that means nothing, a point that is hidden throughout, a scale without
            length, a single frame; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, queries, None if still == "camera" else still, video)
    out = Path(out)
    is_file = out.suffix.lower() in (*TABLES, *PLOTS) and numbered_name(out, 0) == out
    if not is_file:
        check_pictures(out)
    if out.suffix.lower() not in TABLES:
        reject_options(
            "only .csv and .parquet outputs hold frequencies", frequency=list(frequencies)
        )
    if fps is not None and not 0 < fps < np.inf:
        raise OmniError(f"invalid --fps {fps:g}: use a positive number")
    length = Known.of(scale, 2, 1, "0,100,50:0,100,450=42mm")
    rectangle = Known.of(plane, 4, 2, "0,10,10:0,10,90:0,60,95:0,60,5=210x297mm")
    direction = Known.of(axis, 2, 0, "0,100,50:0,100,450")
    if length and rectangle:
        raise OmniError("--scale and --plane both say how long things are: give one of them")
    folder, source = footage_of(run, video)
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
    _ground(source.size, Transforms.none(len(source)), length, rectangle, direction)
    opened = open_run(run, source, device=device)
    tracks, hold = opened.tracks(points), _still(opened, still, masks)
    ground = _ground(source.size, hold, length, rectangle, direction)
    held = hold.held(tracks)
    shape = held.aspect, held.correlation
    measured = Points(names, held.tracks, held.visible, held.sigma, times, moment, *shape)
    columns, used = measure(measured, ground, cutoff, *asked, frequencies)
    unfiltered = held.visible.sum() - sum(columns[f"{name}_filtered"].sum() for name in names)
    if (cutoff or used) and unfiltered:
        log.warning(
            "%d of %d positions were not filtered: the filter needs %d consecutive visible frames",
            unfiltered,
            held.visible.sum(),
            MIN_SEGMENT_FRAMES,
        )
    if out.suffix.lower() in TABLES:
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
        plot(out, columns, times, moment)
    else:
        drawn = draw_measures(iter(source), tracks, names, columns, *asked)
        write_pictures(out, drawn, timeline.played, timeline.numbers)


def _ground(
    size: tuple[int, int],
    still: Transforms,
    length: Known | None,
    rectangle: Known | None,
    direction: Known | None,
) -> Plane:
    """The plane that is measured, by what is known of it."""
    ground = Plane.of_picture(size)
    if length:
        ground = ground.scaled(length.held(still), length.lengths[0], length.unit)
    if rectangle:
        width, height = rectangle.lengths
        ground = Plane.of_rectangle(rectangle.held(still), (width, height), rectangle.unit)
    return ground.turned(*direction.held(still)) if direction else ground


def measure_strain(
    run: Path | str,
    out: Path | str,
    region: tuple[int, int, int, int] | None = None,
    reference: int | None = None,
    step: int = 8,
    window: int = 40,
    tensor: Tensor = "green-lagrange",
    video: Path | str | None = None,
    device: str | None = None,
) -> None:
    """Write displacement and strain of a surface in every frame.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: `.npz`, `.csv`, `.parquet`, `NAME.####.exr` for a map of each frame; or pictures of the
            largest principal strain, as `omni.io.video.previews.write_pictures` takes them.
        region: left, top, width and height of what is measured, pixels; default all.
        reference: number of the frame, as the footage counts, without strain; default the first.
        step: between the points that are measured, pixels.
        window: side of the square over which strain is averaged, pixels.
        tensor: Green and Lagrange's, or that of small deformations.
        video: what the run was made from, where that has been moved.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such frame or region, a single frame; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, video)
    out, suffix = Path(out), Path(out).suffix.lower()
    if tensor not in get_args(Tensor):
        raise OmniError(f"invalid --tensor {tensor}: use green-lagrange or small")
    for option, value in (("step", step), ("window", window)):
        if not isinstance(value, int | np.integer) or value < 1:
            raise OmniError(f"invalid --{option} {value}: use a positive whole number of pixels")
    if region is not None and np.shape(region) != (4,):
        raise OmniError(f"invalid region {region}: use (x, y, width, height) in pixels")
    if suffix == ".exr":
        check_pattern(out)
    elif suffix not in (*TABLES, ".npz"):
        check_pictures(out)
    folder, source = footage_of(run, video)
    first = 0 if reference is None else source.timeline.index(reference)
    points = _grid(region, source.size, step)
    if len(source) < 2:
        raise OmniError(f"{source.path} has one frame: nothing is strained in it")
    opened = open_run(run, source, device=device)
    with progress_bar("strain", len(source), unit="frames") as bar:
        found = list(watched(strain_maps(opened, points, first, window, tensor), bar.update))
    maps = {name: np.stack([one[name] for one in found]) for name in found[0]}
    numbers = source.timeline.numbers
    facts = {
        "made_by": "omni",
        "reference": float(numbers[first]),
        "step_px": int(step),
        "window_px": (2 * window_radius(window, step) + 1) * int(step),
        "tensor": tensor,
        "axes": "x to the right, y up; positions from the upper left corner",
    }
    if suffix == ".npz":
        buffer = io.BytesIO()
        arrays: dict[str, Any] = {"points": points, "frames": numbers, "facts": json.dumps(facts)}
        np.savez_compressed(buffer, **(arrays | maps))
        write_atomic(out, buffer.getvalue())
    elif suffix in TABLES:
        write_table(out, _rows(points, numbers, maps), facts)
    elif suffix == ".exr":
        write_maps(out, numbers, _spread(points, maps, source.size))
    else:
        shown = maps["largest"]
        limits = tuple(np.nanpercentile(shown, (1, 99))) if np.isfinite(shown).any() else (0, 1)
        moved = points + np.stack([maps["u"], -maps["v"]], -1)
        drawn = (
            draw_values(frame, places, values, step, limits, "largest strain")
            for frame, places, values in zip(source, moved, shown, strict=True)
        )
        write_pictures(out, drawn, source.timeline.played, numbers)


def strain_maps(
    run: Run, points: np.ndarray, reference: int, window: int, tensor: Tensor = "green-lagrange"
) -> Iterator[dict[str, np.ndarray]]:
    """Displacement and strain at the points of a grid, frame by frame.

    Args:
        run: with its video.
        points: (R, C, 2) pixel centres of the reference, evenly spaced.
        reference: frame without strain, counted from 0.
        window: side of the square over which strain is averaged, pixels.
        tensor: see `omni.measurement.deformation.strain`.

    Yields:
        (R, C) arrays, NaN where the surface is occluded or a subset leaves the image: `u` and `v`
        in pixels to the right and up, and the attributes of `omni.measurement.deformation.Strain`.
    """
    step, size = float(points[0, 1, 0] - points[0, 0, 0]), run.store.video_size
    where = np.zeros(size, bool)
    column, row = np.moveaxis(points.astype(int), -1, 0)
    where[row.min() : row.max() + 1, column.min() : column.max() + 1] = True
    warper = run.warper([reference])
    grey = [cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in run.legible_video]
    correlation = Correlation(grey[reference], points.reshape(-1, 2), SIDE)

    def one(t: int) -> dict[str, np.ndarray]:
        warp = warper.warp(reference, t, where)
        start, seen = warp.xy[row, column], warp.coverage[row, column] > 0.5
        gradient = slopes(start - points, seen, 2) / step + np.eye(2)
        gradient = np.where(np.isfinite(gradient), gradient, np.eye(2)).reshape(-1, 2, 2)
        places, alike = correlation.find(grey[t], start.reshape(-1, 2), gradient)
        known = seen & (alike.reshape(seen.shape) > ALIKE)
        moved = (places.reshape(points.shape) - points) * (1, -1)
        found = strain(moved, known, step, window, tensor)
        u, v = np.moveaxis(np.where(known[..., None], moved, np.nan), -1, 0)
        return {"u": u, "v": v, **vars(found)}

    return map_in_order(one, range(len(grey)))


def _grid(region: tuple[int, int, int, int] | None, size: tuple[int, int], step: int) -> np.ndarray:
    """Pixel centres (R, C, 2) all over a region, whose parts lie within the picture.

    Raises:
        OmniError: it does not lie in the picture, or is too small.
    """
    left, top, width, height = region or (0, 0, *size[::-1])
    inner = SIDE // 2
    low = max(left, inner), max(top, inner)
    high = min(left + width, size[1] - inner), min(top + height, size[0] - inner)
    x, y = (np.arange(a, b, step) + 0.5 for a, b in zip(low, high, strict=True))
    if left < 0 or top < 0 or left + width > size[1] or top + height > size[0]:
        raise OmniError(
            f"the region {left},{top},{width},{height} does not lie in the "
            f"picture of {size[1]} x {size[0]}: give X,Y,WIDTH,HEIGHT within it"
        )
    if min(len(x), len(y)) < 3:
        raise OmniError(
            f"the region holds {len(x)} x {len(y)} points: enlarge it, or take a smaller --step"
        )
    return np.stack(np.meshgrid(x, y), -1)


def _rows(
    points: np.ndarray, numbers: np.ndarray, maps: dict[str, np.ndarray]
) -> dict[str, np.ndarray]:
    """A long table with a row for each point and frame."""
    count = points[..., 0].size
    x, y = (np.tile(points[..., axis].ravel(), len(numbers)) for axis in range(2))
    units = {"u": "u_px", "v": "v_px", "direction": "direction_deg"}
    values = {units.get(name, f"strain_{name}"): each.ravel() for name, each in maps.items()}
    return {"frame": np.repeat(numbers, count), "x_px": x, "y_px": y, **values}


def _spread(
    points: np.ndarray, maps: dict[str, np.ndarray], size: tuple[int, int]
) -> Iterator[dict[str, np.ndarray]]:
    """Maps at every pixel of a picture, and A = 1 where they are known."""
    step, start = points[0, 1, 0] - points[0, 0, 0], points[0, 0]
    x, y = np.moveaxis((pixel_centers(size) - start) / step, -1, 0).astype(np.float32)
    for t in range(len(maps["u"])):
        frame = {name: values[t] for name, values in maps.items()}
        known = np.isfinite(frame["largest"]) & np.isfinite(frame["u"])
        frame["A"] = np.ones(known.shape)
        yield {
            name: cv2.remap(
                np.where(known, values, 0).astype(np.float32), x, y, cv2.INTER_LINEAR, borderValue=0
            )
            for name, values in frame.items()
        }


def _still(run: Run, still: str, masks: dict[int, np.ndarray] | None) -> Transforms:
    """The transforms by which what `--still` names does not move."""
    if not still:
        return Transforms.none(run.store.num_frames)
    if masks is None:
        return run.transforms()
    points = object_queries(run, masks, None)
    return run.transforms(int(points[0, 0]), "similarity", points)
