"""Export tracks for Shape of Motion: a folder with `SOURCE_TARGET.npy` for every pair of frames.

Each file is (N, 4) float32 for the N tracks that start in the source frame: x and y in the target
frame, with pixel centers at integers, and TAPIR's logits of occlusion and uncertainty.

Shape of Motion turns the positions in `SOURCE_SOURCE.npy` into a mask of pixels, and pairs the
pixels of that mask with the rows of the other files. The tracks must therefore start at distinct
pixels, in row-major order.
"""

import json
import logging
import re
import textwrap
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.io.images.numbering import frame_stem
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames
from omni.runtime.files import read_json
from omni.runtime.memory import release_pages
from omni.runtime.threads import chunk_slices

__all__ = ["match_exported_files", "write"]

_log = logging.getLogger(__name__)

_INDEX_NAME = ".omni_frames"
"""JSON list of the names of the frames, so that a later export deletes only omni's files."""

_POSITIONS_PER_CHUNK = 1 << 20
"""Approximate number of positions that are converted at once."""

_OCCLUSION_LOGIT = 10.0
"""Logit that is written for an occluded point. A visible point gets its negative."""

_INLIER_RADIUS_FRACTION = 6 / 256
"""Error, relative to the short side, whose probability TAPIR's uncertainty logit describes."""

_CONFIDENCE_RANGE = 0.51, 0.999
"""Limits of the probability of a smaller error. Shape of Motion discards a position below 0.5."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Create the folder, reading the tracks in chunks. It does not store track names.

    Raises:
        OmniError: A time is fractional or repeated, the frames have no distinct names, or the
            tracks do not start at distinct pixels of the frames.
    """
    stems = _name_frames(tracks)
    starts = tracks.query_points[:, 0]
    times = tracks.timeline.times
    counts = [np.count_nonzero(starts == time) for time in times]
    if stray := len(starts) - sum(counts):
        raise OmniError(
            f"{stray} tracks start in none of their frames, which Shape of Motion cannot "
            "represent: export them with --every 1 and without --times"
        )
    if empty := [index for index, count in enumerate(counts) if not count]:
        _log.warning(
            "no track starts in frame %s, whose files are empty: Shape of Motion expects tracks "
            "from the foreground of every frame",
            textwrap.shorten(", ".join(stems[index] for index in empty), 60),
        )
    path.mkdir()
    (path / _INDEX_NAME).write_text(json.dumps(stems), encoding="utf-8")
    for source, stem in enumerate(stems):
        rows = _sort_by_pixel(tracks, source)
        files = [path / f"{stem}_{target}.npy" for target in stems]
        for file in files:
            _write_header(file, len(rows))
        for chunk in chunk_slices(len(rows), max(1, _POSITIONS_PER_CHUNK // len(stems))):
            values = _encode(tracks, rows[chunk], source)
            for target, file in enumerate(files):
                with open(file, "ab") as stream:  # there may be more frames than file handles
                    stream.write(values[:, target].tobytes())
            release_pages([*tracks.arrays.values(), tracks.query_points])


def match_exported_files(folder: Path) -> re.Pattern[str] | None:
    """Return a pattern of the files that `write` left in a folder, or None if there are none."""
    stems = read_json(folder / _INDEX_NAME)
    if not (isinstance(stems, list) and all(isinstance(stem, str) for stem in stems)):
        return None
    stem = "|".join(map(re.escape, stems))
    return re.compile(rf"{re.escape(_INDEX_NAME)}|({stem})_({stem})\.npy")


def _name_frames(tracks: TrackData) -> list[str]:
    """Return the file names of the T frames without extensions, or else their numbers."""
    numbers = require_integer_frames(tracks)
    names = tracks.timeline.names
    if not names.all():
        _log.warning(
            "assuming the images are named 00001.png, ...: pass --images FOLDER to use their "
            "actual names"
        )
        return [f"{number:05d}" for number in numbers]
    # The names may come from an untrusted file, and must not lead out of the folder.
    return [frame_stem(Path(name.replace("\0", ""))) for name in names.tolist()]


def _sort_by_pixel(tracks: TrackData, source: int) -> np.ndarray:
    """Return the indices of the tracks that start in a frame, in the row-major order of pixels."""
    rows = np.flatnonzero(tracks.query_points[:, 0] == tracks.timeline.times[source])
    yx = np.floor(tracks.query_points[rows, 1:])
    if tracks.raster and any(tracks.raster.aperture_rounding):  # FFmpeg cuts off a row or a column
        shown = inside(yx[:, ::-1] + 0.5, tracks.size)
        rows, yx = rows[shown], yx[shown]
    if inside(yx[:, ::-1] + 0.5, tracks.size).all():
        pixels = np.ravel_multi_index(tuple(yx.astype(int).T), tracks.size)
        order = np.unique(pixels, return_index=True)[1]
        # Distinct displayed pixels can share a stored one, which then gets the first track.
        if len(order) == len(rows) or (tracks.raster and tracks.raster.pixel_aspect != 1):
            return rows[order]
    raise OmniError(
        f"tracks start in the same pixel or outside the image in frame "
        f"{tracks.timeline.times[source]:g}, which Shape of Motion cannot represent: export a grid"
    )


def _write_header(file: Path, count: int) -> None:
    """Start a new `.npy` file of `count` rows."""
    header = {"descr": "<f4", "fortran_order": False, "shape": (count, 4)}
    try:
        with open(file, "xb") as stream:
            np.lib.format.write_array_header_1_0(stream, header)
    except FileExistsError:
        raise OmniError(
            f"two pairs of frames would both be written to {file.name}: give a folder of "
            "distinctly named frames with --images"
        ) from None


def _encode(tracks: TrackData, rows: np.ndarray, source: int) -> np.ndarray:
    """Return the values (n, T, 4) of the tracks `rows` (n,), which start in the frame `source`."""
    query = tracks.query_points[rows, :0:-1][:, None]
    pixel = np.floor(query)
    # The points of an even grid lie on pixel corners, so each track is shifted to start at the
    # center of its pixel. The same shift converts the pixel convention.
    xy = tracks.tracks[rows] + (pixel - query)
    xy[:, source] = pixel[:, 0]
    located = np.isfinite(xy).all(-1)
    xy = np.where(located[..., None], xy, pixel)  # even occluded positions are used for sampling
    occlusion = np.where(tracks.visible[rows] & located, -_OCCLUSION_LOGIT, _OCCLUSION_LOGIT)
    # The length of a circular Gaussian error is Rayleigh distributed. An unknown sigma counts as 0.
    sigma = np.fmax(tracks.sigma[rows].astype(np.float32), 1e-3)
    confidence = -np.expm1(-0.5 * (_INLIER_RADIUS_FRACTION * min(tracks.size) / sigma) ** 2)
    uncertainty = np.log(1 / confidence.clip(*_CONFIDENCE_RANGE) - 1)
    return np.dstack([xy, occlusion.astype(np.float32), uncertainty]).astype("<f4", copy=False)
