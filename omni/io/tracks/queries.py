"""Read query points from `.npz` files and text tables."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from omni.errors import OmniError, short_repr
from omni.geometry.coords import rescale
from omni.geometry.queries import QueryOrder, check_queries, convert_queries
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import parse_frame_size, read_point_names, read_timeline
from omni.io.tracks.query_formats import is_table
from omni.io.tracks.query_tables.frames import locate_frames
from omni.io.tracks.query_tables.reading import read_query_table
from omni.io.tracks.reading import first_visible_queries, read_track_arrays
from omni.runtime.archives import require_arrays

if TYPE_CHECKING:
    from omni.io.calibration import Calibration
    from omni.io.video.source import VideoSource
    from omni.storage.store import Store

__all__ = ["Queries", "apply_order", "read_queries", "read_valid_queries"]

Queries = Path | str | np.ndarray | None
"""(N, 3) or (1, N, 3) points in original pixels, a file of points, or None for a grid."""


def apply_order(queries: Queries, order: QueryOrder) -> Queries:
    """Convert an array of queries to (N, 3) as (t, y, x); return a path or None unchanged.

    Raises:
        OmniError: The array is invalid, or another order is given for a file.
    """
    if isinstance(queries, np.ndarray):
        return convert_queries(queries, order)
    if queries is not None and order != "tyx":
        raise OmniError(f"the file {queries} defines the order of its queries: leave out `order`")
    return queries


def read_queries(path: Path | str) -> tuple[np.ndarray, list[str] | None]:
    """Read query points and their optional names.

    Args:
        path: An `.npz` file with `query_points` (N, 3) or with tracks, and optionally
            `point_names` (N,); a table with the columns `t`, `y`, `x` and optionally `name`; or a
            point table saved by napari, ImageJ or TrackMate. Tables may use commas, semicolons,
            tabs or spaces as separators, and decimal commas.

    Returns:
        (N, 3) float32 queries (t, y, x), and their names, or None if no query has one. The name of
        an unnamed query is empty.

    Raises:
        OmniError: The file is missing, unreadable, empty or malformed, a value is not finite, or
            its units need the video.
    """
    data, names, _ = _read_file(Path(path))
    return data["query_points"], names


def read_valid_queries(
    path: Path | str, timeline: Timeline, region: Region, video: VideoSource | Store | None = None
) -> tuple[np.ndarray, list[str] | None]:
    """Do `read_queries` for the processed frames and region of a video, and check the points.

    The points are converted if the file states its own frame numbers, frame size or units.
    `video`, or the store of its run, supplies the size of a pixel for tables in physical units.

    Raises:
        OmniError: `read_queries` or `check_queries` does, which names the point's row and name, or
            a query lies in a frame that is not processed.
    """
    path = Path(path)
    data, names, rows = _read_file(path, timeline, region.video, video)
    points = data["query_points"]
    if np.size(data.get("frame_numbers", ())):
        stated = read_timeline(path, data, data["frame_numbers"].size)
        points[:, 0] = _convert_times(path, points[:, 0], stated.numbered_like(timeline), timeline)
    if "size" in data:
        size = parse_frame_size(path, data["size"])
        points[:, :0:-1] = rescale(points[:, :0:-1], size, region.video)

    def describe(index: int) -> str:
        query = f"{path}, row {rows[index]}: the point" if rows else f"{path}: query {index}"
        return f"{query} {short_repr(names[index])} at" if names and names[index] else query

    return check_queries(points, len(timeline.times), region, describe), names


def _read_file(
    path: Path,
    timeline: Timeline | None = None,
    size: tuple[int, int] | None = None,
    video: VideoSource | Store | None = None,
) -> tuple[dict[str, np.ndarray], list[str] | None, list[int]]:
    """Return the arrays of a file, the names, and the row of each query if the file is a table."""
    if is_table(path):
        data, names, rows = read_query_table(
            path, timeline, size, partial(_find_calibration, video)
        )
    else:
        data, names, rows = _read_npz(path)
    if len(data["query_points"]) == 0:
        raise OmniError(f"{path} holds no queries: add at least one point")
    return data, names, rows


def _find_calibration(video: VideoSource | Store | None) -> Calibration | None:
    from omni.io.calibration import find_calibration  # loads the image libraries

    return None if video is None else find_calibration(video)


def _convert_times(path: Path, t: np.ndarray, stated: Timeline, timeline: Timeline) -> np.ndarray:
    """Convert times (N,) in a file's frames to those of the same source frames in `timeline`."""
    if np.allclose(timeline.at(np.nan_to_num(stated.times)).numbers, stated.numbers, 0, 1e-3):
        return t
    order = np.argsort(stated.times)
    numbers = np.interp(t, stated.times[order], stated.numbers[order], np.nan, np.nan)
    if np.isnan(numbers).any():
        raise OmniError(
            f"{path} is of other frames than the processed ones, and does not state those of its "
            "queries: export it without --times"
        )
    times = locate_frames(numbers, timeline.numbers, timeline)
    if (missing := np.isnan(times)).any():
        raise OmniError(
            f"{path} has {missing.sum()} queries in frames that are not processed, such as "
            f"{numbers[missing][0]:g}: the run has the frames {timeline.describe()}. Change "
            "--frames, or renumber the file with `omni convert --first-frame`"
        )
    return times


def _read_npz(path: Path) -> tuple[dict[str, np.ndarray], list[str] | None, list[int]]:
    data = read_track_arrays(path)
    if "query_points" not in data and {"tracks", "visible"} <= data.keys():
        data["query_points"] = first_visible_queries(data["tracks"], data["visible"])
    require_arrays(path, data, ("query_points",))
    points = data["query_points"]
    if points.ndim != 2 or points.shape[1] != 3:
        raise OmniError(
            f"{path}: query_points must be of shape (N, 3) with columns t, y, x; got {points.shape}"
        )
    with np.errstate(over="ignore"):
        points = points.astype(np.float32)
    if not np.isfinite(points).all():
        raise OmniError(f"{path}: query_points holds values that are not finite: remove those rows")
    names = read_point_names(path, data, len(points))
    return data | {"query_points": points}, None if names is None else names.tolist(), []
