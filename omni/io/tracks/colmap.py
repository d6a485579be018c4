"""Export tracks as a COLMAP database of keypoints and pairwise matches.

COLMAP uses the same pixel convention as omni. To estimate cameras and poses from the database, run
`colmap mapper --database_path ...`, or `view_graph_calibrator` and then `global_mapper`.
"""

import errno
import logging
import math
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order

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
_PLANAR_GEOMETRY_ID = 6
"""COLMAP's code for two views that a homography relates, so that they tell no focal length."""
_DEGENERATE_GEOMETRY_ID = 1
"""COLMAP's code for matches that fit no geometry."""
_MAX_IMAGE_ID = 2147483647
"""Factor with which COLMAP packs two image IDs into the ID of their pair."""
_FOCAL_LENGTH_FACTOR = 1.2
"""Initial focal length as a multiple of the longer image side (COLMAP's default)."""
_MIN_MATCHES = 15
"""COLMAP ignores image pairs with fewer matches."""
_MAX_FITTED_MATCHES = 256
"""Number of a pair's matches to which its geometry is fitted. Every pair of frames needs a fit."""
_MAX_ERROR_PX = 1.0
"""Inlier threshold of that fit: the one with which COLMAP estimates poses after calibrating."""
_MIN_PLANAR_INLIER_RATIO = 0.8
"""Share of the epipolar inliers that a homography must reach for a planar pair, as in COLMAP."""


class _Geometry(NamedTuple):
    """COLMAP's code for the geometry of a pair, and its matrices as row-major float64."""

    config: int
    fundamental: bytes | None
    homography: bytes | None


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

    def match(pair: tuple[int, int]) -> tuple[int, int, np.ndarray, _Geometry | None]:
        first, second = pair
        covisible = np.flatnonzero(visible[first] & visible[second])
        if len(covisible) < _MIN_MATCHES:
            return first, second, covisible, None
        sample = covisible[evenly_spaced_indices(len(covisible), _MAX_FITTED_MATCHES)]
        geometry = _fit_geometry(tracks.tracks[sample, first], tracks.tracks[sample, second])
        return first, second, covisible, geometry

    num_pairs = math.comb(len(image_names), 2)
    with (
        _open_database(path) as database,
        progress_bar("matching", num_pairs, unit="pairs", delay=2) as bar,
    ):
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
        pairs = combinations(range(len(image_names)), 2)
        for first, second, covisible, geometry in map_in_order(match, pairs):
            bar.update()
            if geometry is None:
                continue
            is_matched[[first, second]] = True
            matched = np.stack(
                [keypoint_index[first, covisible], keypoint_index[second, covisible]], axis=1
            ).astype(np.uint32)
            row = (_MAX_IMAGE_ID * (first + 1) + second + 1, len(matched), 2, matched.tobytes())
            database.execute("INSERT INTO matches VALUES (?, ?, ?, ?)", row)
            database.execute(
                "INSERT INTO two_view_geometries (pair_id, rows, cols, data, config, F, H) "
                "VALUES (?, ?, ?, ?, ?, ?, ?)",
                (*row, *geometry),
            )
    if not is_matched.all():
        _log.warning(
            "COLMAP cannot register %d of the %d frames, which share fewer than %d visible tracks "
            "with any other: export more tracks, as with `omni export RUN -o colmap.db --cover`",
            np.count_nonzero(~is_matched),
            len(is_matched),
            _MIN_MATCHES,
        )


def _fit_geometry(first: np.ndarray, second: np.ndarray) -> _Geometry:
    """Fit the geometry of two views to their matched positions (M, 2), despite moving objects."""
    fundamental, inliers = cv2.findFundamentalMat(
        first, second, cv2.USAC_FAST, _MAX_ERROR_PX, confidence=0.999, maxIters=500
    )
    # Its error has two dimensions and lies in one image. A dominant plane needs few samples.
    homography, planar = cv2.findHomography(
        first, second, cv2.USAC_FAST, 2 * _MAX_ERROR_PX, maxIters=50
    )
    num_inliers = 0 if fundamental is None else inliers.sum()
    if homography is not None and planar.sum() > _MIN_PLANAR_INLIER_RATIO * num_inliers:
        config = _PLANAR_GEOMETRY_ID
    else:
        config = _DEGENERATE_GEOMETRY_ID if fundamental is None else _UNCALIBRATED_GEOMETRY_ID
    blobs = [None if matrix is None else matrix.tobytes() for matrix in (fundamental, homography)]
    return _Geometry(config, *blobs)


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
