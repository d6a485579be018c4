"""Write numeric tables as CSV or Parquet files."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.io.tables.writing import write_csv
from omni.runtime.files import atomic_path, make_folder

__all__ = ["TABLE_SUFFIXES", "write_table"]

TABLE_SUFFIXES = (".csv", ".parquet")
"""File extensions that `write_table` supports."""


def write_table(path: Path, columns: Mapping[str, np.ndarray], metadata: Mapping[str, Any]) -> None:
    """Write a table and its metadata atomically.

    Args:
        path: Output file. A `.csv` file has the metadata as a JSON comment in its first line; a
            `.parquet` file has it in the schema metadata under `omni`.
        columns: One-dimensional arrays of equal length, keyed by name. NaN is an empty CSV cell.
        metadata: JSON-serializable description of the table, such as its units.

    Raises:
        OmniError: Parquet is requested without pyarrow, or the file cannot be written.
    """
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        if path.suffix.lower() == ".parquet":
            _write_parquet(temporary, columns, json.dumps(dict(metadata)))
        else:
            write_csv(temporary, [list(columns)], [list(columns.values())], metadata, ".7g")


def _write_parquet(path: Path, columns: Mapping[str, np.ndarray], metadata_json: str) -> None:
    try:
        import pyarrow as pa
        import pyarrow.parquet as pq
    except ImportError:
        raise OmniError('.parquet needs pyarrow: pip install "omni-motion[science]"') from None
    table = pa.table({name: pa.array(column) for name, column in columns.items()})
    pq.write_table(table.replace_schema_metadata({"omni": metadata_json}), path)
