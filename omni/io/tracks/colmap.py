"""A COLMAP database: keypoints of every frame, and matches between frames along the tracks.

COLMAP's pixels are ours. Cameras and poses are left to COLMAP: `colmap mapper --database_path ...`.
"""

import logging
import sqlite3
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_TABLES = """
CREATE TABLE cameras (camera_id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, model INTEGER NOT NULL,
    width INTEGER NOT NULL, height INTEGER NOT NULL, params BLOB,
    prior_focal_length INTEGER NOT NULL);
CREATE TABLE images (image_id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, name TEXT NOT NULL UNIQUE,
    camera_id INTEGER NOT NULL, FOREIGN KEY(camera_id) REFERENCES cameras(camera_id));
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

_log = logging.getLogger(__name__)

_SIMPLE_RADIAL, _CALIBRATED_UNKNOWN = 2, 3
_MOST_IMAGES = 2147483647
_FOCAL = 1.2
"""First guess of the focal length, larger sides of the picture: COLMAP's own."""
_FEWEST = 15
"""Least matches of two frames: COLMAP ignores fewer."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Keypoints are the visible positions; frames are matched that share enough of them."""
    height, width = tracks.size
    focal = _FOCAL * max(height, width)
    camera = np.array([focal, width / 2, height / 2, 0.0])
    if not tracks.timeline.names.all():
        _log.warning("pictures are taken to be called frame000000.png, ...: --images names them")
    pictures = [
        name or f"frame{number:06d}.png"
        for name, number in zip(
            tracks.timeline.names.tolist(), require_integer_frames(tracks), strict=True
        )
    ]
    shown = tracks.visible.T
    place = np.cumsum(shown, axis=1) - 1  # of each track among the keypoints of a frame
    with sqlite3.connect(path) as database:
        database.executescript(_TABLES)
        facts = (1, _SIMPLE_RADIAL, width, height, camera.tobytes(), 0)
        database.execute("INSERT INTO cameras VALUES (?, ?, ?, ?, ?, ?)", facts)
        for t, picture in enumerate(pictures):
            points = tracks.tracks[shown[t], t].astype(np.float32)
            database.execute("INSERT INTO images VALUES (?, ?, ?)", (t + 1, picture, 1))
            row = (t + 1, len(points), 2, points.tobytes())
            database.execute("INSERT INTO keypoints VALUES (?, ?, ?, ?)", row)
        for first, second in combinations(range(len(pictures)), 2):
            both = shown[first] & shown[second]
            if both.sum() < _FEWEST:
                continue
            matched = np.stack([place[first, both], place[second, both]], axis=1).astype(np.uint32)
            row = (_MOST_IMAGES * (first + 1) + second + 1, len(matched), 2, matched.tobytes())
            database.execute("INSERT INTO matches VALUES (?, ?, ?, ?)", row)
            geometry = (*row, _CALIBRATED_UNKNOWN, None, None, None, None, None)
            places = ", ".join("?" * len(geometry))
            database.execute(f"INSERT INTO two_view_geometries VALUES ({places})", geometry)
    database.close()
