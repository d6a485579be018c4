"""Convert queries to omni's convention, and check queries, frames and times against a video.

Shapes: N queries, T times. Queries are (t, y, x) in frames and original pixels.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Literal

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.geometry.region import Region
from omni.runtime.arguments import validate_arguments

__all__ = [
    "QueryOrder",
    "check_frames",
    "check_queries",
    "check_times",
    "convert_queries",
    "parse_object",
    "parse_points",
]

QueryOrder = Literal["tyx", "txy"]
"""Convention of queries: omni's (t, y, x), or CoTracker's (t, x, y) with integer pixel centers."""


@validate_arguments
def convert_queries(query_points: np.ndarray, order: QueryOrder = "tyx") -> np.ndarray:
    """Convert (N, 3) or (1, N, 3) queries to (N, 3) float32 (t, y, x) in omni's pixel convention.

    Raises:
        OmniError: The queries have another shape, or a value is not finite.

    Examples:
        >>> convert_queries([[[2, 40, 30]]], "txy").tolist()
        [[2.0, 30.5, 40.5]]
    """
    points = np.array(query_points, np.float32, order="C")  # torch refuses reversed views
    if points.ndim == 3 and len(points) == 1:
        points = points[0]
    if points.ndim != 2 or points.shape[1] != 3 or not np.isfinite(points).all():
        raise OmniError(
            f"queries must be finite numbers (N, 3) or (1, N, 3) in the order {', '.join(order)}; "
            f"got shape {query_points.shape}"
        )
    return points[:, [0, 2, 1]] + np.array([0, 0.5, 0.5], np.float32) if order == "txy" else points


def check_queries(
    query_points: np.ndarray,
    num_frames: int,
    region: Region,
    describe: Callable[[int], str] = "query {}".format,
) -> np.ndarray:
    """Validate queries and return them as an (N, 3) float32 array.

    Args:
        query_points: (N, 3) or (1, N, 3) queries (t, y, x) in frames and original pixels.
        num_frames: Number of frames in the video.
        region: Processed region of the video.
        describe: Returns what an error calls the query of an index.

    Raises:
        OmniError: The shape is wrong, or a query is not finite or outside the video or region.
    """
    points = convert_queries(query_points)
    out_of_time = (points[:, 0] < 0) | (points[:, 0] > num_frames - 1)
    out_of_frame = ~inside(points[:, :0:-1], region.video)
    out_of_region = ~region.contains(points[:, :0:-1])
    x, y = region.corner
    height, width = region.extent
    video_bounds = (
        f"the video has frames 0 to {num_frames - 1} of {region.video[1]}x{region.video[0]}"
    )
    region_bounds = f"only {x},{y},{width},{height} (x, y, width, height) is processed"
    for invalid, domain, bounds in (
        (out_of_time, "time range", video_bounds),
        (out_of_frame, "frame", video_bounds),
        (out_of_region, "region", region_bounds),
    ):
        if invalid.any():
            index = int(np.flatnonzero(invalid)[0])
            values = [round(value, 3) for value in points[index].tolist()]
            query = f"{describe(index)} {values} (t, y, x)"
            raise OmniError(f"{query} lies outside the {domain}: {bounds}")
    return points


def check_frames(frames: Iterable[float], num_frames: int) -> None:
    """Raise `OmniError` if a zero-based frame index is outside the video."""
    last = num_frames - 1
    for frame in frames:
        if not 0 <= frame <= last:
            raise OmniError(f"there is no frame {frame:g}: the video has frames 0 to {last}")


def check_times(times: np.ndarray, num_frames: int) -> np.ndarray:
    """Validate times in frames and return them as a (T,) float64 array.

    Raises:
        OmniError: The times have another shape, are not finite, or are outside the video.
    """
    times = np.array(times, np.float64, order="C")
    if times.ndim != 1:
        raise OmniError(f"times must have shape (T,), not {times.shape}")
    if len(times) and not (times.min() >= 0 and times.max() <= num_frames - 1):
        raise OmniError(
            f"times {times.min():g} to {times.max():g} reach beyond the video, which has "
            f"frames 0 to {num_frames - 1}"
        )
    return times


def parse_object(value: str | Sequence[float]) -> tuple[int, tuple[float, ...]]:
    """Parse a point `t,y,x` or a box `t,y0,x0,y1,x1` into its frame index and its coordinates.

    Raises:
        OmniError: It is neither a point nor a box with an area.
    """
    try:
        frame, *yx = map(float, value.split(",") if isinstance(value, str) else value)
        if len(yx) not in (2, 4) or not frame.is_integer() or not np.isfinite(yx).all():
            raise ValueError
    except ValueError:
        raise OmniError(
            f"invalid object {value!r:.80}: give a point T,Y,X or a box T,Y0,X0,Y1,X1 (a whole "
            "frame index, then pixels), such as 0,240,400"
        ) from None
    if len(yx) == 4 and not (yx[0] < yx[2] and yx[1] < yx[3]):
        box = ",".join(f"{number:g}" for number in (frame, *yx))
        raise OmniError(f"the box {box} is empty: give T,Y0,X0,Y1,X1 with Y0 < Y1, X0 < X1")
    return int(frame), tuple(yx)


def parse_points(texts: Sequence[str]) -> np.ndarray:
    """Parse strings of the form `t,y,x` into (N, 3) float32 queries.

    Raises:
        OmniError: A string does not consist of three finite numbers.

    Examples:
        >>> parse_points(["0,120.5,80.5"]).tolist()
        [[0.0, 120.5, 80.5]]
    """
    try:
        points = np.array([[float(value) for value in text.split(",")] for text in texts])
        if points.shape[1:] != (3,) or not np.isfinite(points).all():
            raise ValueError
    except ValueError:
        raise OmniError(
            f"invalid points {' '.join(texts)[:80]!r}: write each as T,Y,X (frame index, then "
            "y and x in pixels), such as 0,240.5,200.5"
        ) from None
    return points.astype(np.float32)
