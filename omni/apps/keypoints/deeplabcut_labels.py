"""Read and write the labeled frames of a DeepLabCut project.

A project stores labels in `labeled-data/VIDEO/CollectedData_SCORER.csv`, next to the images.
DeepLabCut places pixel centers at integer coordinates, 0.5 px less than omni's.
"""

import json
import re
import warnings
from collections.abc import Mapping, Sequence
from pathlib import Path, PureWindowsPath

import numpy as np
from pydantic import TypeAdapter, ValidationError

from omni.config.yaml_files import read_yaml_text
from omni.errors import OmniError, short_repr
from omni.io.images.encoding import write_png
from omni.io.images.listing import IMAGE_SUFFIXES
from omni.io.images.reading import read_image
from omni.io.tables.escaping import unescape_text
from omni.io.tables.reading import Table, read_table
from omni.io.tables.writing import write_csv
from omni.io.tracks.deeplabcut import build_header
from omni.runtime.files import atomic_path, file_crc32, make_folder, read_json, write_atomic
from omni.runtime.packages import explain_missing_packages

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
    """Write labeled frames into `labeled-data/VIDEO` of a DeepLabCut project; return that folder.

    The F uint8 RGB `images` (H, W, 3) are keyed by frame index. `xy` (F, N, 2) locates the N body
    parts in pixels, and is NaN where they are not visible. The scorer name comes from the project's
    `config.yaml`, if there is one.

    Raises:
        OmniError: pandas or PyTables is not installed, or a file cannot be written.
    """
    with explain_missing_packages("writing DeepLabCut labels", "science"):
        import pandas as pd
        from tables import PickleSecurityWarning  # the format of pandas has pickled attributes
    scorer = _read_scorer(project)
    folder = project / "labeled-data" / video
    digits = max(4, len(str(max(images))))
    rows = [("labeled-data", video, f"img{t:0{digits}d}.png") for t in images]
    make_folder(folder)
    for row, image in zip(rows, images.values(), strict=True):
        write_png(project.joinpath(*row), image)
    levels = [[scorer], list(names), ["x", "y"]]
    columns = pd.MultiIndex.from_product(levels, names=["scorer", "bodyparts", "coords"])
    values = (xy - 0.5).reshape(len(rows), -1).astype(float)
    table = pd.DataFrame(values, pd.MultiIndex.from_tuples(rows), columns)
    path = folder / f"CollectedData_{scorer}.csv"
    with atomic_path(path) as temporary:
        header = build_header(scorer, names, ("x", "y"), num_index_columns=3)
        write_csv(temporary, header, [[*np.array(rows).T, *values.T]])
    with atomic_path(path.with_suffix(".h5")) as temporary:
        with warnings.catch_warnings(action="ignore", category=PickleSecurityWarning):
            table.to_hdf(temporary, key="df_with_missing", mode="w")
    checksums = [file_crc32(path), file_crc32(path.with_suffix(".h5"))]
    write_atomic(folder / _CHECKSUM_FILE, json.dumps(checksums).encode())
    return folder


def _read_scorer(project: Path) -> str:
    """Read the project's scorer (annotator) name, which defaults to `omni`."""
    config = project / "config.yaml"
    scorer = read_yaml_text(config, "scorer") if config.is_file() else ""
    if re.search(r'[\x00-\x1f/\\:*?"<>|]', scorer):
        raise OmniError(
            f"{config}: the scorer {short_repr(scorer)} cannot be part of a file name: change it"
        )
    return scorer or "omni"


def read_best_labeled_frame(project: Path) -> tuple[tuple[str, ...], np.ndarray, np.ndarray]:
    """Read the frame of a project that has the most labeled body parts.

    Returns:
        The names of the N labeled body parts, their (N, 2) positions in pixels, and the (H, W, 3)
        image.

    Raises:
        OmniError: The project has no labels or several animals, or a table is malformed.
    """
    best: tuple[Table, int, np.ndarray, np.ndarray] | None = None
    most_labeled = 0
    for path in sorted(project.glob("labeled-data/*/CollectedData_*.[cC][sS][vV]")):
        table, names, xy = _read_labels(path)
        for row, labeled in enumerate(np.isfinite(xy).all(-1)):
            if labeled.sum() > most_labeled:
                most_labeled = labeled.sum()
                best = table, row, np.array(names, object)[labeled], xy[row, labeled]
    if best is None:
        raise OmniError(
            f"{project} has no labels: expected labeled-data/VIDEO/CollectedData_SCORER.csv; "
            "label a frame in DeepLabCut first"
        )
    table, row, labeled_names, xy = best
    return tuple(labeled_names), xy, read_image(_locate_image(table, row))


def _read_labels(path: Path) -> tuple[Table, list[str], np.ndarray]:
    """Return a table's F rows of frames, its N body parts, and (F, N, 2) positions or NaN."""
    table = read_table(path, lambda header: "scorer" in header, "the cell scorer, as in DeepLabCut")
    if not table.header:
        raise OmniError(f"{path} is empty: restore it, or delete it")
    levels = [text.lower() for text in table.read_texts(table.header.index("scorer"))[:2]]
    if "individuals" in levels:
        raise OmniError(f"{path} labels several animals: use a project with one animal")
    if levels != ["bodyparts", "coords"]:
        raise OmniError(
            f"{path} is not a DeepLabCut label table: the rows below scorer must start with "
            f"bodyparts and coords, not {short_repr(levels)}"
        )
    names, columns = _find_body_parts(table)
    frames = table.skip_rows(2)
    xy = frames.read_numbers(columns, optional=True).reshape(len(frames.rows), len(names), 2)
    for row, part in np.argwhere(np.isnan(xy).sum(-1) == 1):
        problem = f"{short_repr(names[part])} has only one of x and y: enter both, or neither"
        raise frames.error(row, problem)
    return frames, names, xy + 0.5


def _find_body_parts(table: Table) -> tuple[list[str], dict[str, int]]:
    """Return N body parts, and the indices of their 2 * N columns x and y by description."""
    found: dict[str, dict[str, int]] = {}
    for index, column in enumerate(table.columns):
        name = unescape_text(column[0])
        axis = column[1].strip().lower()
        if axis in ("x", "y"):  # other columns hold the image, or notes
            if not name or axis in found.setdefault(name, {}):
                problem = f"repeats the body part {short_repr(name)}" if name else "has no name"
                raise table.error(0, f"column {index + 1} {problem}: name each body part once")
            found[name][axis] = index
    incomplete = [short_repr(name) for name, axes in found.items() if len(axes) < 2]
    if incomplete or not found:
        name = incomplete[0] if incomplete else "each body part"
        raise table.error(1, f"{name} needs the two columns x and y: add what is missing")
    return list(found), {f"{a} of {name!r}": found[name][a] for name in found for a in "xy"}


def _locate_image(frames: Table, row: int) -> Path:
    """Return the image of a row, whose path may be in one cell or three, and from any system."""
    for column in frames.columns:
        image = PureWindowsPath(unescape_text(column[row]))
        if image.suffix.lower() in IMAGE_SUFFIXES:
            return frames.path.parent / image.name
    raise frames.error(row, "no image is named: start the row with labeled-data/VIDEO/IMAGE.png")
