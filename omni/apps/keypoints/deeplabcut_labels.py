"""Read and write the labeled frames of a DeepLabCut project.

A project stores labels in `labeled-data/VIDEO/CollectedData_SCORER.csv`, next to the images.
DeepLabCut places pixel centers at integer coordinates, 0.5 px less than omni's.
"""

import csv
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
from pydantic import TypeAdapter, ValidationError

from omni.errors import OmniError
from omni.io.images.encoding import write_png
from omni.io.images.reading import read_image
from omni.runtime.files import atomic_path, file_crc32, make_folder, read_json, write_atomic

__all__ = ["check_labels_unedited", "read_best_labeled_frame", "write_labeled_frames"]

_CHECKSUM_FILE = ".omni-checksums.json"
"""File with the checksums of the exported tables, by which later edits to them are detected."""


def check_labels_unedited(project: Path, video: str) -> None:
    """Check that `write_labeled_frames` would replace only unmodified tables that omni wrote.

    Raises:
        OmniError: A table was created or edited by another program.
    """
    folder = project / "labeled-data" / video
    try:
        checksums = TypeAdapter(list[int]).validate_python(read_json(folder / _CHECKSUM_FILE))
    except ValidationError:
        checksums = []
    for suffix in (".csv", ".h5"):
        path = folder / f"CollectedData_{_read_scorer(project)}{suffix}"
        if path.is_file() and (file_crc32(path) not in checksums):
            raise OmniError(
                f"{path} holds labels that omni did not write: move them, or choose another "
                "project with -o"
            )


def write_labeled_frames(
    project: Path,
    video: str,
    images: Mapping[int, np.ndarray],
    names: Sequence[str],
    xy: np.ndarray,
) -> Path:
    """Write labeled frames of one video into a DeepLabCut project.

    Args:
        project: Project folder. The scorer name comes from its `config.yaml`, if there is one.
        video: Name of the video's folder in `labeled-data`.
        images: F uint8 RGB images (H, W, 3), keyed by frame index.
        names: Names of the N body parts.
        xy: (F, N, 2) positions in pixels, NaN where not visible.

    Returns:
        The folder that contains the images and label tables.

    Raises:
        OmniError: pandas or PyTables is not installed, or a file cannot be written.
    """
    try:
        import pandas as pd
        import tables  # noqa: F401 - pandas needs it to write .h5
    except ImportError:
        raise OmniError(
            'writing DeepLabCut labels needs pandas: pip install "omni-motion[science]"'
        ) from None
    scorer = _read_scorer(project)
    folder = project / "labeled-data" / video
    rows = []
    make_folder(folder)
    for t, image in images.items():
        name = f"img{t:0{max(4, len(str(max(images))))}d}.png"
        write_png(folder / name, image)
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


def _read_scorer(project: Path) -> str:
    """Read the project's scorer (annotator) name, which defaults to `omni`."""
    config = project / "config.yaml"
    if not config.is_file():
        return "omni"
    match = re.search(r"^scorer:\s*['\"]?([\w .-]+?)['\"]?\s*$", config.read_text("utf-8"), re.M)
    return match[1] if match else "omni"


def read_best_labeled_frame(project: Path) -> tuple[tuple[str, ...], np.ndarray, np.ndarray]:
    """Read the frame of a project that has the most labeled body parts.

    Returns:
        The names of the N labeled body parts, their (N, 2) positions in pixels, and the (H, W, 3)
        image.

    Raises:
        OmniError: The project has no labels, or is a multi-animal project.
    """
    best: tuple[int, Path, list[str], np.ndarray] | None = None
    for path in sorted(project.glob("labeled-data/*/CollectedData_*.csv")):
        with open(path, newline="", encoding="utf-8") as file:
            rows = list(csv.reader(file))
        header = {row[0]: row for row in rows[:4] if row}
        if "individuals" in header or not {"bodyparts", "coords"} <= header.keys():
            raise OmniError(
                f"{path} is not a single-animal DeepLabCut label table: use a project with one "
                "animal"
            )
        first_column = header["coords"].index("x")
        for row in rows[3:]:
            values = [float(value) if value else np.nan for value in row[first_column:]]
            xy = np.array(values).reshape(-1, 2) + 0.5
            num_labeled = int(np.isfinite(xy).all(1).sum())
            if best is None or num_labeled > best[0]:
                image_path = path.parent / Path(row[first_column - 1]).name
                best = num_labeled, image_path, header["bodyparts"][first_column::2], xy
    if best is None:
        raise OmniError(
            f"{project} has no labels: expected labeled-data/VIDEO/CollectedData_SCORER.csv; "
            "label a frame in DeepLabCut first"
        )
    _, path, names, xy = best
    labeled = np.isfinite(xy).all(1)
    labeled_names = tuple(names[row] for row in np.flatnonzero(labeled))
    return labeled_names, xy[labeled], read_image(path)
