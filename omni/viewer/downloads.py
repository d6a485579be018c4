"""Export tracks as one file that a browser can download."""

import shutil
import tempfile
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.registry import FORMATS, find_format
from omni.pipeline.outputs.exports import export_tracks
from omni.pipeline.run import Run

__all__ = ["DOWNLOAD_FORMATS", "export_download"]

DOWNLOAD_FORMATS = [entry.name for entry in FORMATS if entry.name != "shape_of_motion"]
"""Names of the formats that can hold a list of points. Shape of Motion needs a grid per frame."""

_BORROWED_SUFFIXES = {
    "cornerpin": ".nk",
    "cotracker": ".npz",
    "deeplabcut": ".csv",
    "mosca": ".npz",
}
"""Extensions of the formats that no extension selects, unless they are plain text."""


def export_download(
    run: Run, queries: np.ndarray, names: list[str], format: str
) -> tuple[str, bytes]:
    """Export the tracks of (N, 3) named queries, and return the file's name and content.

    A format that is a folder comes as a zip archive.

    Raises:
        OmniError: The format is unknown or cannot hold these tracks, or all were rejected.
    """
    file_format = find_format(Path("tracks"), format)
    if file_format.name == "shape_of_motion":
        raise OmniError(f"{format} needs a grid in every frame: use `omni export --every 1`")
    suffix = (*file_format.suffixes, _BORROWED_SUFFIXES.get(format, ".txt"))[0]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / f"tracks{suffix}"
        export_tracks(run, path, queries, names=names, format=format)
        if path.is_dir():
            path = Path(shutil.make_archive(str(path), "zip", folder, path.name))
        return path.name, path.read_bytes()
