"""Load a file of tracks that a user names, which may be a run's own and lack its latest edits."""

import logging
from pathlib import Path

from omni.errors import OmniError, reject_options
from omni.io.tracks.api import Tracks
from omni.storage.layout import RunPaths
from omni.tracking.edits.held import has_run_frames, holds_edits
from omni.tracking.edits.log import EditLog
from omni.tracking.edits.saved_queries import read_tracked_queries

__all__ = ["list_outdated_files", "load_corrected_tracks"]

log = logging.getLogger(__name__)


def load_corrected_tracks(
    path: Path, size: tuple[int, int] | None = None, edits: bool = True
) -> Tracks:
    """Call `Tracks.load`, but give a run's own file the corrections that the run has now.

    Args:
        path: Any file of tracks.
        size: Frame size (H, W), used if the file has none.
        edits: False takes the corrections out of a run's file instead.

    Raises:
        OmniError: The file or its run is unreadable, `edits` is False for another file, or the
            file needs other corrections but is of frames that the run no longer has.
    """
    file = path.resolve()
    folder = file.parent
    if file not in _list_files(folder):
        reject_options(f"{path} is not a run's own file of tracks", no_edits=not edits)
        return Tracks.load(path, size=size)
    is_wanted = edits and not all(change.undone for change in EditLog(folder).read_changes())
    if not is_wanted and holds_edits(file, ()):
        return Tracks.load(path, size=size)
    if not has_run_frames(file):
        command = "track" if file == RunPaths(folder).unfitted_tracks else "optimize"
        raise OmniError(
            f"{path} is of other frames than its run has now, so its manual corrections cannot be "
            f"updated: write it again with `omni {command} {path.parent}`"
        )
    # The rows of the file keep their corrections, even if their queries have been moved since.
    queries = None if file == RunPaths(folder).dense else read_tracked_queries(file)
    if edits and holds_edits(file, EditLog(folder, queries=queries).track_edits):
        return Tracks.load(path, size=size)

    # Only this case needs PyTorch.
    from omni.pipeline.loading import load
    from omni.pipeline.outputs.current_tracks import read_current_tracks

    if edits:
        log.info("%s predates the latest manual corrections: applying them", path)
    run = load(folder)
    return read_current_tracks(run.freeze_edits(queries) if edits else run.uncorrected(), file)


def list_outdated_files(folder: Path) -> list[Path]:
    """List the files of tracks in a run that were written with other corrections than it has."""
    edits = EditLog(folder).track_edits
    return [path for path in _list_files(folder) if not holds_edits(path, edits)]


def _list_files(folder: Path) -> list[Path]:
    paths = RunPaths(folder)
    files = paths.tracks, paths.unfitted_tracks, paths.dense
    return [path for path in files if path.is_file()] if paths.is_run else []
