"""What every file says about itself, and what several writers need."""

import json
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from omni.core.tracks import FORMAT_VERSION, TrackData
from omni.errors import OmniError

__all__ = [
    "COLUMNS",
    "FLOAT32_COLUMNS",
    "build_metadata",
    "format_metadata",
    "require_integer_frames",
    "iter_table_chunks",
]

CONVENTION = (
    "x, y in pixels of the video as displayed, from its top left corner; the centre of the first "
    "pixel is 0.5, 0.5"
)

COLUMNS = "track frame x y visible visibility confidence sigma time seconds name file".split()
COLUMNS += ["aspect", "correlation"]  # last, for programs that count the others
"""Of long tables: one row for each track and frame. `frame` is the footage's number, `time` counts
the frames read from 0."""

FLOAT32_COLUMNS = ("x", "y", "visibility", "confidence", "sigma", "aspect", "correlation")
"""The columns of single precision."""

_BLOCK = 1 << 18
"""Rows at a time."""


def build_metadata(tracks: TrackData) -> dict[str, Any]:
    """What is needed to read tracks alone, in plain values."""
    (height, width), numbers = tracks.size, tracks.timeline.numbers
    return {
        "made_by": "omni",
        "format_version": FORMAT_VERSION,
        "width": width,
        "height": height,
        "fps": None if np.isnan(tracks.fps) else tracks.fps,
        "frames": numbers[[0, -1] if len(numbers) else []].astype(float).tolist(),
        "convention": CONVENTION,
    }


def format_metadata(tracks: TrackData) -> str:
    """The same as one line of JSON in ASCII."""
    return json.dumps(build_metadata(tracks))


def require_integer_frames(tracks: TrackData) -> np.ndarray:
    """Whole frame numbers (T,) int64, for programs that know no others.

    Raises:
        OmniError: a number is not whole, or there twice.
    """
    numbers = tracks.timeline.numbers
    wrong = np.ones(len(numbers), bool)
    wrong[np.unique(numbers, return_index=True)[1]] = False
    wrong |= numbers != np.rint(numbers)
    if wrong.any():
        found = tracks.timeline.times[wrong][0]
        fault = "is there twice" if found.is_integer() else "lies between two frames"
        raise OmniError(
            f"this format needs whole frames, each once, but time {found:g} {fault}: ask for whole "
            "frames, or write .npz, .csv, .parquet, .usdc or .zarr, which keep any times"
        )
    return numbers.astype(np.int64)


def iter_table_chunks(tracks: TrackData, names: Sequence[str]) -> Iterator[dict[str, np.ndarray]]:
    """The COLUMNS of some tracks after the other, so that memory stays bounded.

    Positions that are no numbers are left out.
    """
    timeline, count = tracks.timeline, tracks.tracks.shape[1]
    whole = np.array_equal(timeline.numbers, np.rint(timeline.numbers))
    numbers = timeline.numbers.astype(np.int64) if whole else timeline.numbers
    labels = np.asarray(names, object)
    together = max(1, _BLOCK // max(1, count))
    for start in range(0, len(tracks.tracks), together):
        track, t = np.nonzero(np.isfinite(tracks.tracks[start : start + together]).all(-1))
        track += start
        found = {name: values[track, t] for name, values in tracks.arrays.items()}
        found["x"], found["y"] = found["tracks"].T
        found |= {"track": track, "name": labels[track], "file": timeline.names[t]}
        found |= {"frame": numbers[t], "time": timeline.times[t], "seconds": timeline.seconds[t]}
        yield {name: found[name] for name in COLUMNS}
