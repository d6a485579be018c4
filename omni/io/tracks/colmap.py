"""Export tracks as a COLMAP database of keypoints and pairwise matches.

COLMAP uses the same pixel convention as omni. To estimate cameras and poses from the database, run
`colmap mapper --database_path ...`.
"""

import errno
import logging
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import combinations
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_SCHEMA_SQL = """
CREATE TABLE cameras (camera_id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, model INTEGER NOT NULL,
    width INTEGER NOT NULL, height INTEGER NOT NULL, params BLOB,
    prior_focal_length INTEGER NOT NULL);
CREATE TABLE images (image_id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, name TEXT NOT NULL UNIQUE,
    camera_id INTEGER NOT NULL, prior_qw REAL, prior_qx REAL, prior_qy REAL, prior_qz REAL,
    prior_tx REAL, prior_ty REAL, prior_tz REAL,
    FOREIGN KEY(camera_id) REFERENCES cameras(camera_id));
CREATE UNIQUE INDEX index_name ON images(name);
CREATE TABLE keypoints (image_id INTEGER PRIMARY KEY NOT NULL, rows INTEGER NOT NULL,
    cols INTEGER NOT NULL, data BLOB);
CREATE TABLE descriptors (image_id INTEGER PRIMARY KEY NOT NULL, rows INTEGER NOT NULL,
    cols INTEGER NOT NULL, data BLOB);
CREATE TABLE matches (pair_id INTEGER PRIMARY KEY NOT NULL, rows INTEGER NOT NULL,
    cols INTEGER NOT NULL, data BLOB);
CREATE TABLE two_view_geometries (pair_id INTEGER PRIMARY KEY NOT NULL, rows INTEGER NOT NULL,
    cols INTEGER NOT NULL, data BLOB, config INTEGER NOT NULL, F BLOB, E BLOB, H BLOB, qvec BLOB,
    tvec BLOB);
"""
"""Tables of a COLMAP database. COLMAP 3.8 needs the images' priors, which newer ones ignore."""

_log = logging.getLogger(__name__)

_SIMPLE_RADIAL_MODEL_ID = 2
"""COLMAP's code for a camera with one focal length and one distortion coefficient."""
_OPENCV_MODEL_ID = 4
"""COLMAP's code for a camera with a focal length per axis, as non-square pixels need."""
_UNCALIBRATED_GEOMETRY_ID = 3
"""COLMAP's code for a two-view geometry with unknown intrinsics."""
_MAX_IMAGE_ID = 2147483647
"""Factor with which COLMAP packs two image IDs into the ID of their pair."""
_FOCAL_LENGTH_FACTOR = 1.2
"""Initial focal length as a multiple of the longer image side (COLMAP's default)."""
_MIN_MATCHES = 15
"""COLMAP ignores image pairs with fewer matches."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write visible positions as keypoints, and match all frames that share enough tracks."""
    height, width = tracks.size
    focal = _FOCAL_LENGTH_FACTOR * max(height, width)
    model, camera = _SIMPLE_RADIAL_MODEL_ID, np.array([focal, width / 2, height / 2, 0.0])
    if tracks.raster and (aspect := tracks.raster.pixel_aspect) != 1:
        focal = _FOCAL_LENGTH_FACTOR * max(height, width * aspect)
        model = _OPENCV_MODEL_ID
        camera = np.array([focal / aspect, focal, width / 2, height / 2, 0, 0, 0, 0])
    if not tracks.timeline.names.all():
        _log.warning(
            "assuming the images are named frame000000.png, ...: pass --images FOLDER to use "
            "their actual names"
        )
    image_names = [
        name or f"frame{number:06d}.png"
        for name, number in zip(
            tracks.timeline.names.tolist(), require_integer_frames(tracks), strict=True
        )
    ]
    visible = tracks.visible.T
    keypoint_index = np.cumsum(visible, axis=1) - 1  # (T, N) row among the keypoints of each frame
    is_matched = np.zeros(len(image_names), bool)
    with _open_database(path) as database:
        database.executescript(_SCHEMA_SQL)
        camera_row = (1, model, width, height, camera.tobytes(), 0)
        database.execute("INSERT INTO cameras VALUES (?, ?, ?, ?, ?, ?)", camera_row)
        for t, image_name in enumerate(image_names):
            points = tracks.tracks[visible[t], t].astype(np.float32)
            image = (t + 1, image_name, 1)
            database.execute(
                "INSERT INTO images (image_id, name, camera_id) VALUES (?, ?, ?)", image
            )
            row = (t + 1, len(points), 2, points.tobytes())
            database.execute("INSERT INTO keypoints VALUES (?, ?, ?, ?)", row)
        for first, second in combinations(range(len(image_names)), 2):
            covisible = visible[first] & visible[second]
            if covisible.sum() < _MIN_MATCHES:
                continue
            is_matched[[first, second]] = True
            matched = np.stack(
                [keypoint_index[first, covisible], keypoint_index[second, covisible]], axis=1
            ).astype(np.uint32)
            row = (_MAX_IMAGE_ID * (first + 1) + second + 1, len(matched), 2, matched.tobytes())
            database.execute("INSERT INTO matches VALUES (?, ?, ?, ?)", row)
            geometry = (*row, _UNCALIBRATED_GEOMETRY_ID, None, None, None, None, None)
            placeholders = ", ".join("?" * len(geometry))
            database.execute(f"INSERT INTO two_view_geometries VALUES ({placeholders})", geometry)
    if not is_matched.all():
        _log.warning(
            "COLMAP cannot register %d of the %d frames, which share fewer than %d visible tracks "
            "with any other: export more tracks, as with `omni export RUN -o colmap.db --cover`",
            np.count_nonzero(~is_matched),
            len(is_matched),
            _MIN_MATCHES,
        )


@contextmanager
def _open_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a database, then commit and close it. Like any file, it raises `OSError` on failure."""
    try:
        with closing(sqlite3.connect(path)) as database, database:
            database.execute("PRAGMA journal_mode = OFF")  # a failed export is discarded anyway
            yield database
    except sqlite3.OperationalError as error:
        code = errno.ENOSPC if error.sqlite_errorcode == sqlite3.SQLITE_FULL else errno.EIO
        raise OSError(code, str(error)) from None
