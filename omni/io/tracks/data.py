"""`TrackData`: point trajectories, and their `.npz` representation.

Shapes: N points, T times. Positions are (x, y) in original pixels; queries are (t, y, x).
"""

import html
import io
from collections.abc import Callable, Sequence
from dataclasses import MISSING, asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import DTypeLike
from pydantic import TypeAdapter

from omni.errors import OmniError, short_repr
from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance
from omni.geometry.raster import Raster
from omni.geometry.subsampling import evenly_spaced_indices
from omni.geometry.timeline import Timeline
from omni.runtime.archives import require_arrays
from omni.runtime.arguments import validate_arguments
from omni.runtime.limits import MAX_FPS
from omni.runtime.memory import require_memory

__all__ = [
    "ARRAY_DTYPES",
    "COMPACT_DTYPES",
    "ENTRY_BYTES",
    "TrackData",
    "cast_array",
    "optional_arrays",
    "parse_frame_size",
    "read_point_names",
    "read_timeline",
]

FORMAT_VERSION = 1
"""Version of the layout of track files."""

ARRAY_DTYPES = {
    "tracks": "<f4",
    "visible": "|b1",
    "visibility": "<f4",
    "confidence": "<f4",
    "sigma": "<f4",
    "aspect": "<f4",
    "correlation": "<f4",
    "lost": "|b1",
}
"""Names and file dtypes of the arrays that have an entry per point and time."""

COMPACT_DTYPES = {"tracks": "<f4", "visible": "|b1", "sigma": "<f2", "lost": "|b1"}
"""Names and file dtypes of the arrays that compact tracks keep: 12 bytes per position."""

_OMITTED_VALUES: dict[str, Any] = {
    "visibility": np.nan,
    "confidence": np.nan,
    "aspect": 1,
    "correlation": 0,
}
"""Constants that take the place of the other arrays in compact tracks."""

ENTRY_BYTES = 30
"""Memory needed per point and frame to load a tracks file, regardless of its dtypes."""

_MAX_SUMMARIZED_TRACKS = 10_000
"""Approximate number of tracks from which the statistics of `repr` are computed."""

_MAX_NOTEBOOK_TRACKS = 500
"""Maximum number of tracks drawn in the notebook preview."""


@dataclass(frozen=True, repr=False)
class TrackData:
    """Point trajectories with visibility and uncertainty.

    The file format writers take this class. Its public subclass `omni.Tracks` adds `save`.

    Attributes:
        tracks: (N, T, 2) float32 positions (x, y) in original pixels.
        visible: (N, T) bool flags: `visibility` exceeds 0.5, and the point is not `lost`.
        visibility: (N, T) float32 probability that the point is visible.
        confidence: (N, T) float32 probability that the point is visible and its error is below 6
            px, measured at a short side of 256 px.
        sigma: (N, T) float32 position uncertainty in pixels: 90% of the errors are within 2 sigma.
            It serves as the root mean square of the standard deviations along x and y.
        query_points: (N, 3) float32 queries (t, y, x).
        size: (H, W) of the original video.
        timeline: The T times with their source frame numbers and timestamps.
        aspect: (N, T) float32 ratio of the standard deviations along x and y; 1 by default.
        correlation: (N, T) float32 correlation of the errors along x and y; 0 by default.
        output_guard: Called with the path before saving; raises `OmniError` to refuse it. Tracks
            from a run use it to protect the run's inputs and internal files.
        compact: Whether only `tracks`, `visible`, `sigma` and `lost` are known, as in a dense
            file, where `sigma` is float16. The other arrays are then read-only constants that are
            never saved: NaN for the probabilities, and the defaults for the error's shape.
        refined: Whether the tracks were refined in the frames of the original video. They are not
            if `tracking.refinement` is off, the video is missing, or the source is the field alone.
        raster: How the video stores its pixels, if it is anamorphic or has a clean aperture.
            Exports for programs that count stored pixels convert the positions with it.
        point_names: (N,) text: the name of each point, which is empty for an unnamed one. None if
            no point has a name; see `with_names`.
        lost: (N, T) bool mask of the positions at which a point is lost, rather than occluded or
            unseen; none by default.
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
    compact: bool = False
    refined: bool = False
    raster: Raster | None = None
    point_names: np.ndarray | None = None
    lost: np.ndarray = field(default_factory=lambda: np.zeros((), bool))

    def __post_init__(self) -> None:
        if self.compact:
            for name, value in _OMITTED_VALUES.items():
                object.__setattr__(self, name, np.broadcast_to(np.float32(value), self.sigma.shape))
        for name in ("aspect", "correlation", "lost"):
            values = getattr(self, name)
            if np.shape(values) != self.sigma.shape:
                object.__setattr__(self, name, np.broadcast_to(values, self.sigma.shape))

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
        """The known arrays of shape (N, T, ...), by name."""
        return {name: getattr(self, name) for name in self._dtypes}

    @property
    def visibility_or_flags(self) -> np.ndarray:
        """The (N, T) float32 `visibility`, or `visible` as 0 and 1 for compact tracks."""
        return self.visible.astype(np.float32) if self.compact else self.visibility

    @property
    def _dtypes(self) -> dict[str, str]:
        return COMPACT_DTYPES if self.compact else ARRAY_DTYPES

    def to_arrays(self) -> dict[str, Any]:
        """Return the arrays of the `.npz` format by name."""
        return {
            **{name: cast_array(getattr(self, name), kind) for name, kind in self._dtypes.items()},
            "query_points": np.asarray(self.query_points, np.float32),
            "size": np.asarray(self.size, np.int64),
            **_timeline_arrays(self.timeline),
            **optional_arrays(self),
            "refined": np.array(self.refined),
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
        sample = self.subset(slice(None, None, 1 + count // _MAX_SUMMARIZED_TRACKS))
        percent_visible = 100 * sample.visible.mean() if sample.visible.size else 0
        sigma = np.nanmedian(sample.sigma) if np.isfinite(sample.sigma).any() else np.nan
        return (
            f"<{count} tracks at {times} times of a video of {width} x {height} pixels, "
            f"{percent_visible:.0f} % visible, median sigma {sigma:.2f} px>"
        )

    def _repr_html_(self) -> str:
        """Draw the visible parts of the trajectories as an SVG preview for notebooks."""
        height, width = self.size
        lines = []
        for index in evenly_spaced_indices(len(self.tracks), _MAX_NOTEBOOK_TRACKS):
            path = self.tracks[index]
            visible = self.visible[index]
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
        arrays = [*self.arrays, "query_points"]
        if self.point_names is not None:
            arrays.append("point_names")
        return replace(self, **{name: getattr(self, name)[index] for name in arrays})

    @validate_arguments
    def with_names(self, names: Sequence[str] | None) -> Self:
        """Give the points N names, of which an empty one stands for none; None removes them all.

        Raises:
            OmniError: The number of names is wrong, or the memory does not suffice.
        """
        if names is not None and len(names) != len(self.tracks):
            raise OmniError(
                f"there are {len(names)} names for {len(self.tracks)} tracks: give one name per "
                "track"
            )
        if names is None or not any(names):
            return replace(self, point_names=None)
        # NumPy pads every name to the longest one, with 4 bytes per character.
        size = 4 * len(names) * max(map(len, names))
        require_memory(size, "storing the names of the points", "shorten the longest name")
        return replace(self, point_names=np.array(names, str))

    @validate_arguments
    def resized(self, size: tuple[int, int]) -> Self:
        """Rescale positions and their covariances to frames of another `size` (H, W).

        The result has no `raster`, since it is meant for other footage.

        Raises:
            OmniError: `size` is not two positive integers.
        """
        if min(size) < 1:
            raise OmniError(f"size must be a positive height and width, not {size}")
        if size == self.size:
            return self
        scale_y = size[0] / self.size[0]
        scale_x = size[1] / self.size[1]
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
            raster=None,
        )

    @validate_arguments
    def to_images(self, frame: float | None = None) -> dict[str, np.ndarray]:
        """Arrange the tracks that start on a grid in one frame as images of that frame.

        The images have one entry per grid point of the whole frame, so (H', W') is the size of the
        video if every pixel was tracked. The spacing of the grid is inferred from the queries.

        Args:
            frame: Index of the frame in which the tracks start. Defaults to that of the first.

        Returns:
            `tracks` (H', W', T, 2), `visible`, `sigma` and any other `arrays` (H', W', T),
            `query_points` (H', W', 3), and `mask` (H', W'), which is true where there is a track.
            Elsewhere, the arrays hold NaN or False.

        Raises:
            OmniError: No track starts in the frame, or the queries do not lie on a grid.
        """
        starts = self.query_points[:, 0]
        index = np.flatnonzero(starts == (starts[:1] if frame is None else np.float32(frame)))
        if not len(index):
            frames = ", ".join(f"{t:g}" for t in np.unique(starts)) or "none"
            raise OmniError(f"no track starts in frame {frame}: choose among {frames:.200}")
        yx = self.query_points[index, 1:].astype(np.float64)
        offsets = yx - yx[0]
        if not (inside(yx[:, ::-1], self.size).all() and (offsets % 1 == 0).all()):
            raise OmniError("the queries do not lie on a grid of pixels: use dense tracks")
        stride = int(np.gcd.reduce(offsets.astype(int), axis=None)) or 1
        cells = (yx // stride).astype(int)
        counts = np.ceil((self.size - yx[0] % stride) / stride).astype(int)
        mask = np.zeros(np.maximum(counts, cells.max(0) + 1), bool)
        require_memory(
            2 * ENTRY_BYTES * mask.size * self.visible.shape[1],
            "arranging the tracks as images",
            "keep fewer times with `select_times`",
        )
        mask[*cells.T] = True
        images = {"mask": mask}
        for name, values in (self.arrays | {"query_points": self.query_points}).items():
            empty = False if values.dtype == bool else np.nan
            images[name] = np.full((*mask.shape, *values.shape[1:]), empty, values.dtype)
            images[name][*cells.T] = values[index]
        return images

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        """Join one or more sets of tracks that have the same timeline and frame size."""
        if len(parts) == 1:
            return parts[0]
        arrays: dict[str, Any] = {
            name: np.concatenate([getattr(part, name) for part in parts])
            for name in (*ARRAY_DTYPES, "query_points")
        }
        if any(p.point_names is not None for p in parts):
            names = [
                np.full(len(p.tracks), "") if p.point_names is None else p.point_names
                for p in parts
            ]
            arrays["point_names"] = np.concatenate(names)
        compact = any(p.compact for p in parts)
        refined = all(p.refined for p in parts)
        return replace(parts[0], **arrays, compact=compact, refined=refined)

    @classmethod
    def from_fields(cls, **fields: Any) -> Self:
        """Create tracks from their attributes. Without the probabilities, they are `compact`."""
        if "visibility" in fields:
            return cls(**fields)
        return cls(**_OMITTED_VALUES | fields, compact=True)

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
        tracks = data["tracks"]
        visible = data["visible"]
        points = data["query_points"]
        stored = {name: data[name].dtype for name in ARRAY_DTYPES if name in data}
        layout = {"lost": ARRAY_DTYPES["lost"]} | stored  # files of 0.1.0 lack that array
        dtypes = COMPACT_DTYPES if layout == COMPACT_DTYPES else ARRAY_DTYPES
        if layout != dtypes:
            advice = "use fewer tracks at once"
            require_memory(ENTRY_BYTES * visible.size, f"unpacking {path}", advice)
        arrays: dict[str, Any] = {"visibility": visible}
        if "sigma" not in data:
            arrays["sigma"] = np.full(visible.shape, np.nan, np.float32)
        arrays |= {"confidence": data.get("visibility", visible)}
        arrays |= {name: data[name] for name in stored}
        shapes = {(*array.shape, 2) for name, array in arrays.items() if name != "tracks"}
        if tracks.ndim != 3 or shapes != {tracks.shape} or points.shape != (len(tracks), 3):
            other_names = ", ".join(list(ARRAY_DTYPES)[1:])
            raise OmniError(
                f"{path}: tracks must be (N, T, 2), {other_names} (N, T), query_points (N, 3); "
                f"got tracks {tracks.shape}, visible {visible.shape}, query_points {points.shape}"
            )
        if "lost" not in data and "confidence" in data:  # 0.1.0 marked it by these values
            is_unseen = ~arrays["visible"].astype(bool)
            arrays["lost"] = is_unseen & (arrays["confidence"] == 0) & (arrays["visibility"] > 0)
        loaded = cls.from_fields(
            **{
                name: values.astype(dtypes[name], copy=False)
                for name, values in arrays.items()
                if name in dtypes
            },
            query_points=points.astype(np.float32, copy=False),
            size=parse_frame_size(path, data["size"]),
            timeline=read_timeline(path, data, tracks.shape[1]),
            refined=np.array_equal(data.get("refined", False), True),
            point_names=read_point_names(path, data, len(tracks)),
        )
        raster = _read_raster(path, data)
        if raster is None or loaded.size not in (raster.displayed_size, raster.aperture_size):
            return loaded
        # The files for CoTracker and MoSca are in stored pixels.
        return replace(loaded.resized(raster.displayed_size), raster=raster)


def optional_arrays(tracks: TrackData) -> dict[str, Any]:
    """Return the `.npz` arrays of the raster and of the point names, if the tracks have them."""
    values = asdict(tracks.raster) if tracks.raster else {}
    if tracks.point_names is not None:
        values["point_names"] = tracks.point_names
    return {name: np.asarray(value) for name, value in values.items()}


def read_point_names(
    path: Path | str, data: dict[str, np.ndarray], count: int
) -> np.ndarray | None:
    """Read the names of `count` points from untrusted arrays, or return None if none has one.

    Raises:
        OmniError: `point_names` has the wrong shape, or is not valid text.
    """
    if (names := data.get("point_names")) is None:
        return None
    if names.shape != (count,):
        raise OmniError(
            f"{path}: point_names must have one entry for each point ({count}), not the shape "
            f"{names.shape}"
        )
    try:
        names = np.asarray(
            np.char.decode(names, "utf-8") if names.dtype.kind == "S" else names, "<U"
        )
        names.tobytes().decode("utf-32-le")  # NumPy takes any 4 bytes for a character
    except UnicodeError:
        raise OmniError(f"{path}: point_names is not valid text: save it in Unicode") from None
    return names if (names != "").any() else None


def _read_raster(path: Path | str, data: dict[str, np.ndarray]) -> Raster | None:
    """Read the raster of `optional_arrays`, untrusted; raise `OmniError` if they are invalid."""
    if any(entry.name not in data for entry in fields(Raster) if entry.default is MISSING):
        return None
    names = [entry.name for entry in fields(Raster) if entry.name in data]
    try:
        return TypeAdapter(Raster).validate_python({name: data[name].tolist() for name in names})
    except ValueError:
        raise OmniError(
            f"{path}: {', '.join(names)} do not describe a frame: export the tracks again"
        ) from None


def cast_array(values: np.ndarray, dtype: DTypeLike) -> np.ndarray:
    """Convert an array of tracks to its dtype in a file, without a copy if it already has it.

    In half precision, positive finite values stay positive and finite, because a sigma of 0 or
    infinity has a meaning of its own.

    >>> cast_array(np.array([0, 1e-9, 1.5, 1e9, np.inf]), "<f2").tolist()
    [0.0, 6.103515625e-05, 1.5, 65504.0, inf]
    """
    if np.dtype(dtype) == np.float16 != values.dtype:
        limits = np.finfo(np.float16)
        clipped = values.clip(limits.smallest_normal, limits.max)
        values = np.where(np.isfinite(values) & (values > 0), clipped, values)
    return np.asarray(values, dtype)


def _timeline_arrays(timeline: Timeline) -> dict[str, np.ndarray]:
    """Convert a timeline to its arrays in the `.npz` format."""
    return {
        "times": timeline.times,
        "frame_numbers": timeline.numbers,
        "source_indices": timeline.positions,
        "seconds": timeline.seconds,
        "names": timeline.names,
        "fps": np.array(timeline.fps),
        "first_number": np.array(timeline.first, np.float64),
    }


def read_timeline(path: Path | str, data: dict[str, np.ndarray], count: int) -> Timeline:
    """Read a timeline of `count` times from untrusted arrays, with defaults for missing ones.

    Raises:
        OmniError: An array has the wrong shape, or the frame rate is invalid.
    """
    fps = np.ravel(data.get("fps", np.nan))
    if len(fps) != 1 or not (np.isnan(fps[0]) or 0 < fps[0] < MAX_FPS):
        raise OmniError(f"{path}: fps must be a positive number, not {short_repr(fps.tolist())}")
    defaults = _timeline_arrays(Timeline.uniform(count, float(fps[0])))
    keys = ("times", "frame_numbers", "source_indices", "seconds", "names")
    columns = [data.get(name, defaults[name]) for name in keys]
    if any(array.shape != (count,) for array in columns):
        raise OmniError(f"{path}: {', '.join(keys)} must have one entry for each time ({count})")
    times, numbers, positions, seconds = (array.astype(np.float64) for array in columns[:4])
    first = np.ravel(data.get("first_number", numbers))  # optional, like all timeline arrays
    names = columns[4].astype(str)
    start = float(first[0]) if len(first) else 0.0
    numbered = "frame_numbers" in data
    return Timeline(times, numbers, positions, seconds, names, float(fps[0]), start, numbered)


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
