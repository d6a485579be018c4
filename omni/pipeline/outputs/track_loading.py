"""Load a file of tracks that a user names, which may be a run's own and lack its latest edits."""

import logging
from pathlib import Path

from omni.errors import reject_options
from omni.io.tracks.api import Tracks
from omni.storage.layout import RunPaths
from omni.storage.report import read_output_record
from omni.tracking.edits.log import EditLog, hash_edits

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
        OmniError: The file or its run is unreadable, or `edits` is False for another file.
    """
    file = path.resolve()
    folder = file.parent
    if file not in _list_files(folder):
        reject_options(f"{path} is not a run's own file of tracks", no_edits=not edits)
        return Tracks.load(path, size=size)
    wanted = hash_edits(EditLog(folder).track_edits if edits else ())
    if read_output_record(file).edits == wanted:
        return Tracks.load(path, size=size)

    # Only this case needs PyTorch.
    from omni.pipeline.loading import load
    from omni.pipeline.outputs.current_tracks import read_current_tracks

    if edits:
        log.info("%s predates the latest manual corrections: applying them", path)
    run = load(folder)
    return read_current_tracks(run if edits else run.uncorrected(), file)


def list_outdated_files(folder: Path) -> list[Path]:
    """List the files of tracks in a run that were written with other corrections than it has."""
    current = hash_edits(EditLog(folder).track_edits)
    return [path for path in _list_files(folder) if read_output_record(path).edits != current]


def _list_files(folder: Path) -> list[Path]:
    paths = RunPaths(folder)
    files = paths.tracks, paths.unfitted_tracks, paths.dense
    return [path for path in files if path.is_file()] if paths.is_run else []
