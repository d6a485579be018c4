"""Find the inputs of a run whose folder has moved without them.

A run records relative paths, and only a hash of its video's absolute path, so that it can be shared
without revealing a location. That hash tells for certain whether a guess is right.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from omni.io.images.numbering import list_sequence_files
from omni.runtime.files import find_recorded
from omni.storage.manifest import read_source_record

__all__ = ["find_input", "hash_path"]


def hash_path(path: Path) -> str:
    """Hash a resolved path, which identifies an input without revealing its location."""
    return hashlib.sha256(os.fsencode(os.path.realpath(path))).hexdigest()[:16]


def find_input(recorded: object, run: Path) -> Path:
    """Return the absolute path of an input that a run has stored with `record_path`.

    If nothing is there, the path is taken to start where the run was made. That place is searched
    for from each folder above the run and above the working directory.
    """
    path = find_recorded(recorded, run)
    if not _exists(path) and (origin := _find_origin(run)):
        earlier = find_recorded(recorded, origin)
        return earlier if _exists(earlier) else path
    return path


def _find_origin(run: Path) -> Path | None:
    """Return a folder, which need not exist, from which the recorded path leads to the video."""
    record = read_source_record(run)
    recorded = str(record.get("path", ""))
    unknown_names = ["_"] * Path(recorded).parts.count("..")
    starts = [Path(os.path.realpath(run))]
    with suppress(OSError):  # the working directory may have been deleted
        starts.append(Path.cwd())
    for folder in (folder for start in starts for folder in (start, *start.parents)):
        origin = folder.joinpath(*unknown_names)
        with suppress(OSError, ValueError):
            if hash_path(find_recorded(recorded, origin)) == record.get("place"):
                return origin
    return None


def _exists(path: Path) -> bool:
    return os.path.exists(path) or bool(list_sequence_files(path))
