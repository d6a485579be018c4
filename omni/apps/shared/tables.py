"""Write numbers: tables as CSV or Parquet files, and corner pins as Nuke scripts."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from omni.io.tables.writing import write_csv
from omni.io.tracks.cornerpin import format_corner_pin
from omni.io.video.source import VideoSource
from omni.runtime.files import atomic_path, make_folder, write_atomic
from omni.runtime.packages import explain_missing_packages

__all__ = ["TABLE_SUFFIXES", "list_table_files", "write_corner_pins", "write_table"]

TABLE_SUFFIXES = (".csv", ".parquet")
"""File extensions that `write_table` supports."""


def list_table_files(path: Path) -> list[Path]:
    """Return an output path and, for a CSV file, the path of its metadata.

    The whole name is kept, so that `report.csv` does not replace an unrelated `report.json`.

    >>> [file.name for file in list_table_files(Path("motion.csv"))]
    ['motion.csv', 'motion.csv.json']
    """
    return [path, path.with_name(f"{path.name}.json")] if path.suffix.lower() == ".csv" else [path]


def write_table(
    path: Path,
    columns: Mapping[str, np.ndarray],
    metadata: Mapping[str, Any],
    *,
    as_comment: bool = False,
) -> None:
    """Write a table and its metadata atomically.

    The `columns` are one-dimensional and equally long; NaN is an empty CSV cell. The `metadata`,
    such as units, must be JSON-serializable. A `.parquet` file has it in the schema metadata under
    `omni`, and a `.csv` file beside it (see `list_table_files`) or, `as_comment`, in its first
    line.

    Raises:
        OmniError: Parquet is requested without pyarrow, or the file cannot be written.
    """
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        if path.suffix.lower() == ".parquet":
            schema_metadata = {"omni": json.dumps(dict(metadata))}
            with explain_missing_packages(".parquet", "science"):
                import pyarrow as pa
                import pyarrow.parquet as pq
            pq.write_table(pa.table(dict(columns), metadata=schema_metadata), temporary)
            return
        comment = metadata if as_comment else None
        write_csv(temporary, [list(columns)], [list(columns.values())], comment, ".7g")
        if not as_comment:
            text = json.dumps(dict(metadata), indent=2) + "\n"
            write_atomic(list_table_files(path)[1], text.encode())


def write_corner_pins(
    path: Path, source: VideoSource, pins: Sequence[tuple[np.ndarray, np.ndarray, np.ndarray]]
) -> None:
    """Write unconnected CornerPin2D nodes, in Nuke's frame numbers and pixels of a video.

    Each pin has corners (4, 2) that run counterclockwise from the lower left, their positions
    (4, K, 2) in some frames, and the indices (K,) of those.
    """
    raster = source.raster
    height = (raster.stored_size if raster else source.size)[0]
    numbers = np.rint(source.timeline.count_movie_from_one().numbers).astype(int)
    nodes = []
    for k, (start, moved, frames) in enumerate(pins, 1):
        corners = [raster.to_stored(xy) if raster else xy for xy in (start, moved)]
        suffix = str(k) if len(pins) > 1 else ""
        nodes.append(format_corner_pin(corners[0], corners[1], numbers[frames], height, suffix))
    make_folder(path.parent)
    write_atomic(path, "push 0\n".join(nodes).encode())
