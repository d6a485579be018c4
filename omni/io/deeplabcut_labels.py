"""Labelled frames of DeepLabCut: read from its projects, and written to them.

A project keeps them as `labeled-data/VIDEO/CollectedData_SCORER.csv`, with the pictures beside it.
The centres of its pixels are whole numbers.
"""

import csv
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.encoding import write_png
from omni.io.images.reading import read_image
from omni.runtime.files import atomic_path, file_crc32, make_folder, read_json, write_atomic

__all__ = ["read_best_labeled_frame", "check_labels_unedited", "write_labeled_frames"]

_CHECKSUM_FILE = ".omni-checksums.json"


def check_labels_unedited(project: Path, video: str) -> None:
    """Check that any label tables that `write_labeled_frames` would replace are its own, unchanged.

    Raises:
        OmniError: A table was created or edited by another program.
    """
    folder = project / "labeled-data" / video
    checksums = read_json(folder / _CHECKSUM_FILE)
    for suffix in (".csv", ".h5"):
        path = folder / f"CollectedData_{_scorer(project)}{suffix}"
        if path.is_file() and not (isinstance(checksums, list) and file_crc32(path) in checksums):
            raise OmniError(
                f"{path} holds labels that omni did not write: move them, or choose another "
                "project with -o"
            )


def write_labeled_frames(
    project: Path,
    video: str,
    pictures: Mapping[int, np.ndarray],
    names: Sequence[str],
    xy: np.ndarray,
) -> Path:
    """Write labelled frames of one video.

    Args:
        project: of DeepLabCut, whose scorer is taken over; another folder is given the same files.
        video: its name.
        pictures: by frame: F of (H, W, 3) uint8.
        names: N body parts.
        xy: (F, N, 2) raster pixels, NaN where hidden.

    Returns:
        the folder of the video.

    Raises:
        OmniError: pandas or pytables is missing, or it cannot be written.
    """
    try:
        import pandas as pd
        import tables  # noqa: F401 - pandas needs it to write .h5
    except ImportError:
        raise OmniError('labels need pandas: pip install "omni-motion[science]"') from None
    scorer, folder, rows = _scorer(project), project / "labeled-data" / video, []
    make_folder(folder)
    for t, picture in pictures.items():
        name = f"img{t:0{max(4, len(str(max(pictures))))}d}.png"
        write_png(folder / name, picture)
        rows.append(("labeled-data", video, name))
    levels = [[scorer], list(names), ["x", "y"]]
    columns = pd.MultiIndex.from_product(levels, names=["scorer", "bodyparts", "coords"])
    values = (xy - 0.5).reshape(len(rows), -1).astype(float)
    table = pd.DataFrame(values, pd.MultiIndex.from_tuples(rows), columns)
    path = folder / f"CollectedData_{scorer}.csv"
    with atomic_path(path) as temporary:
        table.to_csv(temporary)
    with atomic_path(path.with_suffix(".h5")) as temporary:
        table.to_hdf(temporary, key="df_with_missing", mode="w")
    checksums = [file_crc32(path), file_crc32(path.with_suffix(".h5"))]
    write_atomic(folder / _CHECKSUM_FILE, json.dumps(checksums).encode())
    return folder


def _scorer(project: Path) -> str:
    """The scorer of a project; `omni` where it has no settings."""
    config = project / "config.yaml"
    if not config.is_file():
        return "omni"
    found = re.search(r"^scorer:\s*['\"]?([\w .-]+?)['\"]?\s*$", config.read_text("utf-8"), re.M)
    return found[1] if found else "omni"


def read_best_labeled_frame(project: Path) -> tuple[tuple[str, ...], np.ndarray, np.ndarray]:
    """The labelled frame that shows most body parts.

    Returns:
        names of the N that it shows, their positions (N, 2) in raster pixels, and the picture
        (H, W, 3) uint8.

    Raises:
        OmniError: there are no labels, or those of several animals.
    """
    best: tuple[int, Path, list[str], np.ndarray] | None = None
    for path in sorted(project.glob("labeled-data/*/CollectedData_*.csv")):
        with open(path, newline="", encoding="utf-8") as file:
            rows = list(csv.reader(file))
        head = {row[0]: row for row in rows[:4] if row}
        if "individuals" in head or not {"bodyparts", "coords"} <= head.keys():
            raise OmniError(f"{path} is no table of labels of a project with one animal")
        start = head["coords"].index("x")
        for row in rows[3:]:
            values = [float(value) if value else np.nan for value in row[start:]]
            xy = np.array(values).reshape(-1, 2) + 0.5
            known = int(np.isfinite(xy).all(1).sum())
            if best is None or known > best[0]:
                picture = path.parent / Path(row[start - 1]).name
                best = known, picture, head["bodyparts"][start::2], xy
    if best is None:
        raise OmniError(f"{project} has no labels: labeled-data/VIDEO/CollectedData_SCORER.csv")
    _, path, names, xy = best
    shown = np.isfinite(xy).all(1)
    kept = tuple(names[row] for row in np.flatnonzero(shown))
    return kept, xy[shown], read_image(path)
