"""Tell whether a page still shows a run as it is on disk. Every page polls this without torch."""

from pathlib import Path
from typing import Any

from omni.errors import OmniError
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_manifest

__all__ = [
    "FramesChangedError",
    "check_frames_id",
    "describe_changes",
    "has_grown",
    "identify_frames",
    "read_frames_id",
]


class FramesChangedError(OmniError):
    """The frame indices or positions of a request refer to frames that the run no longer has."""


def identify_frames(manifest: dict[str, Any]) -> str:
    """Hash what gives indices and positions their meaning: the video, its frames and its region.

    If only some of the frames are finished, their number follows a hyphen.
    """
    video = manifest.get("whole_video") or manifest.get("video") or {}
    finished = f"-{manifest['video']['num_frames']}" if manifest.get("whole_video") else ""
    geometry = [video.get(key) for key in ("size", "region", "frames")]
    return digest(manifest.get("source", {}).get("fingerprint"), geometry) + finished


def read_frames_id(folder: Path) -> str:
    """Return `identify_frames` of a run folder as it is now."""
    return identify_frames(read_manifest(folder))


def has_grown(shown: str, current: str) -> bool:
    """Return whether an unfinished run is still of the same frames, given `identify_frames`."""
    return "-" in shown and shown.partition("-")[0] == current.partition("-")[0]


def check_frames_id(shown: str, current: str, may_grow: bool = True) -> None:
    """Raise `FramesChangedError` if two results of `identify_frames` differ."""
    if shown != current and not (may_grow and has_grown(shown, current)):
        raise FramesChangedError("the run's frames have changed: reload the viewer")


def describe_changes(folder: Path) -> dict[str, Any]:
    """Return a run's active edits, and a `revision` that changes with them or its stored tracks."""
    from omni.tracking.edits.log import EditLog  # would slow TensorBoard's start

    paths = RunPaths(folder)
    files = paths.request, paths.tracks, paths.unfitted_tracks, paths.matches
    mtimes = [file.stat().st_mtime_ns if file.is_file() else 0 for file in files]
    edits = [vars(edit) for edit in EditLog(folder).active]
    return {"edits": edits, "revision": digest(edits, mtimes)}
