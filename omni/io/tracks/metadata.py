"""Metadata, frame numbers and table rows shared by the track writers."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.data import FORMAT_VERSION, TrackData

__all__ = [
    "COLUMNS",
    "FLOAT32_COLUMNS",
    "build_metadata",
    "format_metadata",
    "iter_table_chunks",
    "require_integer_frames",
]

CONVENTION = (
    "x, y in pixels of the video as displayed, from its top left corner; the center of the first "
    "pixel is 0.5, 0.5"
)
"""Description of the coordinates in the metadata of exports."""

STORED_CONVENTION = "x, y in pixels of the video as stored, in the convention of the target program"
"""The same for an export that has been converted by a `Raster`."""

COLUMNS = "track frame x y visible visibility confidence sigma time seconds name file".split()
COLUMNS += ["aspect", "correlation"]  # appended, so that the other columns keep their indices
"""Columns of long-format tables, which have one row per track and frame. `frame` is the source
frame number, and `time` is the zero-based index among the selected frames."""

FLOAT32_COLUMNS = ("x", "y", "visibility", "confidence", "sigma", "aspect", "correlation")
"""Columns stored in single precision."""

_ROWS_PER_CHUNK = 1 << 18
"""Approximate number of table rows that are built at once."""


def build_metadata(tracks: TrackData) -> dict[str, Any]:
    """Return the JSON-serializable metadata needed to interpret tracks without their video."""
    height, width = tracks.size
    numbers = tracks.timeline.numbers
    raster = tracks.raster
    is_stored = raster is not None and tracks.size != raster.displayed_size
    return {
        "made_by": "omni",
        "format_version": FORMAT_VERSION,
        "width": width,
        "height": height,
        "fps": None if np.isnan(tracks.fps) else tracks.fps,
        "frames": numbers[[0, -1] if len(numbers) else []].astype(float).tolist(),
        "refined": tracks.refined,
        "convention": STORED_CONVENTION if is_stored else CONVENTION,
        **(asdict(raster) if raster else {}),
    }


def format_metadata(tracks: TrackData) -> str:
    """Format the result of `build_metadata` as one line of ASCII JSON."""
    return json.dumps(build_metadata(tracks))


def require_integer_frames(tracks: TrackData) -> np.ndarray:
    """Return the (T,) int64 frame numbers, for formats that cannot store fractional frames.

    Raises:
        OmniError: A frame number is fractional or repeated.
    """
    numbers = tracks.timeline.numbers
    invalid = np.ones(len(numbers), bool)
    invalid[np.unique(numbers, return_index=True)[1]] = False
    invalid |= numbers != np.rint(numbers)
    if invalid.any():
        time = tracks.timeline.times[invalid][0]
        problem = "is repeated" if time.is_integer() else "lies between two frames"
        raise OmniError(
            f"this format requires distinct integer frames, but time {time:g} {problem}: change "
            "--times, or write .npz, .csv, .parquet, .usdc or .zarr, which support arbitrary "
            "times"
        )
    return numbers.astype(np.int64)


def iter_table_chunks(tracks: TrackData, names: Sequence[str]) -> Iterator[dict[str, np.ndarray]]:
    """Yield the long-format table in chunks of tracks, to bound memory use.

    Each chunk maps the names in `COLUMNS` to arrays. Rows with non-finite positions are omitted.
    The columns that compact tracks lack are NaN.
    """
    timeline = tracks.timeline
    num_frames = tracks.tracks.shape[1]
    all_integers = np.array_equal(timeline.numbers, np.rint(timeline.numbers))
    numbers = timeline.numbers.astype(np.int64) if all_integers else timeline.numbers
    labels = np.asarray(names, object)
    tracks_per_chunk = max(1, _ROWS_PER_CHUNK // max(1, num_frames))
    for start in range(0, len(tracks.tracks), tracks_per_chunk):
        track, t = np.nonzero(np.isfinite(tracks.tracks[start : start + tracks_per_chunk]).all(-1))
        track += start
        columns = {name: values[track, t] for name, values in tracks.arrays.items()}
        columns["x"], columns["y"] = columns["tracks"].T
        for name in FLOAT32_COLUMNS:
            columns[name] = columns.get(name, np.full(len(t), np.nan)).astype(np.float32)
        columns |= {"track": track, "name": labels[track], "file": timeline.names[t]}
        columns |= {"frame": numbers[t], "time": timeline.times[t], "seconds": timeline.seconds[t]}
        yield {name: columns[name] for name in COLUMNS}
