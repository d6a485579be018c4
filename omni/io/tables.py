"""Columns of numbers in files for spreadsheets and data frames."""

import csv
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import atomic_path, make_folder, make_write_error

__all__ = ["TABLE_SUFFIXES", "write_table"]

TABLE_SUFFIXES = (".csv", ".parquet")
"""Extensions that `write_table` knows."""


def write_table(path: Path, columns: Mapping[str, np.ndarray], facts: Mapping[str, Any]) -> None:
    """Write columns of one length, and what they mean; NaN is an empty cell.

    Args:
        path: `.csv`, whose first line is a comment with the facts as JSON; or `.parquet`, which has
            them in its metadata under `omni`.
        columns: by name.
        facts: plain values.

    Raises:
        OmniError: a library is missing, or it cannot be written.
    """
    make_folder(path.parent)
    text = json.dumps(dict(facts))
    try:
        with atomic_path(path) as temporary:
            if path.suffix.lower() == ".parquet":
                _write_parquet(temporary, columns, text)
                return
            with open(temporary, "w", encoding="utf-8", newline="") as file:
                file.write(f"# {text}\n")
                writer = csv.writer(file)
                writer.writerow(columns)
                values = (column.tolist() for column in columns.values())
                for row in zip(*values, strict=True):
                    writer.writerow("" if value != value else f"{value:.7g}" for value in row)
    except OSError as error:
        raise make_write_error(path, error) from None


def _write_parquet(path: Path, columns: Mapping[str, np.ndarray], text: str) -> None:
    try:
        import pyarrow as pa
        import pyarrow.parquet as pq
    except ImportError:
        raise OmniError('.parquet needs pyarrow: pip install "omni-motion[science]"') from None
    table = pa.table({name: pa.array(column) for name, column in columns.items()})
    pq.write_table(table.replace_schema_metadata({"omni": text}), path)
