"""Find the inputs of a run whose folder has moved without them.

A run records relative paths, so that it can be shared without revealing a location. The hash of its
video's absolute path, or else the video's fingerprint, tells for certain whether a guess is right.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

from omni.config import load_config
from omni.errors import OmniError
from omni.io.images.numbering import list_sequence_files
from omni.io.video.source import open_video
from omni.runtime.files import find_recorded
from omni.runtime.hashing import digest_path
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record

__all__ = ["find_input", "has_fingerprint"]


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
        video = find_recorded(recorded, origin)
        with suppress(OSError, ValueError):
            if RunPaths(video).is_run:  # named after the video, and its previews are no footage
                continue
            if digest_path(video) == record.get("place") or has_fingerprint(video, run, record):
                return origin
    return None


def has_fingerprint(path: Path, run: Path, record: dict[str, Any]) -> bool:
    """Return whether a path holds the video that a run's `read_source_record` describes."""
    fingerprint = record.get("fingerprint")
    with suppress(OmniError, OSError):
        if fingerprint and _exists(path):
            data = load_config(str(RunPaths(run).config)).data
            return bool(open_video(path, data, False, fingerprint).fingerprint == fingerprint)
    return False


def _exists(path: Path) -> bool:
    with suppress(OSError):  # such as a folder that the user may not read
        return os.path.exists(path) or bool(list_sequence_files(path))
    return False
