"""Point trajectories, their `.npz` representation, and validation of queries.

Shapes: N points, T times. Positions are (x, y) in original pixels; queries are (t, y, x).
"""

import html
import io
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

import numpy as np

from omni.core.region import Region
from omni.core.subsampling import evenly_spaced_indices
from omni.core.timeline import Timeline
from omni.errors import OmniError, short_repr
from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import read_arrays, require_arrays
from omni.runtime.memory import require_memory

__all__ = [
    "ARRAY_DTYPES",
    "ENTRY_BYTES",
    "TrackData",
    "check_queries",
    "check_times",
    "parse_frame_size",
]

FORMAT_VERSION = 1

ARRAY_DTYPES = {
    "tracks": "<f4",
    "visible": "|b1",
    "visibility": "<f4",
    "confidence": "<f4",
    "sigma": "<f4",
}
ARRAY_DTYPES |= {"aspect": "<f4", "correlation": "<f4"}
"""Names and file dtypes of the arrays that have an entry per point and time."""

ENTRY_BYTES = 28
"""Memory needed per point and frame to load a tracks file, regardless of its dtypes."""


_MAX_NOTEBOOK_TRACKS = 500
"""Maximum number of tracks drawn in the notebook preview."""


@dataclass(frozen=True, repr=False)
class TrackData:
    """Point trajectories with visibility and uncertainty.

    The file format writers take this class. Its public subclass `omni.Tracks` adds `save`.

    Attributes:
        tracks: (N, T, 2) float32 positions (x, y) in original pixels.
        visible: (N, T) bool flags, obtained by thresholding `visibility` and `confidence`.
        visibility: (N, T) float32 probability that the point is visible.
        confidence: (N, T) float32 probability that the point is visible and its error is below 6
            px, measured at a short side of 256 px.
        sigma: (N, T) float32 position uncertainty in pixels: the root mean square of the standard
            deviations along x and y.
        query_points: (N, 3) float32 queries (t, y, x).
        size: (H, W) of the original video.
        timeline: The T times with their source frame numbers and timestamps.
        aspect: (N, T) float32 ratio of the standard deviations along x and y; 1 by default.
        correlation: (N, T) float32 correlation of the errors along x and y; 0 by default.
        output_guard: Called with the path before saving; raises `OmniError` to refuse it. Tracks
            from a run use it to protect the run's inputs and internal files.
    """

    tracks: np.ndarray
    visible: np.ndarray
    visibility: np.ndarray
    confidence: np.ndarray
    sigma: np.ndarray
    query_points: np.ndarray
    size: tuple[int, int]
    timeline: Timeline
    aspect: np.ndarray = field(default_factory=lambda: np.ones((), np.float32))
    correlation: np.ndarray = field(default_factory=lambda: np.zeros((), np.float32))
    output_guard: Callable[[Path], None] | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        for name in ("aspect", "correlation"):
            object.__setattr__(self, name, np.broadcast_to(getattr(self, name), self.sigma.shape))

    @property
    def covariance(self) -> np.ndarray:
        """Covariance matrices (N, T, 2, 2) of the position errors, in square pixels."""
        return covariance(self.sigma, self.aspect, self.correlation)

    @property
    def fps(self) -> float:
        """Frames per second of the video; NaN if unknown."""
        return self.timeline.fps

    @property
    def arrays(self) -> dict[str, np.ndarray]:
        """All arrays of shape (N, T, ...), by name."""
        return {name: getattr(self, name) for name in ARRAY_DTYPES}

    def to_arrays(self) -> dict[str, Any]:
        """Return the arrays of the `.npz` format by name."""
        return {
            **{
                name: np.asarray(values, ARRAY_DTYPES[name]) for name, values in self.arrays.items()
            },
            "query_points": self.query_points.astype(np.float32),
            "size": np.asarray(self.size, np.int64),
            **_timeline_arrays(self.timeline),
            "format_version": np.array(FORMAT_VERSION, np.int64),
        }

    def to_labeled_arrays(self) -> dict[str, tuple[tuple[str, ...], np.ndarray]]:
        """Return `(dimension names, array)` pairs by name, for xarray and Zarr."""
        return {
            **{name: (("track", "time", "xy")[: v.ndim], v) for name, v in self.arrays.items()},
            "query_points": (("track", "tyx"), self.query_points),
            "time": (("time",), self.timeline.times),
            "frame": (("time",), self.timeline.numbers),
            "seconds": (("time",), self.timeline.seconds),
        }

    def to_bytes(self) -> bytes:
        """Serialize the tracks deterministically as an uncompressed `.npz`."""
        buffer = io.BytesIO()
        np.savez(buffer, **self.to_arrays())
        return buffer.getvalue()

    def __repr__(self) -> str:
        """Summarize the tracks in one line."""
        count, times = self.visible.shape
        height, width = self.size
        percent_visible = 100 * self.visible.mean() if self.visible.size else 0
        sigma = np.nanmedian(self.sigma) if np.isfinite(self.sigma).any() else np.nan
        return (
            f"<{count} tracks at {times} times of a video of {width} x {height} pixels, "
            f"{percent_visible:.0f} % visible, median sigma {sigma:.2f} px>"
        )

    def _repr_html_(self) -> str:
        """Draw the visible parts of the trajectories as an SVG preview for notebooks."""
        height, width = self.size
        lines = []
        for index in evenly_spaced_indices(len(self.tracks), _MAX_NOTEBOOK_TRACKS):
            path, visible = self.tracks[index], self.visible[index]
            steps = [
                f"{'ML'[int(t > 0 and visible[t - 1])]}{path[t, 0]:.1f} {path[t, 1]:.1f}"
                for t in np.flatnonzero(visible)
            ]
            hue = 360 * self.query_points[index, 1] / height
            lines.append(f'<path d="{"".join(steps)}" stroke="hsl({hue:.0f} 80% 45%)"/>')
        return (
            f"{html.escape(repr(self)[1:-1])}<br>"
            f'<svg viewBox="0 0 {width} {height}" width="480" fill="none" stroke-linecap="round" '
            f'stroke-width="{height / 200:.2f}" style="border: 1px solid">{"".join(lines)}</svg>'
        )

    def select_times(self, index: np.ndarray) -> Self:
        """Select times by index or boolean mask.

        Raises:
            OmniError: The index is out of range.
        """
        index = _check_index(index, self.tracks.shape[1], "times")
        values: dict[str, Any] = {name: array[:, index] for name, array in self.arrays.items()}
        return replace(self, timeline=self.timeline.subset(index), **values)

    def subset(self, index: slice | np.ndarray) -> Self:
        """Select points by index, slice or boolean mask.

        Raises:
            OmniError: The index is out of range.
        """
        index = _check_index(index, len(self.tracks), "tracks")
        arrays = (*ARRAY_DTYPES, "query_points")
        return replace(self, **{name: getattr(self, name)[index] for name in arrays})

    @validate_arguments
    def resized(self, size: tuple[int, int]) -> Self:
        """Rescale positions and their covariances to frames of another `size` (H, W).

        Raises:
            OmniError: `size` is not two positive integers.
        """
        if min(size) < 1:
            raise OmniError(f"size must be a positive height and width, not {size}")
        scale_y, scale_x = size[0] / self.size[0], size[1] / self.size[1]
        # Scaling the axes leaves the correlation unchanged. This form also tolerates NaN sigmas.
        aspect = self.aspect * np.float32(scale_x / scale_y)
        gain = np.float32(scale_y) * np.sqrt((1 + aspect**2) / (1 + self.aspect**2))
        points = self.query_points.copy()
        points[:, :0:-1] = rescale(points[:, :0:-1], self.size, size)
        return replace(
            self,
            tracks=rescale(self.tracks, self.size, size),
            sigma=self.sigma * gain,
            aspect=aspect,
            query_points=points,
            size=size,
        )

    @classmethod
    @validate_arguments
    def load(cls, path: Path | str) -> Self:
        """Load tracks from an `.npz` file.

        Raises:
            OmniError: The file is unreadable, has another format version, or has missing or
                malformed arrays.
        """
        return cls.from_arrays(path, read_arrays(path, (), text=("names",)))

    @classmethod
    def from_arrays(cls, path: Path | str, data: dict[str, np.ndarray]) -> Self:
        """Create tracks from the untrusted arrays of an `.npz` file.

        Args:
            path: File name for error messages.
            data: Arrays by name. `tracks`, `visible`, `query_points` and `size` are required.

        Raises:
            OmniError: The format version differs, or arrays are missing or malformed.
        """
        require_arrays(path, data, ("tracks", "visible", "query_points", "size"))
        version = data.get("format_version", np.int64(FORMAT_VERSION))
        if version.shape == () and version != FORMAT_VERSION:
            raise OmniError(
                f"{path} was written in format {version}, but this version of omni reads only "
                f"format {FORMAT_VERSION}: export the tracks again"
            )
        tracks, visible, points = data["tracks"], data["visible"], data["query_points"]
        require_memory(ENTRY_BYTES * visible.size, f"unpacking {path}", "use fewer tracks at once")
        arrays: dict[str, Any] = {
            "sigma": np.full(visible.shape, np.nan, np.float32),
            "visibility": visible,
        }
        arrays |= {"confidence": data.get("visibility", visible)}
        arrays |= {name: data[name] for name in ARRAY_DTYPES if name in data}
        shapes = {(*array.shape, 2) for name, array in arrays.items() if name != "tracks"}
        if tracks.ndim != 3 or shapes != {tracks.shape} or points.shape != (len(tracks), 3):
            other_names = ", ".join(list(ARRAY_DTYPES)[1:])
            raise OmniError(
                f"{path}: tracks must be (N, T, 2), {other_names} (N, T), query_points (N, 3); "
                f"got tracks {tracks.shape}, visible {visible.shape}, query_points {points.shape}"
            )
        return cls(
            **{name: values.astype(ARRAY_DTYPES[name]) for name, values in arrays.items()},
            query_points=points.astype(np.float32),
            size=parse_frame_size(path, data["size"]),
            timeline=_read_timeline(path, data, tracks.shape[1]),
        )


def _timeline_arrays(timeline: Timeline) -> dict[str, np.ndarray]:
    """Convert a timeline to its arrays in the `.npz` format."""
    return {
        "times": timeline.times,
        "frame_numbers": timeline.numbers,
        "positions": timeline.positions,
        "seconds": timeline.seconds,
        "names": timeline.names,
        "fps": np.array(timeline.fps),
        "first_number": np.array(timeline.first, np.float64),
    }


def _read_timeline(path: Path | str, data: dict[str, np.ndarray], count: int) -> Timeline:
    """Read a timeline of `count` times from untrusted arrays, with defaults for missing ones.

    Raises:
        OmniError: An array has the wrong shape, or the frame rate is invalid.
    """
    fps = np.ravel(data.get("fps", np.nan))
    if len(fps) != 1 or not (np.isnan(fps[0]) or 0 < fps[0] < 1e6):
        raise OmniError(f"{path}: fps must be a positive number, not {short_repr(fps.tolist())}")
    defaults = _timeline_arrays(Timeline.uniform(count, float(fps[0])))
    keys = ("times", "frame_numbers", "positions", "seconds", "names")
    columns = [data.get(name, defaults[name]) for name in keys]
    if any(array.shape != (count,) for array in columns):
        raise OmniError(f"{path}: {', '.join(keys)} must have one entry for each time ({count})")
    times, numbers, positions, seconds = (array.astype(np.float64) for array in columns[:4])
    first = np.ravel(data.get("first_number", numbers))  # optional, like all timeline arrays
    names, start = columns[4].astype(str), float(first[0]) if len(first) else 0.0
    return Timeline(times, numbers, positions, seconds, names, float(fps[0]), start)


def check_queries(query_points: np.ndarray, num_frames: int, region: Region) -> np.ndarray:
    """Validate queries and return them as an (N, 3) float32 array.

    Args:
        query_points: (N, 3) queries (t, y, x) in frames and original pixels.
        num_frames: Number of frames in the video.
        region: Processed region of the video.

    Raises:
        OmniError: The shape is wrong, or a query is not finite or outside the video or region.
    """
    points = np.asarray(query_points, dtype=np.float32)
    if points.ndim != 2 or points.shape[1] != 3 or not np.isfinite(points).all():
        raise OmniError(
            f"queries must be finite numbers (N, 3) in the order t, y, x; got shape {points.shape}"
        )
    out_of_time = (points[:, 0] < 0) | (points[:, 0] > num_frames - 1)
    out_of_frame = ~inside(points[:, :0:-1], region.video)
    out_of_region = ~region.contains(points[:, :0:-1])
    (x, y), (height, width) = region.corner, region.extent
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
            query = f"query {index} {points[index].tolist()} (t, y, x)"
            raise OmniError(f"{query} lies outside the {domain}: {bounds}")
    return points


def check_times(times: np.ndarray, num_frames: int) -> np.ndarray:
    """Validate times in frames and return them as a (T,) float64 array.

    Raises:
        OmniError: The times have another shape, are not finite, or are outside the video.
    """
    times = np.asarray(times, np.float64)
    if times.ndim != 1:
        raise OmniError(f"times must have shape (T,), not {times.shape}")
    if len(times) and not (times.min() >= 0 and times.max() <= num_frames - 1):
        raise OmniError(
            f"times {times.min():g} to {times.max():g} reach beyond the video, which has "
            f"frames 0 to {num_frames - 1}"
        )
    return times


def _check_index(index: Any, count: int, item_name: str) -> Any:
    """Validate an index into `count` items; a single integer keeps its axis."""
    if isinstance(index, slice):
        return index
    try:
        return np.arange(count)[index].reshape(-1)
    except (IndexError, ValueError) as error:
        raise OmniError(f"invalid index into {count} {item_name}: {error}") from None


def parse_frame_size(path: Path | str, values: np.ndarray) -> tuple[int, int]:
    """Convert an untrusted array from the file `path` to a frame size (H, W).

    Raises:
        OmniError: The array is not two numbers between 1 and 65535.
    """
    sides = np.ravel(values)
    if len(sides) != 2 or not (np.isfinite(sides) & (sides >= 1) & (sides < 1 << 16)).all():
        raise OmniError(
            f"{path}: size must be the height and width of the frames in pixels, "
            f"not {short_repr(sides.tolist())}"
        )
    return int(sides[0]), int(sides[1])
