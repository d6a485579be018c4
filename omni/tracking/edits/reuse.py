"""The uncorrected tracks and the parts of corrected ones that a run has already computed.

Shapes: N queries, T frames.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import numpy as np

import omni
from omni.config import Config
from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES
from omni.runtime.archives import read_arrays
from omni.runtime.files import describe_file
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.report import OutputRecord, read_output_record
from omni.storage.results import ArrayFile
from omni.storage.stage import FIT, TRACKS, UNFITTED_TRACKS
from omni.tracking.edits.held import read_held_edits
from omni.tracking.edits.identity import match_query

__all__ = [
    "NUM_COLUMNS",
    "TrackCache",
    "TrackFile",
    "locate_known_tracks",
    "pack_track",
    "unpack_track",
]

NUM_COLUMNS = len(ARRAY_DTYPES) + 1
"""Number of values that `pack_track` gives for each time."""

MAX_LOADED_PARTS = 1024
"""Number of parts that stay in memory."""

MAX_STORED_BYTES = 2**26
"""Size of the folder beyond which the oldest parts are deleted. That is over a million frames."""

_FILE_NAME = re.compile(r"[0-9a-f]{16}\.npz")


def pack_track(tracks: Tracks, row: int = 0) -> np.ndarray:
    """Return all arrays of one track as a float32 table (T, `NUM_COLUMNS`), without loss."""
    return np.column_stack([tracks.arrays[name][row] for name in ARRAY_DTYPES]).astype(np.float32)


def unpack_track(table: np.ndarray) -> dict[str, np.ndarray]:
    """Undo `pack_track`: return the arrays (1, T, ...) of `Tracks` by name."""
    columns = table[:, :2], *table[:, 2:NUM_COLUMNS].T
    return {
        name: values[None].astype(dtype)
        for (name, dtype), values in zip(ARRAY_DTYPES.items(), columns, strict=True)
    }


class TrackFile(NamedTuple):
    """A run's `tracks.npz` or `chains.npz`, which need not exist.

    Attributes:
        path: The file.
        hash: Returns the key that it would have if it were written now, for the same points and
            corrections as in its record.
    """

    path: Path
    hash: Callable[[OutputRecord], str]

    def find(self, queries: np.ndarray) -> tuple[np.ndarray, Tracks] | None:
        """Look up the uncorrected tracks of queries (N, 3), if the file is up to date.

        Returns:
            The (N,) mask of those that it has, with their tracks in every frame; or None.
        """
        with suppress(OmniError):  # the tracks can be computed
            # The queries come first, because the checksum of a large grid takes a while.
            if (self._find_rows(queries) < 0).all():
                return None
            version = describe_file(self.path)
            record = read_output_record(self.path)
            if record.key != self.hash(record) or (held := read_held_edits(self.path)) is None:
                return None
            rows = self._find_rows(queries)
            for t, y, x in held.corrected:
                rows[match_query(queries, (t, y, x))] = -1
            tracks = Tracks.load(self.path)
            if describe_file(self.path) == version:  # or else a command has just replaced it
                return rows >= 0, tracks.subset(rows[rows >= 0])
        return None

    def _find_rows(self, queries: np.ndarray) -> np.ndarray:
        """Return the row (N,) of each query, or -1."""
        names = ("query_points",)
        stored = read_arrays(self.path, names, only=names)["query_points"]
        if stored.shape[1:] != (3,):
            return np.full(len(queries), -1)
        rows = {tuple(query): row for row, query in enumerate(stored.tolist())}
        return np.array([rows.get(tuple(query), -1) for query in queries.tolist()], int)


class TrackCache:
    """Tables with a row per time, each of which describes a part of one edited track.

    They stay in memory and, if the run is writable, in a folder that may be deleted at any time.
    A part is named by any JSON-serializable value that, with the key, determines it.

    Args:
        folder: Folder of their files, or None to keep them in memory only.
        key: Hash of everything that determines the run's uncorrected tracks.
    """

    def __init__(self, folder: Path | None = None, key: str = ""):
        self._folder = folder
        self._key = key
        self._get_slot: Callable[[str], list[np.ndarray]] = lru_cache(MAX_LOADED_PARTS)(
            lambda key: []
        )

    def load(self, part: object, shape: tuple[int, int]) -> np.ndarray | None:
        """Return the float32 table of a part, or None if it is missing or damaged."""
        key = digest(self._key, part)
        slot = self._get_slot(key)
        if not slot and self._folder is not None:
            table = ArrayFile(self._folder / f"{key}.npz", key).load().get("table")
            if table is not None and table.shape == shape and table.dtype == np.float32:
                slot[:] = [table]
        return slot[0] if slot else None

    def save(self, part: object, table: np.ndarray, is_lasting: bool = True) -> None:
        """Keep the float32 table of a part, and also in a file if it `is_lasting`."""
        key = digest(self._key, part)
        self._get_slot(key)[:] = [table]
        # A link may lead to files that are not the run's.
        if is_lasting and self._folder is not None and not self._folder.is_symlink():
            with suppress(OSError):  # the run is read-only, or another process is pruning it too
                self._folder.mkdir(exist_ok=True)
                _prune(self._folder)
                ArrayFile(self._folder / f"{key}.npz", key).try_save({"table": table})


def locate_known_tracks(
    folder: Path, keys: Mapping[str, str], config: Config, is_unrefined: bool, *arguments: object
) -> tuple[TrackFile, TrackCache]:
    """Return where a run keeps the tracks of one of its predictors.

    Args:
        folder: Run folder.
        keys: `Run.keys`, in which that of the fit is empty if the predictor has none.
        config: Settings of the predictor.
        is_unrefined: Whether it lacks the original frames that they ask for.
        *arguments: Whatever else changes its tracks, as JSON-serializable values.
    """
    paths = RunPaths(folder.absolute())
    stage, path = (
        (TRACKS, paths.tracks) if keys[FIT.name] else (UNFITTED_TRACKS, paths.unfitted_tracks)
    )
    release = omni.__version__

    def hash_file(record: OutputRecord) -> str:  # as `OutputFile.hash`
        return stage.key(keys, config, release, record.queries, record.edits, is_unrefined)

    key = stage.key(keys, config, release, is_unrefined, *arguments)
    return TrackFile(path, hash_file), TrackCache(paths.track_cache, key)


def _prune(folder: Path) -> None:
    """Delete the oldest parts beyond `MAX_STORED_BYTES`. Every moved pin leaves some behind."""
    files = {path: path.stat() for path in folder.iterdir() if _FILE_NAME.fullmatch(path.name)}
    total_bytes = 0
    for path in sorted(files, key=lambda path: files[path].st_mtime_ns, reverse=True):
        total_bytes += files[path].st_size
        if total_bytes > MAX_STORED_BYTES:
            path.unlink(missing_ok=True)
